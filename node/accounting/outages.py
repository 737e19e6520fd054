"""A peer's outages, and its uptime in any period. Times are readings of `observation`'s clock, unless named `time_s`."""

from collections.abc import Iterable

from msgspec import Struct
from msgspec.structs import replace

from node.accounting.observation import Span

MAX_OUTAGES = 64  # of one peer; beyond that neighbours are merged, and keep their sums
GRACE_S = 600.0  # for a peer to come back after we have dropped its connection


class Outage(Struct, frozen=True, array_like=True, gc=False):
    """One outage, or several that were merged. This is a stored format."""

    start_s: float
    end_s: float
    offline_s: float
    disconnections: int


class PeerHistory(Struct, frozen=True, gc=False, omit_defaults=True):
    """A peer's outages, and its present state. This is a stored format."""

    outages: tuple[Outage, ...] = ()  # that are over, oldest first
    offline_since_s: float | None = None
    is_our_fault: bool = False  # the present outage began with a restart or a lost frontend of ours
    connected_time_s: float = 0.0  # of the last connection; 0 if there was none
    seen_time_s: float = 0.0  # when that connection ended

    @property
    def is_online(self) -> bool:
        return self.offline_since_s is None


class Uptime(Struct, frozen=True):
    observed_s: float = 0.0
    online_s: float = 0.0
    disconnections: int = 0


def disconnected(
    history: PeerHistory, observed_s: float, time_s: float, *, is_our_fault: bool
) -> PeerHistory:
    if not history.is_online:
        return history
    return replace(history, offline_since_s=observed_s, is_our_fault=is_our_fault, seen_time_s=time_s)


def connected(history: PeerHistory, observed_s: float, time_s: float) -> PeerHistory:
    if (outage := _present_outage(history, observed_s)) is None:
        return history
    if _is_excused(history, outage):
        return PeerHistory(history.outages, connected_time_s=history.connected_time_s or time_s)
    return PeerHistory(_merge_to_limit((*history.outages, outage), observed_s), connected_time_s=time_s)


def uptime(history: PeerHistory, spans: Iterable[Span], observed_s: float) -> Uptime:
    """`observed_s`: the present reading. A merged outage that a span cuts counts in proportion."""
    outages = (*history.outages, *filter(None, [_present_outage(history, observed_s)]))
    total_s = offline_s = disconnections = 0.0
    for span in spans:
        total_s += max(0.0, min(span.end_s, observed_s) - span.start_s)
        for outage in outages:
            overlap_s = min(span.end_s, outage.end_s) - max(span.start_s, outage.start_s)
            share = overlap_s / (outage.end_s - outage.start_s) if overlap_s > 0 else 0.0
            offline_s += share * outage.offline_s
            if outage.disconnections > 1 and outage.end_s > outage.start_s:
                disconnections += share * outage.disconnections
            elif span.start_s <= outage.start_s < span.end_s:
                disconnections += outage.disconnections
    return Uptime(total_s, max(0.0, total_s - offline_s), round(disconnections))


def _present_outage(history: PeerHistory, observed_s: float) -> Outage | None:
    """It is downtime until the peer is back, also if it may be excused then."""
    if (start_s := history.offline_since_s) is None:
        return None
    outage = Outage(start_s, observed_s, max(0.0, observed_s - start_s), 0)
    is_disconnection = history.connected_time_s > 0 and not _is_excused(history, outage)
    return replace(outage, disconnections=1) if is_disconnection else outage


def _is_excused(history: PeerHistory, outage: Outage) -> bool:
    return history.is_our_fault and outage.offline_s <= GRACE_S


def _merge_to_limit(outages: tuple[Outage, ...], observed_s: float) -> tuple[Outage, ...]:
    """Merge the two that are closest for their age, so that the recent past stays the most exact."""
    if len(outages) <= MAX_OUTAGES:
        return outages

    def blur(index: int) -> float:
        start_s = outages[index].start_s
        return (outages[index + 1].end_s - start_s) / (observed_s - start_s + 1)

    index = min(range(len(outages) - 1), key=blur)
    first, second = outages[index : index + 2]
    sums = first.offline_s + second.offline_s, first.disconnections + second.disconnections
    return (*outages[:index], Outage(first.start_s, second.end_s, *sums), *outages[index + 2 :])
