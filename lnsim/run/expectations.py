"""Evaluates a scenario's expectations against the run's metrics, as early as each can be decided."""

from collections.abc import Iterator

from msgspec import Struct

from lnsim.metrics.recorder import MetricsRecorder, TimeWindow
from lnsim.report.result import Check
from lnsim.run.derived_metrics import pending, summarize
from lnsim.scenario.expectation import AT_LEAST, AT_MOST, Expectation, parse
from lnsim.scenario.metrics import UNEXPECTED_DROPS, grows, is_counter, shrinks, trials
from lnsim.scenario.model import Scenario
from lnsim.scenario.scopes import ALL, scopes

NO_DROPS = "no payment is dropped"


class ExpectationStatus(Struct, frozen=True):
    """An expectation at some moment of the run; `is_final` once nothing can change it any more."""

    text: str
    value: float | None
    holds: bool
    is_final: bool


class EndedEarly(Exception):  # noqa: N818 - it is no fault
    """An expectation can no longer be met, so the run ends."""


class ExpectationChecker:
    """Remembers which expectations have already failed."""

    def __init__(self, scenario: Scenario, recorder: MetricsRecorder) -> None:
        self._recorder = recorder
        self._scopes = scopes(scenario)
        self._wanted = {text: parse(text) for text in scenario.expect}
        self._within: dict[TimeWindow, MetricsRecorder] = {}
        self._lost: set[str] = set()

    def begin(self) -> None:
        """Mark the start of the workloads, from which time windows count."""
        windows = (wanted.window for wanted in self._wanted.values())
        self._within = {window: self._recorder.within(window) for window in windows if window is not None}

    def standings(self, now_s: float) -> list[ExpectationStatus]:
        self._summarize(now_s)
        return [self._standing(text, wanted, now_s) for text, wanted in self._wanted.items()]

    def newly_failed(self, now_s: float) -> Iterator[str]:
        """The expectations that can no longer hold. Each is returned once."""
        self._summarize(now_s)
        if self._recorder.counter(UNEXPECTED_DROPS) and NO_DROPS not in self._lost:
            self._lost.add(NO_DROPS)
            yield NO_DROPS
        for text, wanted in self._wanted.items():
            if text in self._lost or not self._may_be_final(wanted, now_s):
                continue
            standing = self._standing(text, wanted, now_s)
            if standing.is_final and not standing.holds:
                self._lost.add(text)
                yield text

    def checks(self, lasted_s: float) -> list[Check]:
        """The final checks. Afterwards the recorder has all ratios and rates, too."""
        checks = [Check(each.text, each.holds, each.value) for each in self.standings(lasted_s)]
        if dropped := self._recorder.counter(UNEXPECTED_DROPS):
            found = f"{dropped:,.0f} of {self._recorder.figure('payments.offered'):,.0f}"
            checks.append(Check(NO_DROPS, holds=False, value=found))
        return checks

    def asked(self) -> dict[str, float]:
        """Metrics of the whole run that expectations name, unusual percentiles among them."""
        metrics = (wanted.metric for wanted in self._wanted.values() if wanted.window is None)
        figures = ((metric, self._recorder.figure(metric)) for metric in metrics)
        return {metric: value for metric, value in figures if value is not None}

    def _summarize(self, now_s: float) -> None:
        summarize(self._recorder, self._scopes, TimeWindow(0.0, now_s))

    def _standing(self, text: str, wanted: Expectation, now_s: float) -> ExpectationStatus:
        value = self._value(wanted)
        holds = wanted.holds(value)
        return ExpectationStatus(
            text, value, holds, self._is_over(wanted, now_s) or _is_beyond(wanted, value)
        )

    def _value(self, wanted: Expectation) -> float | None:
        if wanted.window is None:
            return _figure(self._recorder, wanted.metric)
        if (recorder := self._within.get(wanted.window)) is None:  # it has not begun
            return None
        summarize(recorder, self._scopes, wanted.window)
        return _figure(recorder, wanted.metric)

    def _may_be_final(self, wanted: Expectation, now_s: float) -> bool:
        """A cheap test of whether the outcome can be final, before the costlier value is computed."""
        turns = grows(wanted.metric) or shrinks(wanted.metric, wanted.bound)
        return turns or self._is_over(wanted, now_s)

    def _is_over(self, wanted: Expectation, now_s: float) -> bool:
        """Whether the value is final: its time window has passed, and all payments started in it have ended."""
        scope = next((each for each in self._scopes if each and wanted.metric.startswith(each)), ALL)
        recorder, until_s = self._recorder, self._scopes[scope].until_s
        if wanted.window is not None and wanted.window in self._within:
            recorder, until_s = self._within[wanted.window], min(until_s, wanted.window.until_s)
        elif scope == ALL:
            return False  # also what comes after the workloads counts
        return now_s >= until_s and not pending(recorder, scope)


def _figure(recorder: MetricsRecorder, metric: str) -> float | None:
    """The metric's value, or None without samples: zero failures out of zero payments proves nothing."""
    counters = trials(metric)
    if counters and not any(map(recorder.counter, counters)):
        return None
    value = recorder.figure(metric)
    return 0.0 if value is None and is_counter(metric) else value


def _is_beyond(wanted: Expectation, value: float | None) -> bool:
    """Whether a monotonic metric has crossed its bound, and so can never meet it again."""
    if value is None or wanted.holds(value):
        return False
    if grows(wanted.metric):
        return wanted.comparison in AT_MOST or (wanted.comparison == "==" and value > wanted.bound)
    if shrinks(wanted.metric, wanted.bound):
        return wanted.comparison in AT_LEAST or (wanted.comparison == "==" and value < wanted.bound)
    return False
