"""Alarms for offers and refunds that are published and do not work."""

from collections.abc import Iterable, Iterator

from node.backend.node import Node
from node.backend.offers.offer_table import StoredOffer
from node.backend.offers.reach import OfferProblem

MAX_NAMED = 20  # in one alarm; the list of offers shows the others


def offer_alarms(node: Node) -> Iterator[tuple[str, str, bool]]:
    """Text, remedy and urgency, one for each cause."""
    unclaimed = (each for each in node.offers.refunding.table.kept.values() if each.payment_hash is None)
    yield from _alarms(node, "offer", "paid", node.offers.issuing.table.kept.values())
    yield from _alarms(node, "refund", "claimed", unclaimed)


def _alarms(
    node: Node, kind: str, verb: str, entries: Iterable[StoredOffer]
) -> Iterator[tuple[str, str, bool]]:
    reach, now_s = node.offers.reach(), node.runtime.now()
    found: dict[OfferProblem, list[bytes]] = {}
    for entry in entries:
        if entry.is_active(now_s) and (problem := reach.problem(entry.needs, receives=kind == "offer")):
            found.setdefault(problem, []).append(entry.id)
    for problem, ids in found.items():
        named = ", ".join(each.hex() for each in ids[:MAX_NAMED])
        more = f" and {len(ids) - MAX_NAMED:,} more" if len(ids) > MAX_NAMED else ""
        yield f"{kind} {named}{more} may fail to be {verb}: {problem.text}", problem.remedy, False
