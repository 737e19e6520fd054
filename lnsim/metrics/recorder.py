"""Records a run's counters, histograms, series and marks, and returns them as a flat table of metrics."""

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Literal

import msgspec
from msgspec import Struct

from lnsim.metrics.histogram import Histogram


class TimeWindow(Struct, frozen=True):
    """A half-open interval, in seconds since the workloads began."""

    from_s: float
    until_s: float

    def __contains__(self, at_s: float) -> bool:
        return self.from_s <= at_s < self.until_s

    def shared_s(self, other: "TimeWindow") -> float:
        """The length of the overlap of the two windows."""
        return max(0.0, min(self.until_s, other.until_s) - max(self.from_s, other.from_s))


MAX_POINTS = 2_000  # of a series: more than a screen has pixels, half an hour at one a second
MAX_MARKS = 1_000  # more would hide the plot; faults are rarer by far
MAX_REASONS = 50  # why something failed; what comes then is OTHER, as other nodes may word each failure anew
MAX_REASON = 160  # characters
FAILURES, OTHER = "failures.", "other reasons"
OF_ONE_CASE = re.compile(r"\b[0-9a-f]{8,}\b|\b\d[\d,]{3,}\b")  # hashes, ids, amounts
FRONTEND = re.compile(r"f[1-9]\d*\.(.+)")  # a frontend's series, which is also reported for all frontends
# Reported for every histogram. Any other percentile can be requested.
PERCENTILES = {"p50": 0.5, "p90": 0.9, "p95": 0.95, "p99": 0.99, "p99.9": 0.999}
PERCENTILE = re.compile(r"(?P<name>.+)\.p(?P<percent>100|\d{1,2}(?:\.\d{1,6})?)_(?P<unit>[a-z]+)")

MarkKind = Literal["fault", "info", "good", "bad"]
OnSample = Callable[[str, float, float], None]  # name, time and value


class TimelineMark(Struct, frozen=True):
    """An event on the time axis: an instant, or an interval until `until_s`."""

    kind: MarkKind
    text: str
    at_s: float
    until_s: float | None = None


class TimeSeries(Struct, frozen=True):
    """`times` and `values` have the same length. Times ascend, in seconds since the run's start."""

    times: list[float]
    values: list[float]


class UnitHistogram(Struct, frozen=True):
    """A histogram and the unit of its values, which ends the names of its metrics."""

    unit: str
    histogram: Histogram


class MetricsSnapshot(Struct, frozen=True):
    """Counters and histograms of one process so far, to be merged into another's."""

    counters: dict[str, float]
    histograms: dict[str, UnitHistogram]

    def to_plain(self) -> dict[str, Any]:
        """For JSON."""
        plain: dict[str, Any] = msgspec.to_builtins(self, str_keys=True)
        return plain

    @staticmethod
    def from_plain(plain: Mapping[str, Any]) -> "MetricsSnapshot":
        return msgspec.convert(plain, MetricsSnapshot, str_keys=True)


