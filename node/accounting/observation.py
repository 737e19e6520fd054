"""A clock that runs only while peers can reach the node. Uptime and average balances are measured on it.

So our own downtime counts for nothing, and a jump of the wall clock changes no duration (decision 81). Its readings
are seconds, and are called `observed_s`; `time_s` is Unix time.
"""

import math
from collections.abc import Callable

from msgspec import Struct

MAX_RUNS = 1_000  # beyond that the oldest are merged
MAX_DRIFT_S = 5.0  # of the wall clock between two readings; more is a jump, and begins a new run


class Run(Struct, frozen=True, array_like=True):
    """A time in which the clock ran. This is a stored format."""

    start_time_s: float
    end_time_s: float
    start_observed_s: float
    end_observed_s: float

    def reading_at(self, time_s: float) -> float:
        if time_s <= self.start_time_s:
            return self.start_observed_s
        if time_s >= self.end_time_s:
            return self.end_observed_s
        share = (time_s - self.start_time_s) / (self.end_time_s - self.start_time_s)
        return self.start_observed_s + share * (self.end_observed_s - self.start_observed_s)


class Span(Struct, frozen=True):
    """Readings from `start_s` to just before `end_s`, which is infinite if the span includes the present."""

    start_s: float
    end_s: float

    def within(self, other: "Span") -> "Span":
        start_s = max(self.start_s, other.start_s)
        return Span(start_s, max(start_s, min(self.end_s, other.end_s)))


class ObservationClock:
    """Mutable. `runs` has the earlier runs; `last_run` is the present one, or the one that ended last."""

    def __init__(self, now: Callable[[], float], monotonic: Callable[[], float]) -> None:
        self._now = now
        self._monotonic = monotonic
        self.runs: tuple[Run, ...] = ()
        self.last_run: Run | None = None
        self._read_s: float | None = None  # monotonic; None while it is paused

    @property
    def is_running(self) -> bool:
        return self._read_s is not None

    @property
    def first_time_s(self) -> float | None:
        """When it first ran."""
        first = self.runs[0] if self.runs else self.last_run
        return None if first is None else first.start_time_s

    def start(self) -> None:
        observed_s, time_s = self.read(), self._now()
        self._read_s = self._monotonic()
        self._begin(time_s, observed_s)

    def pause(self) -> None:
        self.read()
        self._read_s = None

    def read(self) -> float:
        run = self.last_run
        if run is None or self._read_s is None:
            return 0.0 if run is None else run.end_observed_s
        monotonic_s, time_s = self._monotonic(), self._now()
        elapsed_s, self._read_s = max(0.0, monotonic_s - self._read_s), monotonic_s
        observed_s = run.end_observed_s + elapsed_s
        has_jumped = abs(time_s - run.end_time_s - elapsed_s) > MAX_DRIFT_S
        end_time_s = run.end_time_s + elapsed_s if has_jumped else time_s
        self.last_run = Run(run.start_time_s, end_time_s, run.start_observed_s, observed_s)
        if has_jumped:
            self._begin(time_s, observed_s)
        return observed_s

    def _begin(self, time_s: float, observed_s: float) -> None:
        if self.last_run is not None:
            self.runs = (*self.runs, self.last_run)
        if len(self.runs) > MAX_RUNS:
            first, second, *others = self.runs
            times_s = min(first.start_time_s, second.start_time_s), max(first.end_time_s, second.end_time_s)
            self.runs = (Run(*times_s, first.start_observed_s, second.end_observed_s), *others)
        self.last_run = Run(time_s, time_s, observed_s, observed_s)

    def spans(self, since_s: float, until_s: float) -> list[Span]:
        """The readings of a period of Unix time. There is more than one span only if the wall clock was set back."""
        self.read()
        spans: list[Span] = []
        for run in (*self.runs, *filter(None, [self.last_run])):
            if run.end_time_s < since_s or run.start_time_s >= until_s:
                continue
            is_present = run is self.last_run and until_s > run.end_time_s
            start_s, end_s = run.reading_at(since_s), math.inf if is_present else run.reading_at(until_s)
            if spans and spans[-1].end_s == start_s:
                start_s = spans.pop().start_s
            spans.append(Span(start_s, end_s))
        return spans
