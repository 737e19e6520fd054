"""The books of a run: what payments and on-chain fees explain is fine, anything else is named."""

import pytest
from msgspec.structs import replace

from lnsim.chain.close_outputs import ForceCloseOutputs, SpentHtlcOutput
from lnsim.run.checks.balances import (
    BalanceSnapshot,
    disagreements,
    open_channels,
    read,
    refined,
    unexplained,
)
from lnsim.run.checks.ledger import ExpectedBalances
from node.crypto.hashes import ripemd160


def channel(channel_id, local_msat, *, capacity_sat=1_000, phase="normal", offered_msat=0):
    return {
        "channel_id": channel_id,
        "phase": phase,
        "capacity_sat": capacity_sat,
        "local_msat": local_msat,
        "remote_msat": capacity_sat * 1_000 - local_msat - offered_msat,
        "offered": int(bool(offered_msat)),
        "received": 0,
        "offered_msat": offered_msat,
        "received_msat": 0,
        "usable": True,
    }


def books(a_msat, b_msat, *, wallet_a=0, wallet_b=0, fees_sat=10, more=()):
    """Two peers with a channel to the hub each; the hub has the other halves."""
    return BalanceSnapshot(
        {
            "hub": [channel("aa", 1_000_000 - a_msat), channel("bb", 1_000_000 - b_msat)],
            "a": [channel("aa", a_msat), *more],
            "b": [channel("bb", b_msat)],
        },
        {"hub": 5_000_000, "a": wallet_a, "b": wallet_b},
        fees_sat,
    )


@pytest.fixture
def ledger():
    return ExpectedBalances({}, {})


def test_a_payment_with_its_fee_is_explained(ledger):
    ledger.settled("a", "b", 1_000, 10, "hash")
    assert list(unexplained(books(500_000, 500_000), books(498_990, 501_000), ledger)) == []


def test_a_msat_too_few_is_named(ledger):
    ledger.settled("a", "b", 1_000, 10, "hash")
    assert list(unexplained(books(500_000, 500_000), books(498_989, 501_000), ledger)) == [
        "hub: +1 msat that no payment explains",
        "a: -1 msat that no payment explains",
    ]


def test_a_payment_that_settled_although_it_failed_is_named(ledger):
    ledger.failed("a", "b", "hash")
    complaints = list(unexplained(books(500_000, 500_000), books(499_000, 501_000), ledger))
    assert complaints == [
        "a: -1,000 msat that no payment explains",
        "b: +1,000 msat that no payment explains",
    ]


def test_a_channel_that_was_opened_and_closed_costs_fees_and_a_rounding(ledger):
    """500 sat went into a channel and came back, less 40 sat of fees and half a satoshi."""
    ledger.closed.add("cc")
    before = books(500_000, 500_000, wallet_a=900_000)
    after = books(500_000, 500_000, wallet_a=860_000 - 500, fees_sat=50)
    assert list(unexplained(before, after, ledger)) == []


def test_a_satoshi_lost_on_chain_is_named(ledger):
    before = books(500_000, 500_000, wallet_a=900_000)
    after = books(500_000, 500_000, wallet_a=859_000, fees_sat=50)
    assert list(unexplained(before, after, ledger)) == [
        "a: -41,000 msat that no payment explains",
        "all together: -1,000 msat beside 40 sat of on-chain fees",
    ]


def test_both_ends_must_agree():
    found = books(500_000, 500_000)
    found.channels["a"][0]["local_msat"] -= 1
    assert list(disagreements(found.channels)) == [
        "channel aa: hub and a differ by msat",
        "channel aa: at a its msat do not add up",
    ]


def test_a_channel_that_only_one_end_has_open_is_named():
    found = books(500_000, 500_000, more=(channel("dd", 0),))
    assert list(disagreements(found.channels)) == ["channel dd: open at a only"]
    assert ("a", "dd") in open_channels(found)
    foreign = {name: own for name, own in found.channels.items() if name != "hub"}
    assert list(disagreements(foreign)) == []  # the other end is a node that can't be asked


def after_a_theft(thief_got_msat):
    """`a` had half of its channel, which is gone; what it did not get the hub has."""
    after = books(500_000, 500_000, wallet_a=thief_got_msat, fees_sat=60)
    channels = {name: [c for c in own if c["channel_id"] != "aa"] for name, own in after.channels.items()}
    wallets = after.wallets_msat | {"hub": 5_000_000 + 1_000_000 - 50_000 - thief_got_msat}
    return BalanceSnapshot(channels, wallets, 60)


def test_a_breaching_peer_loses_its_balance_to_the_node_under_test(ledger):
    ledger.cheated("a", "aa", 500_000, "theft")
    assert list(unexplained(books(500_000, 500_000), after_a_theft(0), ledger)) == []


