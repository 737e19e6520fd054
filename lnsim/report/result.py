"""The result of a run, as one value."""

from msgspec import Struct

from lnsim.metrics.recorder import TimelineMark, TimeSeries, TimeWindow, UnitHistogram, percentile
from lnsim.scenario.metrics import is_counter

RUNNING_NODES = "nodes"  # the mode of a run that drives nodes which it did not start
CONSERVED = "every msat accounted for"
PASSED = "passed"


class Check(Struct, frozen=True):
    """Something that had to be true of the run; `value` is what was found, in words or as a figure."""

    text: str
    holds: bool
    value: float | str | None = None


class RunResult(Struct, frozen=True, kw_only=True):
    """All that is known of a run when it has ended. Times are seconds since its workloads began."""

    name: str
    claim: str
    mode: str  # cluster, world, target or nodes
    seed: int
    command: str  # the line that reproduces it
    scenario: str = ""  # the file's text
    started: str  # ISO 8601
    duration_s: float  # as the run counts: virtual in world mode
    wall_s: float  # all of it, building and taking down included
    versions: dict[str, str] = {}
    machine: dict[str, str] = {}
    metrics: dict[str, float] = {}
    scopes: dict[str, TimeWindow] = {}  # workloads and stages with metrics of their own, and when they were
    series: dict[str, TimeSeries] = {}
    marks: list[TimelineMark] = []
    histograms: dict[str, UnitHistogram] = {}
    expectations: list[Check] = []
    invariants: list[Check] = []  # those that were checked
    complaints: list[str] = []  # what went wrong besides; each fails the run
    warnings: list[str] = []  # caveats about the figures
    not_checked: dict[str, str] = {}  # the other invariants, each with the reason

    @property
    def holds(self) -> bool:
        return not self.complaints and all(check.holds for check in (*self.expectations, *self.invariants))

    @property
    def verdict(self) -> str:
        """The words that every output shows."""
        if not self.holds:
            return "failed"
        return f"{PASSED}, but no payment settled" if self.settled_nothing else PASSED

    @property
    def settled_nothing(self) -> bool:
        """Whether payments were started, and none settled."""
        return bool(self.metrics.get("payments.attempted")) and not self.metrics.get("payments.settled")

    def figure(self, metric: str) -> float | None:
        """A metric, or any percentile of a duration. A counter that counted nothing is 0."""
        if metric in self.metrics:
            return self.metrics[metric]
        return 0.0 if is_counter(metric) else percentile(self.histograms, metric)
