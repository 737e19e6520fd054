"""Alarms for offers and refunds that are published and do not work."""

from collections.abc import Iterable, Iterator

from node.backend.node import Node
from node.backend.offers.offer_table import StoredOffer
from node.backend.offers.reachability import OfferProblem
from node.runtime.diagnosis.alarm import Alarm, Subject
from node.runtime.diagnosis.database import CANNOT_COMMIT

MAX_NAMED = 20  # in one alarm; the list of offers shows the others


class OfferUnpayable(Alarm, subject=Subject.CHANNELS, caused_by=CANNOT_COMMIT):
    """A published offer or refund may fail, usually because the introduction nodes of its blinded paths are gone.

    Follow the alarm's remedy, or publish a new [offer](offers.md).
    """


def offer_alarms(node: Node) -> Iterator[Alarm]:
    """One for each cause."""
    unclaimed = (each for each in node.offers.refunding.table.kept.values() if each.payment_hash is None)
    yield from _alarms(node, "offer", "paid", node.offers.issuing.table.kept.values())
    yield from _alarms(node, "refund", "claimed", unclaimed)


def _alarms(node: Node, kind: str, verb: str, entries: Iterable[StoredOffer]) -> Iterator[Alarm]:
    reach, now_s = node.offers.reach(), node.runtime.now()
    found: dict[OfferProblem, list[bytes]] = {}
    for entry in entries:
        if entry.is_active(now_s) and (problem := reach.problem(entry.needs, receives=kind == "offer")):
            found.setdefault(problem, []).append(entry.id)
    for problem, ids in found.items():
        named = ", ".join(each.hex() for each in ids[:MAX_NAMED])
        more = f" and {len(ids) - MAX_NAMED:,} more" if len(ids) > MAX_NAMED else ""
        yield OfferUnpayable(
            f"{kind} {named}{more} may fail to be {verb}: {problem.text}", problem.remedy, urgent=False
        )