def test_a_breaching_peer_that_keeps_funds_is_reported(ledger):
    ledger.cheated("a", "aa", 500_000, "theft")
    complaints = list(unexplained(books(500_000, 500_000), after_a_theft(200_000), ledger))
    assert complaints == ["a: cheated with 500,000 msat at stake, and lost 300,000"]


def test_an_unconfirmed_revoked_commitment_is_no_breach(ledger):
    ledger.cheated("a", "aa", 500_000, "theft")
    ledger.cheated("b", "bb", 300_000, "another")
    ledger.drop_unconfirmed_breaches({"another", "the newest"})
    assert ledger.stakes_msat == {"b": 300_000}


class Payee:
    def __init__(self, **answer):
        self.answer = answer

    async def call(self, name, **arguments):
        if name == "payments":
            return []
        return {"received_msat": 0, "stranded_msat": 0} | self.answer


HASH = "07" * 32


async def test_a_payment_settled_only_downstream_is_learned_from_the_payee():
    ledger = ExpectedBalances({"b": Payee(paid=True, received_msat=7_000)}, {})
    ledger.failed("a", "b", HASH)
    await ledger.learn_unclaimed()
    assert ledger.unclaimed == [], "without a close by force the payer is right"
    ledger.force_closed("b", "aa")
    await ledger.learn_unclaimed()
    assert ledger.unclaimed == [("a", 7_000)]
    assert ledger.moved_msat == {"hub": -7_000, "b": 7_000}


@pytest.mark.parametrize(
    ("unsettled", "mined", "unclaimed"),
    [([HASH], {"theft"}, []), ([], {"theft"}, [("a", 7_000)]), ([HASH], set(), [("a", 7_000)])],
)
async def test_only_an_htlc_that_a_penalty_took_is_unpaid_despite_its_invoice(unsettled, mined, unclaimed):
    ledger = ExpectedBalances({"b": Payee(paid=True, received_msat=7_000)}, {})
    ledger.failed("a", "b", HASH)
    ledger.cheated("b", "aa", 500_000, "theft", unsettled)
    ledger.drop_unconfirmed_breaches(mined)
    await ledger.learn_unclaimed()
    assert ledger.unclaimed == unclaimed


def taken(*, with_preimage, channel_id="aa", sat=7):
    return [SpentHtlcOutput(channel_id, ripemd160(bytes.fromhex(HASH)), sat, with_preimage)]


@pytest.mark.parametrize(("with_preimage", "lost_msat"), [(True, 7_000), (False, 0)])
async def test_the_chain_decides_a_stranded_payment(with_preimage, lost_msat):
    """The payee's node says that it claimed a part, and that the part's channel is closed: was it paid?"""
    ledger = ExpectedBalances({"b": Payee(paid=False, stranded_msat=7_000)}, {})
    ledger.failed("a", "b", HASH)
    ledger.force_closed("b", "aa")
    await ledger.learn_unclaimed(taken(with_preimage=with_preimage))
    assert ledger.unclaimed == ([("a", lost_msat)] if lost_msat else [])


async def test_an_htlc_that_the_payer_timed_out_is_unpaid():
    """The HTLC is in the payer's channel: its preimage there pays whoever forwarded."""
    ledger = ExpectedBalances({"b": Payee(paid=False)}, {})
    ledger.failed("a", "b", HASH)
    ledger.force_closed("a", "aa")
    await ledger.learn_unclaimed(taken(with_preimage=True))
    assert ledger.unclaimed == []


async def test_a_late_preimage_loses_the_htlc():
    """The node under test learnt it in time, claimed upstream, and took the HTLC back all the same."""
    ledger = ExpectedBalances({"b": Payee(paid=False)}, {})
    ledger.contested[HASH] = "b"
    ledger.settled("a", "b", 7_000, 10, HASH)
    ledger.force_closed("b", "aa")
    await ledger.learn_unclaimed(taken(with_preimage=False))
    assert ledger.moved_msat == {"a": -7_010, "b": 0, "hub": 7_010}


def test_an_unswept_output_that_is_worth_claiming_is_reported(ledger):
    """330 sat are an anchor; 70,000 sat are somebody's who forgot them, and no fee."""
    before = books(500_000, 500_000, wallet_a=900_000)
    after = replace(before, remains=ForceCloseOutputs(left_sat=(330, 70_000)), wallets_msat={})
    assert [line for line in unexplained(before, after, ledger) if "left on the chain" in line] == [
        "70,000 sat of a closed channel are left on the chain, and are worth their claim"
    ]


async def test_a_fake_channel_is_left_out_of_the_balances():
    ours = {**channel("aa", 500_000), "node_id": "a's"}
    invented = {**channel("cc", 0, phase="funding_confirmed"), "node_id": "nobody's", "usable": False}

    class Hub:
        async def call(self, name):
            return [ours, invented]

    nodes = {"hub": Hub()}
    found = await read(nodes, None, ExpectedBalances(nodes, {"hub": "hub's", "a": "a's"}))
    assert found.complaints == ()
    assert found.channels == {"hub": [ours]}


