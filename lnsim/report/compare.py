"""Runs beside each other: what was expected of them, payments, then whatever else has changed, and whether it is good."""

import re
from collections.abc import Iterator, Sequence
from statistics import median
from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

from lnsim.report.noise import MAX_OTHERS_SHARE, interval, others_share
from lnsim.report.quantity import Direction, direction
from lnsim.report.result import RunResult
from lnsim.scenario.expectation import AT_LEAST, AT_MOST, Expectation, parse
from lnsim.scenario.load import settings

MAX_NOTABLE = 24  # of figures that are told first
# What a person asks first of two runs, after what the scenario expects.
FIRST_ASKED = (
    "payments.success_ratio",
    "payments.settled_per_s",
    "payments.p50_s",
    "payments.p99_s",
    "reconnect.p99_s",
)
MAX_IN_HEADLINE = 2
MAX_SETTINGS = 12  # that differ: with more of them it is another scenario
# Told by others well enough: one frontend by all of them, a series of percentiles by the percentiles, payments by their
# rate and how many of them succeed.
REPEATS = re.compile(
    r"^f\d+\.|\.(min|last|count)$|\.(p90|mean)_s$|\.p[\d.]+_s\.|_(s|share|ms)\.max$|payments\.(attempted|settled|failed|unknown)$"
)

Judgement = Literal["better", "worse", "same", "other"]


class Difference(Struct, frozen=True):
    """One metric, or one expectation with whether it held; `change` is relative, None where that says nothing.

    What repeated runs vary is the same, however large it is; `other` is neither good nor bad, or nobody can tell.
    """

    metric: str
    one: float | None
    two: float | None
    change: float | None
    judgement: Judgement
    held: tuple[bool, bool] | None = None

    @property
    def is_lost(self) -> bool:
        return self.held == (True, False)


class Condition(Struct, frozen=True):
    """Something that was not the same for both runs, so that figures may differ for it."""

    what: str
    one: str
    two: str


class Comparison(Struct, frozen=True):
    """`one` and `two` are the runs, or of several the first with the medians of all."""

    one: RunResult
    two: RunResult
    conditions: list[Condition]
    expected: list[Difference]
    differences: list[Difference]


def compare(ones: Sequence[RunResult], twos: Sequence[RunResult]) -> Comparison:
    """Each side is one run or several of the same scenario; of several it is known how much they vary."""
    names = sorted({name for run in (*ones, *twos) for name in run.metrics})
    differences = [_difference(name, ones, twos, direction(name)) for name in names]
    one, two = _typical(ones), _typical(twos)
    return Comparison(one, two, list(_conditions(one, two)), list(_expected(ones, twos)), differences)


def headline(comparison: Comparison) -> str:
    """The verdict in one sentence: what broke, what was asked for by name, and only then a count of others."""
    if comparison.two.complaints and not comparison.one.complaints:
        return f"The second run failed: {comparison.two.complaints[0]}."
    if lost := [each for each in comparison.expected if each.is_lost]:
        hair = "" if any(each.judgement == "worse" for each in lost) else ", though within run-to-run noise"
        return f"{' and '.join(each.metric for each in lost[:MAX_IN_HEADLINE])} no longer holds{hair}."
    told = [each for each in notable(comparison) if each.judgement in ("better", "worse")]
    first = [each for each in told if each.held is not None or each.metric in FIRST_ASKED][:MAX_IN_HEADLINE]
    others = [each.judgement for each in told if each not in first]
    counts = [f"{others.count(which)} {which}" for which in ("better", "worse") if which in others]
    if not told:
        return "Nothing changed beyond run-to-run noise."
    if not first:
        return f"Of the key metrics, {' and '.join(counts)}."
    words = " and ".join(f"{each.metric.split()[0]} {_moved(each)}" for each in first)
    return f"{words}; of the others, {' and '.join(counts)}." if counts else f"{words}."


def _moved(each: Difference) -> str:
    if each.change is None:
        return f"is {each.judgement}"
    way = "fell" if each.change < 0 else "rose"
    return f"{way} by {abs(each.change):.0%} ({each.judgement})".replace("%", " %")


