"""Life after the faults, and whose books say what: small made-up nodes, one of which has a flaw."""

import asyncio
import random
from hashlib import sha256

import pytest
from world_line import elapse

from lnsim.process.api_client import CallFailed
from lnsim.run.checks.afterwards import AMOUNT_MSAT, can_pay, pay_all
from lnsim.run.checks.invariants import lost_invoices
from lnsim.run.checks.ledger import ExpectedBalances
from lnsim.run.checks.reports import PaymentTotals, false_totals
from lnsim.stages.world.loop import run

NAMES = ("hub", "ann", "ben")


class Purse:
    """As much of a node as payments need; `refuses` is whom it can't pay."""

    def __init__(self, name, refuses=()):
        self.name = name
        self.refuses = refuses
        self.made = 0
        self.channels = None

    async def call(self, name, **arguments):
        await asyncio.sleep(0)
        if name == "invoice":
            self.made += 1
            return {"bolt11": f"{self.name} {self.made}"}
        if name == "channels" and self.channels is not None:
            return self.channels
        if name != "pay":
            raise CallFailed("no such call")
        payee = arguments["bolt11"].split()[0]
        payment_hash = sha256(arguments["bolt11"].encode()).hexdigest()
        if payee in self.refuses:
            return {"status": "failed", "reason": "no free slot", "payment_hash": payment_hash}
        return {"status": "settled", "fee_msat": 0 if self.name == "hub" else 7, "payment_hash": payment_hash}


def ledger_of(**refusals):
    nodes = {name: Purse(name, refusals.get(name, ())) for name in NAMES}
    return ExpectedBalances(nodes, {name: name for name in NAMES})


def channels(**spendable_msat):
    """One between the hub and each peer."""
    end = {"receivable_msat": 10 * AMOUNT_MSAT, "spendable_msat": 10 * AMOUNT_MSAT}
    own = {name: [{"channel_id": name, **end}] for name in NAMES if name != "hub"}
    for name, msat in spendable_msat.items():
        own[name][0]["spendable_msat"] = msat
    return {"hub": [{"channel_id": name, **end} for name in own], **own}


def test_everybody_pays_everybody():
    ledger = ledger_of()
    assert run(pay_all(ledger, channels(), random.Random(1))) == []
    assert ledger.totals("ann") == {
        "sent_msat": 2 * AMOUNT_MSAT,
        "sent_fees_msat": 14,
        "received_msat": 2 * AMOUNT_MSAT,
        "forward_fees_msat": 0,
    }


def test_a_node_that_cannot_be_paid_is_reported():
    told = run(pay_all(ledger_of(ann=("ben",)), channels(), random.Random(1)))
    assert [line.partition(":")[0] for line in told] == ["ann can't pay ben any more"]
    assert "no free slot" in told[0]


def test_pairs_without_liquidity_are_skipped():
    broke = channels(ann=0)
    assert run(pay_all(ledger_of(ann=("ben", "hub")), broke, random.Random(1))) == []


@pytest.mark.parametrize("left_msat", [AMOUNT_MSAT, 10 * AMOUNT_MSAT])
def test_liquidity_used_up_meanwhile_is_no_failure(left_msat):
    """The hub had room for a payment or two to ben, and not for everybody's."""
    ledger = ledger_of(ann=("ben",))
    after = channels()
    after["hub"][1]["spendable_msat"] = left_msat
    for name, node in ledger.nodes.items():
        node.channels = after[name]
    told = run(pay_all(ledger, channels(), random.Random(1)))
    assert bool(told) is (left_msat > AMOUNT_MSAT)


@pytest.mark.parametrize("forgotten_msat", [0, 5])
def test_a_node_whose_totals_are_too_low_is_reported(forgotten_msat):
    ledger = ledger_of()
    ledger.settled("ann", "ben", 1_000, 7, "aa")
    before = {"ann": PaymentTotals(sent_msat=50)}
    after = {"ann": PaymentTotals(sent_msat=1_050 - forgotten_msat, sent_fees_msat=7)}
    told = list(false_totals(before, after, ledger))
    assert told == (["ann: sent_msat grew by 995, and its payments make 1,000"] if forgotten_msat else [])


def test_in_a_network_whoever_is_reached_over_others_can_be_paid():
    room = {"receivable_msat": 10 * AMOUNT_MSAT, "spendable_msat": 10 * AMOUNT_MSAT}
    full = {**room, "receivable_msat": 0}
    row = {
        "ann": [{"channel_id": "1", **room}],
        "ben": [{"channel_id": "1", **room}, {"channel_id": "2", **room}],
        "hub": [{"channel_id": "2", **full}],
    }
    assert can_pay("hub", "ann", row)
    assert not can_pay("ann", "hub", row)
    assert can_pay("ann", "ben", row)


def test_an_invoice_that_its_node_has_forgotten_is_named():
    async def story():
        ledger = ledger_of()
        ledger.promised.append("ab" * 32)
        return [told async for told in lost_invoices(ledger)]

    assert run(story()) == ["hub: invoice abababab was given, and now: no such call"]


def test_only_an_unpaid_invoice_past_its_retention_may_be_gone():
    async def story():
        ledger = ledger_of()
        for name, kept_s in (("aa", 100), ("bb", 100), ("cc", 300), ("dd", None)):
            ledger.invoiced(name * 32, kept_s)
        ledger.settled("ann", "hub", 1_000, 0, "bb" * 32)
        await elapse(60)
        ledger.skipped_s += 60
        return [complaint.split()[2][:2] async for complaint in lost_invoices(ledger)]

    assert run(story()) == ["bb", "cc", "dd"]