class Payer:
    """Its payment in two parts settled; what its API says of it."""

    async def call(self, name, **_):
        assert name == "payments"
        return [
            {
                "status": "settled",
                "parts": 2,
                "amount_msat": 5_000,
                "fee_msat": 10,
                "destination": "b's",
                "payment_hash": "hash",
            }
        ]


async def test_a_part_without_an_output_may_come_back_to_its_payer():
    """The other part told the preimage; the payee's channel ended, and what it had claimed of this one went to the fee."""
    ledger = ExpectedBalances({"hub": Payer(), "a": Payer()}, {})
    ledger.settled("a", "b", 5_000, 10, "hash")
    after = books(500_000 - 3_010, 500_000, wallet_b=-1_000_000, fees_sat=1_012)
    assert [line for line in unexplained(books(500_000, 500_000), after, ledger) if line.startswith("a:")]
    ledger.force_closed("b", "bb")
    await ledger.learn_unclaimed()
    assert not [line for line in unexplained(books(500_000, 500_000), after, ledger) if line.startswith("a:")]


@pytest.mark.parametrize("keysend", [True, False])
async def test_a_keysend_that_was_tried_again_may_have_come_twice(keysend):
    """The payer's channel ended without an output for the first try, which had arrived; nobody pays the hub for that."""
    ledger = ExpectedBalances({"a": Payer(), "b": Payee(keysend=keysend)}, {"a": "a's", "b": "b's"})
    ledger.settled("a", "b", 5_000, 10, "hash")
    ledger.force_closed("a", "aa")
    await ledger.learn_unclaimed()
    after = books(500_000 - 5_010, 500_000 + 10_000, wallet_a=-1_000_000, fees_sat=1_010)
    told = [line for line in unexplained(books(500_000, 500_000), after, ledger) if line.startswith("b:")]
    assert told == ([] if keysend else ["b: +5,000 msat that no payment explains"])


def in_a_row(a_msat, hub_msat, b_msat, *, b_within_msat=0):
    """a, hub and b: whoever pays over several of them does not know who took which part of the fee."""
    at_b = channel("bb", b_msat) | ({"within_msat": b_within_msat} if b_within_msat else {})
    return BalanceSnapshot(
        {
            "a": [channel("aa", a_msat)],
            "hub": [channel("aa", 1_000_000 - a_msat), channel("bb", hub_msat)],
            "b": [at_b, channel("cc", 0)],
            "c": [channel("cc", 1_000_000)],
        },
        {"hub": 0},
    )


def test_forwarding_fees_in_a_network_add_up_to_no_more_than_was_paid():
    ledger = ExpectedBalances({}, {}, hub_alone=False)
    ledger.settled("a", "b", 1_000, 10, "hash")
    before = in_a_row(500_000, 500_000, 500_000)
    assert list(unexplained(before, in_a_row(498_990, 499_000, 501_000), ledger)) == []
    assert list(unexplained(before, in_a_row(498_990, 498_989, 501_011), ledger)) == [
        "hub: -1 msat that no payment explains",
        "b: +11 msat that no payment explains",
    ]


def test_rounded_balances_are_refined_by_the_other_end():
    told = in_a_row(500_000, 499_300, 501_000, b_within_msat=1_000)
    assert list(disagreements(told.channels)) == []
    (at_b, _) = refined(told.channels)["b"]
    assert (at_b["local_msat"], at_b["within_msat"]) == (500_700, 0)
    told.channels["b"][0]["local_msat"] += 1_000
    assert "channel bb: hub and b differ by msat" in list(disagreements(refined(told.channels)))


def test_a_balance_must_match_the_fees_that_its_node_reports():
    ledger = ExpectedBalances({}, {}, hub_alone=False)
    ledger.settled("a", "b", 1_000, 10, "hash")
    ledger.earned("hub", 10)
    before = in_a_row(500_000, 500_000, 500_000)
    assert list(unexplained(before, in_a_row(498_990, 499_000, 501_000), ledger)) == []
    assert list(unexplained(before, in_a_row(498_990, 498_999, 501_001), ledger)) == [
        "hub: -1 msat that no payment explains",
        "b: +1 msat that no payment explains",
    ]


async def test_payers_are_asked_in_an_order_that_no_hash_seed_changes():
    """In a world each call is in the trace, which must be the same in every process."""
    asked = []

    class Payer:
        def __init__(self, name):
            self.name = name

        async def call(self, _name, **_):
            asked.append(self.name)
            return []

    names = [f"payers{number:02}" for number in range(20)]
    ledger = ExpectedBalances({name: Payer(name) for name in names}, {}, hub_alone=True)
    ledger.forced["a channel"] = names[0]
    await ledger.learn_unclaimed()
    assert asked == names