def notable(comparison: Comparison) -> list[Difference]:
    """Expectations, then payments, then what changed most of that which is known to be good or bad."""
    named = {each.metric.split()[0] for each in comparison.expected}
    others = {each.metric: each for each in comparison.differences if each.metric not in named}
    asked = [others.pop(metric) for metric in FIRST_ASKED if metric in others]
    judged = [
        each
        for each in others.values()
        if each.judgement in ("better", "worse") and REPEATS.search(each.metric) is None
    ]
    judged.sort(key=lambda each: (-abs(each.change) if each.change is not None else 0.0, each.metric))
    return (comparison.expected + asked + judged)[:MAX_NOTABLE]


def _typical(runs: Sequence[RunResult]) -> RunResult:
    first = runs[0]
    if len(runs) == 1:
        return first
    values = {name: [run.metrics[name] for run in runs if name in run.metrics] for name in first.metrics}
    complaints = [complaint for run in runs for complaint in run.complaints]
    return replace(
        first, metrics={name: median(found) for name, found in values.items()}, complaints=complaints
    )


def _expected(ones: Sequence[RunResult], twos: Sequence[RunResult]) -> Iterator[Difference]:
    """What both sides were held against: with the same words, each as the run found it."""
    others = {check.text for check in twos[0].expectations}
    for text in (check.text for check in ones[0].expectations if check.text in others):
        wanted = parse(text)
        sides = (ones, twos) if wanted.window is None else (_part(ones, text), _part(twos, text))
        found = _difference(wanted.metric, *sides, _wished(wanted))
        yield replace(found, metric=text, held=(_held(ones, text), _held(twos, text)))


def _wished(wanted: Expectation) -> Direction:
    if wanted.comparison in AT_LEAST:
        return Direction.UP
    return Direction.DOWN if wanted.comparison in AT_MOST else direction(wanted.metric)


def _held(runs: Sequence[RunResult], text: str) -> bool:
    return all(check.holds for run in runs for check in run.expectations if check.text == text)


def _part(runs: Sequence[RunResult], text: str) -> list[RunResult]:
    """Of a part of each run no more is known than what was expected of it, and how busy the machine was."""
    parts = []
    for run in runs:
        shares = {name: value for name, value in run.metrics.items() if name.endswith("share.mean")}
        found = {
            parse(text).metric: c.value
            for c in run.expectations
            if c.text == text and isinstance(c.value, float)
        }
        parts.append(replace(run, metrics=shares | found, histograms={}))
    return parts


def _middle(metric: str, runs: Sequence[RunResult]) -> float | None:
    values = [run.metrics[metric] for run in runs if metric in run.metrics]
    return median(values) if values else None


def _difference(
    metric: str, ones: Sequence[RunResult], twos: Sequence[RunResult], way: Direction
) -> Difference:
    one, two = (_middle(metric, runs) for runs in (ones, twos))
    if one is None or two is None:
        return Difference(metric, one, two, None, "other")
    change = (two - one) / abs(one) if one else None
    if one == two:
        return Difference(metric, one, two, change, "same")
    before, after = interval(metric, ones), interval(metric, twos)
    if way is Direction.NEITHER or before is None or after is None:
        return Difference(metric, one, two, change, "other")
    if before[0] <= after[1] and after[0] <= before[1]:
        return Difference(metric, one, two, change, "same")
    better = (two > one) == (way is Direction.UP)
    return Difference(metric, one, two, change, "better" if better else "worse")


def _conditions(one: RunResult, two: RunResult) -> Iterator[Condition]:
    for what in ("name", "claim", "mode", "seed", "duration_s"):
        before, after = str(getattr(one, what)), str(getattr(two, what))
        if before != after:
            yield Condition({"name": "scenario", "duration_s": "duration, s"}.get(what, what), before, after)
    before_all, after_all = settings(one.scenario), settings(two.scenario)
    changed = [
        path for path in sorted({*before_all, *after_all}) if before_all.get(path) != after_all.get(path)
    ]
    for path in changed[:MAX_SETTINGS]:
        yield Condition(path, before_all.get(path, "-"), after_all.get(path, "-"))
    for kind, before_all, after_all in (
        ("version of", one.versions, two.versions),
        ("machine:", one.machine, two.machine),
    ):
        for key in sorted({*before_all, *after_all}):
            before, after = before_all.get(key, "unknown"), after_all.get(key, "unknown")
            if before != after:
                yield Condition(f"{kind} {key}", before, after)
    shares = others_share(one), others_share(two)
    if max(shares) > MAX_OTHERS_SHARE:
        yield Condition(
            "CPU used by other programs; timings are unreliable", *(f"{share:.0%}" for share in shares)
        )
