"""Reads attribution data (BOLT 4) for the payer: hold times, and the hop that corrupted a failure."""

from msgspec.structs import replace

from node.crypto.attribution import VerifiedAttribution, verify
from node.pathfinding.observations import HoldTime
from node.payment.blinded import is_blinded
from node.payment.failure_analysis import FailureAnalysis, channels_of
from node.payment.route import Route


def read(
    route: Route,
    shared_secrets: tuple[bytes, ...],
    data: bytes | None,
    packet: bytes = b"",
    *,
    is_fulfill: bool = False,
) -> VerifiedAttribution:
    """Verify attribution data. Hops inside a blinded path report no hold times."""
    if data is None:
        return VerifiedAttribution()
    found = verify(shared_secrets, data, packet, is_fulfill=is_fulfill)
    return replace(found, hold_times_ms=found.hold_times_ms[: len(route) - is_blinded(route)])


def hold_times(route: Route, found: VerifiedAttribution) -> tuple[HoldTime, ...]:
    """The delay that each relay added. The last one that reported is left out: it includes later hops."""
    reported_ms = found.hold_times_ms
    lessons: list[HoldTime] = []
    start = 0
    while start < len(reported_ms) - 1:
        # BOLT 4: 0 may mean unknown, so the nodes that say 0 share the time of the node before them
        end = next((hop for hop in range(start + 1, len(reported_ms)) if reported_ms[hop]), len(reported_ms))
        added_ms = max(0, reported_ms[start] - sum(reported_ms[end : end + 1]))
        relays = route[start : min(end, len(reported_ms) - 1)]
        lessons += (HoldTime(hop.node_id, added_ms / 1_000 / (end - start)) for hop in relays)
        start = end
    return tuple(lessons)


def refine_analysis(
    verdict: FailureAnalysis, route: Route, source: bytes, found: VerifiedAttribution
) -> FailureAnalysis:
    """Add the attribution data's findings to the analysis of a return packet."""
    if verdict.onion_failure is None and found != VerifiedAttribution():  # bolt4.errors.attribution_blame
        # Avoided by this payment alone: the node at which the HMACs break may merely lack the feature.
        hop = min(len(found.hold_times_ms), len(route) - 1)
        reason = f"{verdict.reason}, attributed to hop {hop} or {hop + 1}"
        verdict = replace(verdict, reason=reason, channels=(channels_of(route, source)[hop],))
    if is_blinded(route):  # the introduction node delays its failure on purpose
        return verdict
    return replace(verdict, observations=(*verdict.observations, *hold_times(route, found)))
