"""Checks that reported payment outcomes never change, and match the other end, the chain and the totals.

The balance checks compare what payers report with the balances. This module compares what payees report with
that, and with on-chain claims. It also compares each node's totals of sent, received and earned with the
payments of the run.
"""

import hashlib
from collections.abc import Collection, Iterator, Mapping, Sequence

from msgspec import Struct

from lnsim.chain.close_outputs import SpentHtlcOutput
from lnsim.process.api_client import CallableNode, CallFailed, calls
from lnsim.run.checks.ledger import MAX_ASKED, ExpectedBalances
from lnsim.scenario.workloads import HUB
from node.crypto.hashes import ripemd160
from node.schema.events import InvoiceLine, PaymentLine
from node.schema.invoices import InvoiceInfo
from node.schema.payments import PaymentInfo

Payments = list[tuple[str, PaymentInfo]]  # with the node that reported each, oldest first
Invoices = list[tuple[str, InvoiceInfo]]

SETTLED, FAILED, CANCELLED = "settled", "failed", "cancelled"


async def false_reports(
    ledger: ExpectedBalances,
    events: Sequence[PaymentLine | InvoiceLine],
    taken: Collection[SpentHtlcOutput],
    dust_msat: int,
) -> list[str]:
    """`events`: what the hub published during the run. `dust_msat`: an HTLC up to this is not worth an on-chain claim."""
    payments: Payments = [(HUB, each) for each in events if each["kind"] == "payment"]
    invoices: Invoices = [(HUB, each) for each in events if each["kind"] == "invoice"]
    for name, node in ledger.nodes.items():
        payments += [(name, each) for each in await calls(node).payments(count=MAX_ASKED)]
        for state in (None, SETTLED):  # keysends are among the settled ones only
            invoices += [(name, each) for each in await calls(node).invoices(state=state, count=MAX_ASKED)]
    found = [
        *_changed_payments(payments),
        *_changed_invoices(invoices, ledger.cancelled_blindly),
        *_disagreements(ledger, payments, invoices, taken, dust_msat),
    ]
    return list(dict.fromkeys(found))


def _changed_payments(payments: Payments) -> Iterator[str]:
    first: dict[tuple[str, str, float], str] = {}
    for name, payment in payments:
        status, payment_hash = payment["status"], payment["payment_hash"]
        if status not in (SETTLED, FAILED):
            continue
        if (before := first.setdefault((name, payment_hash, payment["begun_s"]), status)) != status:
            yield f"{name}: reported payment {payment_hash[:8]} as {before}, and later as {status}"
        preimage = bytes.fromhex(payment["preimage"] or "")
        if status == SETTLED and hashlib.sha256(preimage).hexdigest() != payment_hash:
            yield f"{name}: reports payment {payment_hash[:8]} as settled without its preimage"


def _changed_invoices(invoices: Invoices, excused: Collection[str]) -> Iterator[str]:
    """`excused`: cancelled on an older database, which could not know that they had been paid since."""
    first: dict[tuple[str, str], tuple[str, int]] = {}
    for name, invoice in invoices:
        outcome = invoice["state"], invoice["received_msat"] + invoice["stranded_msat"]
        if outcome[0] not in (SETTLED, CANCELLED) or invoice["payment_hash"] in excused:
            continue
        if (before := first.setdefault((name, invoice["payment_hash"]), outcome)) != outcome:
            yield (
                f"{name}: reported invoice {invoice['payment_hash'][:8]} as {before[0]} with {before[1]:,} msat, "
                f"and later as {outcome[0]} with {outcome[1]:,} msat"
            )


