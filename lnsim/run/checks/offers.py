"""Reconciles payments of BOLT 12 offers between payer and payee, since blinded paths hide the payee."""

from collections import Counter
from collections.abc import Iterator, Mapping

from lnsim.process.api_client import calls
from lnsim.run.checks.ledger import MAX_ASKED, ExpectedBalances
from node.schema.invoices import InvoiceInfo
from node.schema.offers import OfferInfo

OFFERS = "each offer was paid what its payers report, and stored nothing unpaid"


async def reconcile_offers(ledger: ExpectedBalances) -> list[str]:
    """Record the blinded-path fees that payees kept, and return the discrepancies."""
    found: list[str] = []
    for payee in sorted(set(ledger.offers.values())):
        node = ledger.nodes[payee]
        rows: dict[str, InvoiceInfo] = {}
        for state in (None, "settled"):
            listed = await calls(node).invoices(state=state, count=MAX_ASKED)
            rows |= {row["payment_hash"]: row for row in listed if row.get("offer_id") in ledger.offers}
        paid = {key: each for key, each in ledger.offer_payments.items() if ledger.offers[each[0]] == payee}
        for payment_hash, (_, amount_msat) in paid.items():
            if payment_hash in rows and (more_msat := _got_msat(rows[payment_hash]) - amount_msat) > 0:
                ledger.overpaid(payee, more_msat)
        has_lost_data = ledger.recoverable_msat is not None
        if len(rows) < MAX_ASKED and not has_lost_data:
            odd = [*_unpaid(rows), *_miscounted(await calls(node).offers(), rows, ledger.offers)]
            if payee not in ledger.stakes_msat:  # a breaching peer acts without its own node's knowledge
                odd += _unreceived(paid, rows)
            found += (f"{payee}: {each}" for each in odd)
    return found


def _got_msat(row: InvoiceInfo) -> int:
    return int(row["received_msat"] + row["stranded_msat"])


def _unpaid(rows: Mapping[str, InvoiceInfo]) -> Iterator[str]:
    for payment_hash, row in rows.items():
        if not row["paid"]:
            yield f"stores invoice {payment_hash[:8]} of an offer, and it is {row['state']}"


def _unreceived(paid: Mapping[str, tuple[str, int]], rows: Mapping[str, InvoiceInfo]) -> Iterator[str]:
    for payment_hash, (offer_id, amount_msat) in paid.items():
        row = rows.get(payment_hash)
        if row is None or row["offer_id"] != offer_id or _got_msat(row) < amount_msat:
            yield f"has not received payment {payment_hash[:8]} of {amount_msat:,} msat for offer {offer_id[:8]}"


def _miscounted(
    offers: list[OfferInfo], rows: Mapping[str, InvoiceInfo], made: Mapping[str, str]
) -> Iterator[str]:
    counts = Counter(row["offer_id"] for row in rows.values() if row["paid"])
    for offer in offers:
        if (offer_id := offer["offer_id"]) in made and offer["payments"] != counts[offer_id]:
            yield f"offer {offer_id[:8]} counts {offer['payments']} payments, and has {counts[offer_id]}"
