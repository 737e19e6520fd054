"""Finds payments whose calls broke off in their payer's own list."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping

from lnsim.peers.foreign.driver import SentPayment
from lnsim.run.checks.ledger import UnansweredPayment


def match_listed(
    unanswered: Iterable[UnansweredPayment], listed: Iterable[SentPayment], node_ids: Mapping[str, str]
) -> Iterator[tuple[UnansweredPayment, SentPayment | None]]:
    """Each payment with its entry; None if it has failed or is not listed. `listed`: those of no known payment.

    A keysend's hash was in the lost answer, so it takes an entry with its destination and amount, a settled one first.
    """
    by_hash = {entry.payment_hash: entry for entry in listed if entry.status != "failed"}
    keysends = []
    for payment in unanswered:
        if payment.payment_hash:
            yield payment, by_hash.pop(payment.payment_hash, None)
        else:
            keysends.append(payment)
    alike = defaultdict[tuple[str, int], list[SentPayment]](list)
    for entry in sorted(by_hash.values(), key=lambda entry: entry.status == "settled"):
        alike[entry.destination, entry.amount_msat].append(entry)
    for payment in keysends:
        node_id, amount_msat = node_ids[payment.payee], payment.amount_msat
        # LND lists no destination, and Core Lightning may list no amount while a payment is pending.
        entries = alike[node_id, amount_msat] or alike["", amount_msat] or alike[node_id, 0]
        yield payment, entries.pop() if entries else None
