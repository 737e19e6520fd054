"""Times our code and a baseline in alternating rounds, so that background load affects both alike."""

import time
from collections.abc import Callable, Sequence
from statistics import median

from msgspec import Struct

MIN_ROUNDS = 5  # below that a median says little

# CPU time of this thread, which other processes on its core do not affect.
cpu_s = time.thread_time


class TimedRound(Struct, frozen=True):
    """One round: how many operations in how many seconds."""

    operations: int
    seconds: float

    @property
    def per_s(self) -> float:
        return self.operations / self.seconds


class RateComparison(Struct, frozen=True):
    """Operations per second of our code and of the baseline (`limit`), and the median ratio of the rounds."""

    per_s: float
    limit_per_s: float
    ratio: float


Round = Callable[[], TimedRound]


def timed(operations: int, work: Callable[[], object]) -> TimedRound:
    """Run `work`, which does that many operations, on the clock of this thread's CPU time."""
    began_s = cpu_s()
    work()
    return TimedRound(operations, cpu_s() - began_s)


def compare(ours: Round, limit: Round, seconds: float) -> RateComparison:
    """Alternate rounds of our code and the baseline for `seconds`. A round should take 10 to 50 ms."""
    ours(), limit()  # caches filled, code specialised
    pairs: list[tuple[TimedRound, TimedRound]] = []
    end_s = time.monotonic() + seconds
    while time.monotonic() < end_s or len(pairs) < MIN_ROUNDS:
        if len(pairs) % 2:
            second, first = limit(), ours()
        else:
            first, second = ours(), limit()
        pairs.append((first, second))
    return RateComparison(
        per_s=median(mine.per_s for mine, _ in pairs),
        limit_per_s=median(other.per_s for _, other in pairs),
        ratio=median(mine.per_s / other.per_s for mine, other in pairs),
    )


def percentile(values: Sequence[float], share: float) -> float:
    """The value below which `share` of all lie (nearest rank)."""
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, int(share * len(ordered)))]