class MetricsRecorder:
    """The metrics of one run, or of one of its processes. `now` gives seconds since the run's start."""

    def __init__(self, now: Callable[[], float]) -> None:
        self.marks: list[TimelineMark] = []
        self.on_sample: OnSample | None = None
        self._now = now
        self._counters: dict[str, float] = {}
        self._histograms: dict[str, UnitHistogram] = {}
        self._samples: dict[str, _BoundedSeries] = {}
        self._put: dict[str, float] = {}
        self._windows: dict[TimeWindow, MetricsRecorder] = {}

    def within(self, window: TimeWindow) -> "MetricsRecorder":
        """A recorder for only what falls into this window, from now on."""
        return self._windows.setdefault(window, MetricsRecorder(self._now))

    def last_fault(self) -> str:
        """The last fault and its age, as the end of a sentence. Empty before the first."""
        mark = next((mark for mark in reversed(self.marks) if mark.kind == "fault"), None)
        return "" if mark is None else f" (after {mark.text}, {self._now() - mark.at_s:.3f} s before)"

    def count(self, name: str, by: float = 1, at_s: float | None = None) -> None:
        """`at_s`: the time that the count belongs to, if not now. A count of 0 goes to every window."""
        self._counters[name] = self._counters.get(name, 0) + by
        for window in self._open(at_s) if by else self._windows.values():
            window.count(name, by)

    def fail(self, reason: str, at_s: float | None = None) -> None:
        """Count a failure by its reason, without the details of this one case."""
        name = FAILURES + OF_ONE_CASE.sub("…", reason)[:MAX_REASON]
        if name not in self._counters and len(failures(self._counters)) >= MAX_REASONS:
            name = FAILURES + OTHER
        self.count(name, at_s=at_s)

    def observe(self, name: str, value: float, unit: str = "s", at_s: float | None = None) -> None:
        self._measured(name, unit).histogram.observe(value)
        for window in self._open(at_s):
            window.observe(name, value, unit)

    def sample(self, name: str, value: float) -> None:
        self._samples.setdefault(name, _BoundedSeries()).add(self._now(), value)
        if self.on_sample is not None:
            self.on_sample(name, self._now(), value)
        for window in self._open():
            window.sample(name, value)

    def plot(self, name: str, value: float, at_s: float) -> None:
        """A last point of a series that is no sample of its gauge, since it covers only part of an interval."""
        self._samples.setdefault(name, _BoundedSeries()).tail = [(at_s, value)]

    def put(self, name: str, value: float) -> None:
        """A metric as it is: a ratio or a rate that its caller computed."""
        self._put[name] = value

    def mark(self, kind: MarkKind, text: str, until_s: float | None = None) -> None:
        if len(self.marks) < MAX_MARKS:
            self.marks.append(TimelineMark(kind, text, self._now(), until_s))

    def counter(self, name: str) -> float:
        return self._counters.get(name, 0)

    def has_counter(self, name: str) -> bool:
        return name in self._counters

    def snapshot(self) -> MetricsSnapshot:
        """A copy: what is recorded afterwards does not change it."""
        return MetricsSnapshot(
            dict(self._counters),
            {
                name: UnitHistogram(it.unit, it.histogram.copy())
                for name, it in self._histograms.copy().items()
            },
        )

    def merge(self, snapshot: MetricsSnapshot) -> None:
        """Add another process's counters and histograms.

        The snapshot must not overlap one that was merged before.
        """
        for name, value in snapshot.counters.items():
            self.count(name, value)
        for name, other in snapshot.histograms.items():
            self._measured(name, other.unit).histogram.merge(other.histogram)
        for window in self._open():
            window.merge(MetricsSnapshot({}, snapshot.histograms))  # its counts are there already

    def series(self) -> dict[str, TimeSeries]:
        return {name: samples.series() for name, samples in sorted(self._samples.items())}

    def metrics(self) -> dict[str, float]:
        """All of it, flat, by name. What was `put` wins."""
        metrics = dict(self._counters)
        for name, measured in self._histograms.items():
            metrics |= _of_histogram(name, measured)
        for name, samples in self._samples.items():
            metrics |= samples.metrics(name) if samples.count else {}
        for name, parts in self._frontends().items():
            metrics |= _BoundedSeries.together(parts).metrics(f"frontend.{name}")
        return dict(sorted((metrics | self._put).items()))

    def figure(self, name: str) -> float | None:
        """One metric, or any percentile of a histogram, such as ping.p99.9_s."""
        if name in self._put:
            return self._put[name]
        if name in self._counters:
            return self._counters[name]
        found = percentile(self._histograms, name)
        return self.metrics().get(name) if found is None else found

    def latest(self) -> dict[str, float]:
        """The last sample of each gauge. Another thread may call this, and `snapshot`."""
        gauges = self._samples.copy().items()
        return {name: it.tail[0][1] if it.tail else it.last for name, it in gauges if it.count}

    def _open(self, at_s: float | None = None) -> "Iterator[MetricsRecorder]":
        """The recorders of the requested windows that contain this time."""
        if not self._windows:
            return
        moment_s = self._now() if at_s is None else at_s
        for window, inner in self._windows.items():
            if moment_s in window:
                yield inner

    def _measured(self, name: str, unit: str) -> UnitHistogram:
        measured = self._histograms.setdefault(name, UnitHistogram(unit, Histogram()))
        assert measured.unit == unit, f"{name} is measured in {measured.unit!r}, not in {unit!r}"
        return measured

    def _frontends(self) -> "dict[str, list[_BoundedSeries]]":
        found: dict[str, list[_BoundedSeries]] = {}
        for name, samples in self._samples.items():
            if part := FRONTEND.fullmatch(name):
                found.setdefault(part[1], []).append(samples)
        return found