def _disagreements(
    ledger: ExpectedBalances,
    payments: Payments,
    invoices: Invoices,
    taken: Collection[SpentHtlcOutput],
    dust_msat: int,
) -> Iterator[str]:
    received = {(name, invoice["payment_hash"]): invoice for name, invoice in invoices}
    last = {(name, payment["payment_hash"]): payment for name, payment in payments}
    paid = {payment_hash for (_, payment_hash), payment in last.items() if payment["status"] == SETTLED}
    has_lost_data = ledger.recoverable_msat is not None
    for (payer, payment_hash), payment in last.items():
        payee = ledger.payee_of(payment)
        invoice = received.get((payee, payment_hash))
        # an HTLC attacker or a breaching peer acts without its own node's knowledge
        if invoice is None or payment_hash in ledger.contested or {payer, payee} & ledger.stakes_msat.keys():
            continue
        told = f"{payer} reports payment {payment_hash[:8]} of {payment['amount_msat']:,} msat as {payment['status']}"
        if payment["status"] == SETTLED and not invoice["paid"] and not (has_lost_data and payee == HUB):
            yield f"{told}, and {payee} its invoice as {invoice['state']}"
        if (
            payment["status"] != FAILED
            or payment_hash in paid
            or invoice["state"] != SETTLED
            or has_lost_data
        ):
            continue
        if not ledger.forced:
            yield f"{told}, and {payee} its invoice as settled"
        elif (
            payment_hash not in ledger.judged
            and _timed_out_msat(ledger, payment_hash, payee, taken) > dust_msat
        ):
            yield f"{told}; {payee} reports it as settled, and lost its HTLC to a timeout on-chain"


def _timed_out_msat(
    ledger: ExpectedBalances, payment_hash: str, payee: str, taken: Collection[SpentHtlcOutput]
) -> int:
    """The largest HTLC with this hash that timed out on-chain, in a channel of the payee."""
    wanted = ripemd160(bytes.fromhex(payment_hash))
    lost = (
        each.sat
        for each in taken
        if each.payment_hash160 == wanted
        and not each.with_preimage
        and payee in (HUB, ledger.forced.get(each.channel_id))
    )
    return 1_000 * max(lost, default=0)


class PaymentTotals(Struct, frozen=True):
    """One node's lifetime totals of payments and fees."""

    sent_msat: int = 0
    sent_fees_msat: int = 0
    received_msat: int = 0
    forward_fees_msat: int = 0

    def since(self, before: "PaymentTotals") -> "PaymentTotals":
        return PaymentTotals(
            *(getattr(self, name) - getattr(before, name) for name in self.__struct_fields__)
        )


async def read_totals(nodes: Mapping[str, CallableNode]) -> dict[str, PaymentTotals]:
    """The totals by node name, without the nodes that keep no daily totals."""
    found = {}
    for name, node in nodes.items():
        try:
            days = await calls(node).days()
        except CallFailed:
            continue
        found[name] = PaymentTotals(
            sum(day["sent_msat"] for day in days),
            sum(day["sent_fees_msat"] for day in days),
            sum(day["received_msat"] for day in days),
            sum(day["forward_fees_msat"] for day in days),
        )
    return found


def attribute_fees(
    before: Mapping[str, PaymentTotals], after: Mapping[str, PaymentTotals], ledger: ExpectedBalances
) -> None:
    """A payer does not know which node took which part of its fee, so use the forwarders' own records."""
    for name in sorted(before.keys() & after.keys()) if not (ledger.hub_alone or ledger.forced) else ():
        ledger.earned(name, after[name].since(before[name]).forward_fees_msat)


def false_totals(
    before: Mapping[str, PaymentTotals], after: Mapping[str, PaymentTotals], ledger: ExpectedBalances
) -> Iterator[str]:
    """The totals that do not match the run's payments. Skipped after force closes or outside payments."""
    for name in sorted(before.keys() & after.keys()) if not (ledger.forced or ledger.has_guests) else ():
        told = after[name].since(before[name])
        for field, there in ledger.totals(name).items():
            if (here := getattr(told, field)) != there:
                yield f"{name}: {field} grew by {here:,}, and its payments make {there:,}"