def percentile(histograms: Mapping[str, UnitHistogram], metric: str) -> float | None:
    """Any percentile, by a name such as ping.p99.9_s. None without samples, or for another name."""
    if asked := PERCENTILE.fullmatch(metric):
        measured = histograms.get(asked["name"])
        if measured is not None and measured.unit == asked["unit"] and measured.histogram.count:
            return measured.histogram.percentile(float(asked["percent"]) / 100)
    return None


def failures(metrics: Mapping[str, float]) -> dict[str, float]:
    """How many there were for each reason, the most frequent first."""
    found = (
        (name.removeprefix(FAILURES), count) for name, count in metrics.items() if name.startswith(FAILURES)
    )
    return dict(sorted(found, key=lambda item: -item[1]))


class _BoundedSeries:
    """A series in bounded memory: it is thinned when it grows long, but its statistics stay exact."""

    def __init__(self) -> None:
        self.count = 0
        self.total = 0.0
        self.minimum = self.maximum = self.last = 0.0
        self._points: list[tuple[float, float]] = []
        self.tail: list[tuple[float, float]] = []
        self._stride = 1  # so many samples become one point
        self._waiting: list[tuple[float, float]] = []

    def add(self, at_s: float, value: float) -> None:
        self.minimum = min(self.minimum, value) if self.count else value
        self.maximum = max(self.maximum, value) if self.count else value
        self.count += 1
        self.total += value
        self.last = value
        self._waiting.append((at_s, value))
        if len(self._waiting) >= self._stride:
            self._points.append(self._telling(self._waiting))
            self._waiting.clear()
        if len(self._points) >= MAX_POINTS:
            pairs = zip(self._points[::2], self._points[1::2], strict=True)
            self._points = [self._telling(pair) for pair in pairs]
            self._stride *= 2

    def _telling(
        self, points: list[tuple[float, float]] | tuple[tuple[float, float], ...]
    ) -> tuple[float, float]:
        """The point furthest from the mean: thinning must hide neither a peak nor a gap."""
        mean = self.total / self.count
        return max(points, key=lambda point: abs(point[1] - mean))

    def series(self) -> TimeSeries:
        points = self._points + self._waiting + self.tail
        return TimeSeries([at_s for at_s, _ in points], [value for _, value in points])

    def metrics(self, name: str) -> dict[str, float]:
        return {
            f"{name}.max": self.maximum,
            f"{name}.mean": self.total / self.count,
            f"{name}.min": self.minimum,
            f"{name}.last": self.last,
        }

    @staticmethod
    def together(parts: "list[_BoundedSeries]") -> "_BoundedSeries":
        """The figures of several series as those of one; its last value is the largest of theirs."""
        result = _BoundedSeries()
        result.count = sum(part.count for part in parts)
        result.total = sum(part.total for part in parts)
        result.minimum = min(part.minimum for part in parts)
        result.maximum = max(part.maximum for part in parts)
        result.last = max(part.last for part in parts)
        return result


def _of_histogram(name: str, measured: UnitHistogram) -> dict[str, float]:
    histogram, end = measured.histogram, f"_{measured.unit}" if measured.unit else ""
    figures = {key: histogram.percentile(share) for key, share in PERCENTILES.items()}
    figures |= {"max": histogram.maximum, "mean": histogram.mean}
    metrics = {f"{name}.{key}{end}": value for key, value in figures.items() if histogram.count}
    metrics[f"{name}.count"] = histogram.count
    return metrics
