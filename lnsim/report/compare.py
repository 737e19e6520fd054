"""Two sets of runs: which metrics changed significantly, and whether that is a regression."""

import re
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from operator import methodcaller
from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

from lnsim.report.quantity import BetterDirection, direction, number
from lnsim.report.result import RunResult
from lnsim.report.statistics import (
    MAX_OTHERS_SHARE,
    MIN_RUNS,
    ChangeTest,
    Interval,
    holm,
    means,
    others_share,
    shift,
)
from lnsim.scenario.expectation import AT_LEAST, AT_MOST, Expectation, parse
from lnsim.scenario.load import settings
from lnsim.scenario.metrics import nearest
from node.errors import Refused

MAX_NOTABLE = 24  # of figures that are told first
# The default key metrics, shown after those of the scenario's expectations.
FIRST_ASKED = (
    "payments.success_ratio",
    "payments.settled_per_s",
    "payments.p50_s",
    "payments.p99_s",
    "reconnect.p99_s",
    "forwards.hub.fees_msat",
)
# The chance of any false alarm in a comparison is at most their sum. The few key metrics get most of it.
KEY_ALPHA, OTHER_ALPHA = 0.025, 0.005
RESOLUTION = 0.2  # a metric is called unchanged only if its interval rules out a change of this size
ADVISED_RUNS = 5
MAX_IN_HEADLINE = 2
MAX_SETTINGS = 12  # that differ: with more of them it is another scenario
# Metrics that others already cover: one frontend by the total, a series of percentiles by the percentiles,
# and payment counts by their rate and success ratio.
REPEATS = re.compile(
    r"^f\d+\.|\.(min|last|count)$|\.(p90|p95|p99\.9|mean)_s$|\.p[\d.]+_s\.|_(s|share|ms)\.max$|payments\.(attempted|settled|failed|unknown)$"
)

SIGNIFICANT = ("better", "worse", "changed")
Judgement = Literal["better", "worse", "changed", "same", "unsure", "other"]


class MetricDifference(Struct, frozen=True):
    """One metric, or one expectation with whether it held in every run. `change` and its `interval` are relative.

    `changed`: a key metric that is neither good nor bad. `unsure`: too few runs to tell. `other`: any other such
    metric, or one that is missing on one side.
    """

    metric: str
    one: float | None
    two: float | None
    change: float | None
    judgement: Judgement
    held: tuple[bool, bool] | None = None
    interval: Interval | None = None
    p_value: float | None = None  # adjusted for the number of metrics tested

    @property
    def is_lost(self) -> bool:
        return self.held == (True, False)


class SetupDifference(Struct, frozen=True):
    """A setting or condition that differed between the runs, and so may explain different metrics."""

    what: str
    one: str
    two: str


class RunComparison(Struct, frozen=True):
    """`one` and `two` are the first run of each side, with the complaints of all."""

    one: RunResult
    two: RunResult
    conditions: list[SetupDifference]
    expected: list[MetricDifference]
    differences: list[MetricDifference]
    runs: tuple[int, int] = (1, 1)
    broken: list[str] = []  # checks that every first run passed, and every second run failed
    pairs: int = 0  # seeds that both sides have
    asked: tuple[str, ...] = ()  # metrics that are the key ones in place of FIRST_ASKED

    @property
    def key_metrics(self) -> tuple[str, ...]:
        return self.asked or FIRST_ASKED


class _MetricSamples(Struct, frozen=True):
    """The values of one metric, run by run."""

    metric: str
    ones: list[float]
    twos: list[float]
    way: BetterDirection
    pairs: list[tuple[float, float]]


def compare(ones: Sequence[RunResult], twos: Sequence[RunResult], asked: Sequence[str] = ()) -> RunComparison:
    """Each side is one or more runs of one set-up. Raises Refused for an `asked` metric that no run has."""
    check_metrics([*ones, *twos], asked)
    pairs = _same_seed(ones, twos)

    def sampled(
        metric: str, value: Callable[[RunResult], float | None], way: BetterDirection
    ) -> _MetricSamples:
        first, second = ([x for x in map(value, side) if x is not None] for side in (ones, twos))
        both = [
            (x, y) for one, two in pairs if (x := value(one)) is not None and (y := value(two)) is not None
        ]
        return _MetricSamples(metric, first, second, way, both)

    others = {check.text for check in twos[0].expectations}
    wanted = {check.text: parse(check.text) for check in ones[0].expectations if check.text in others}
    names = sorted({*asked, *(name for run in (*ones, *twos) for name in run.metrics)})
    samples = {name: sampled(name, methodcaller("figure", name), direction(name)) for name in names}
    tested_as = {}  # an expectation on the whole run is tested once, as its metric
    for text, each in wanted.items():
        if each.window is None and each.metric in samples:
            tested_as[text] = each.metric
            samples[each.metric] = replace(samples[each.metric], way=_better_direction(each))
        else:
            tested_as[text] = text
            samples[text] = sampled(each.metric, partial(_found, text), _better_direction(each))
    found = _differences(samples, {*(asked or FIRST_ASKED), *tested_as.values()})
    expected = [
        replace(found[name], metric=text, held=(_held(ones, text), _held(twos, text)))
        for text, name in tested_as.items()
    ]
    one, two = _typical(ones), _typical(twos)
    conditions = [*_conditions(one, two), *_mixed(ones, twos)]
    runs = len(ones), len(twos)
    differences, broken = [found[name] for name in names], _broken(ones, twos)
    key = tuple(dict.fromkeys(asked))
    return RunComparison(one, two, conditions, expected, differences, runs, broken, len(pairs), key)


def check_metrics(runs: Sequence[RunResult], asked: Sequence[str]) -> None:
    """Raises Refused for a --metric that no run has."""
    for name in asked:
        if all(run.figure(name) is None for run in runs):
            similar = nearest(name, {known for run in runs for known in run.metrics}) or "none"
            raise Refused(f"--metric {name}: no run has it; similar: {similar}")


def _same_seed(ones: Sequence[RunResult], twos: Sequence[RunResult]) -> list[tuple[RunResult, RunResult]]:
    """Pair the runs by seed. A seed that a side repeats makes no pair."""
    first, second = (
        {run.seed: run for run in side if sum(other.seed == run.seed for other in side) == 1}
        for side in (ones, twos)
    )
    return [(run, second[seed]) for seed, run in first.items() if seed in second]


def regressions(comparison: RunComparison, tolerance: float = 0.0) -> list[str]:
    """What fails a CI job. `tolerance` is the relative worsening that is accepted, however significant."""
    worse = [
        each.metric.split()[0]
        for each in (*comparison.expected, *comparison.differences)
        if each.judgement == "worse" and (each.change is None or abs(each.change) > tolerance)
    ]
    return list(dict.fromkeys([*comparison.broken, *worse]))


def headline(comparison: RunComparison) -> str:
    """The verdict in one sentence: what broke, what was asked for by name, and only then a count of others."""
    if comparison.two.complaints and not comparison.one.complaints:
        return f"The second run failed: {comparison.two.complaints[0]}."
    if lost := [each for each in comparison.expected if each.is_lost]:
        judgements = {each.judgement for each in lost}
        hair = ", though within run-to-run noise" if judgements == {"same"} else ""
        hair = "; too few runs to tell whether by chance" if judgements == {"unsure"} else hair
        return f"{' and '.join(each.metric for each in lost[:MAX_IN_HEADLINE])} no longer holds{hair}."
    if comparison.broken:
        return f"The second run failed: {comparison.broken[0]}."
    told = [each for each in notable(comparison) if each.judgement in SIGNIFICANT]
    first = [each for each in told if each.held is not None or each.metric in comparison.key_metrics]
    first = sorted(first, key=lambda each: each.metric.split()[0] not in comparison.asked)[:MAX_IN_HEADLINE]
    others = [each.judgement for each in told if each not in first]
    counts = [f"{others.count(which)} {which}" for which in SIGNIFICANT if which in others]
    if not told:
        return _no_change(comparison)
    if not first:
        return f"Outside the key metrics, {' and '.join(counts)}."
    words = " and ".join(f"{each.metric.split()[0]} {_moved(each)}" for each in first)
    return f"{words}; of the others, {' and '.join(counts)}." if counts else f"{words}."


def _no_change(comparison: RunComparison) -> str:
    if min(comparison.runs) < MIN_RUNS:
        first, second = comparison.runs
        return f"There are too few runs to tell ({first} and {second}): make {ADVISED_RUNS} a side."
    unsure = [each.metric.split()[0] for each in notable(comparison) if each.judgement == "unsure"]
    if unsure:
        return f"There are too few runs to tell whether {', '.join(dict.fromkeys(unsure))} changed."
    return "No significant change."


def _moved(each: MetricDifference) -> str:
    if each.change is None:
        return "changed" if each.judgement == "changed" else f"is {each.judgement}"
    if each.change >= 2:
        return f"rose to {number(each.change + 1)} times as much ({each.judgement})"
    way = "fell" if each.change < 0 else "rose"
    return f"{way} by {abs(each.change):.0%} ({each.judgement})".replace("%", " %")


def notable(comparison: RunComparison) -> list[MetricDifference]:
    """The expectations, the key metrics, and then the largest changes for better or worse."""
    named = {each.metric.split()[0] for each in comparison.expected}
    others = {each.metric: each for each in comparison.differences if each.metric not in named}
    asked = [others.pop(metric) for metric in comparison.key_metrics if metric in others]
    changed = [each for each in others.values() if each.judgement in ("better", "worse")]
    judged = [each for each in changed if REPEATS.search(each.metric) is None]
    for which in ("better", "worse"):  # a repeat is shown if nothing else tells of the change
        if all(each.judgement != which for each in (*comparison.expected, *asked, *judged)):
            judged += [each for each in changed if each.judgement == which]
    judged.sort(key=lambda each: (-abs(each.change) if each.change is not None else 0.0, each.metric))
    first = comparison.expected + asked
    return (first + judged)[: max(MAX_NOTABLE, len(first) if comparison.asked else 0)]


def _typical(runs: Sequence[RunResult]) -> RunResult:
    return replace(runs[0], complaints=[violation for run in runs for violation in run.complaints])


def _broken(ones: Sequence[RunResult], twos: Sequence[RunResult]) -> list[str]:
    checks = [check.text for check in (*ones[0].expectations, *ones[0].invariants)]
    broken = [text for text in checks if _held(ones, text) and not any(_held([run], text) for run in twos)]
    if all(run.complaints for run in twos) and not any(run.complaints for run in ones):
        broken.append(twos[0].complaints[0])
    return broken


def _better_direction(wanted: Expectation) -> BetterDirection:
    if wanted.comparison in AT_LEAST:
        return BetterDirection.UP
    return BetterDirection.DOWN if wanted.comparison in AT_MOST else direction(wanted.metric)


def _held(runs: Sequence[RunResult], text: str) -> bool:
    return all(
        check.holds for run in runs for check in (*run.expectations, *run.invariants) if check.text == text
    )


def _found(text: str, run: RunResult) -> float | None:
    value = next((check.value for check in run.expectations if check.text == text), None)
    return None if isinstance(value, str) else value


def _differences(samples: dict[str, _MetricSamples], key: set[str]) -> dict[str, MetricDifference]:
    """Key metrics and the others are two families of tests. A metric that never varies is in neither."""
    varying = {name: each for name, each in samples.items() if len({*each.ones, *each.twos}) > 1}
    shifts = {
        name: found
        for name, each in varying.items()
        if (found := shift(each.metric, each.ones, each.twos, each.pairs))
    }
    tested = {
        name: each.p_value
        for name, each in shifts.items()
        if name in key or samples[name].way is not BetterDirection.NEITHER
    }
    adjusted = holm({name: p_value for name, p_value in tested.items() if name in key})
    adjusted |= holm({name: p_value for name, p_value in tested.items() if name not in key})
    return {
        name: _difference(each, shifts.get(name), adjusted.get(name), is_key=name in key)
        for name, each in samples.items()
    }


def _difference(
    samples: _MetricSamples, found: ChangeTest | None, p_value: float | None, *, is_key: bool
) -> MetricDifference:
    if not samples.ones or not samples.twos:
        sides = [means(side)[0] if side else None for side in (samples.ones, samples.twos)]
        return MetricDifference(samples.metric, sides[0], sides[1], None, "other")
    is_paired = found is not None and found.is_paired
    one, two = means(*zip(*samples.pairs, strict=True)) if is_paired else means(samples.ones, samples.twos)
    change = (two - one) / abs(one) if one else None
    interval = None if found is None else found.interval
    judgement: Judgement
    if samples.way is BetterDirection.NEITHER and not is_key:
        judgement = "other"
    elif found is None:
        judgement = "unsure" if min(len(samples.ones), len(samples.twos)) < MIN_RUNS else "same"
    elif p_value is not None and p_value <= (KEY_ALPHA if is_key else OTHER_ALPHA):
        judgement = "better" if found.is_up == (samples.way is BetterDirection.UP) else "worse"
        judgement = "changed" if samples.way is BetterDirection.NEITHER else judgement
    else:
        judgement = "same" if interval is not None and max(map(abs, interval)) < RESOLUTION else "unsure"
    return MetricDifference(samples.metric, one, two, change, judgement, interval=interval, p_value=p_value)


def _mixed(ones: Sequence[RunResult], twos: Sequence[RunResult]) -> Iterator[SetupDifference]:
    """Runs that are not independent repeats of one set-up make the test unreliable."""
    set_ups = [len({(run.mode, run.scenario) for run in side}) for side in (ones, twos)]
    if max(set_ups) > 1:
        yield SetupDifference("set-ups mixed on one side; the test is unreliable", *map(str, set_ups))
    seeds = [[run.seed for run in side if run.mode == "world"] for side in (ones, twos)]
    repeats = [len(side) - len(set(side)) for side in seeds]
    if any(repeats):
        yield SetupDifference("world runs that repeat a seed; the test is unreliable", *map(str, repeats))


def _conditions(one: RunResult, two: RunResult) -> Iterator[SetupDifference]:
    for what in ("name", "claim", "mode", "seed", "duration_s"):
        before, after = str(getattr(one, what)), str(getattr(two, what))
        if before != after:
            yield SetupDifference(
                {"name": "scenario", "duration_s": "duration, s"}.get(what, what), before, after
            )
    before_all, after_all = settings(one.scenario), settings(two.scenario)
    changed = [
        path for path in sorted({*before_all, *after_all}) if before_all.get(path) != after_all.get(path)
    ]
    for path in changed[:MAX_SETTINGS]:
        yield SetupDifference(path, before_all.get(path, "default"), after_all.get(path, "default"))
    for kind, before_all, after_all in (
        ("version of", one.versions, two.versions),
        ("machine:", one.machine, two.machine),
    ):
        for key in sorted({*before_all, *after_all}):
            before, after = before_all.get(key, "unknown"), after_all.get(key, "unknown")
            if before != after:
                yield SetupDifference(f"{kind} {key}", before, after)
    shares = others_share(one), others_share(two)
    if max(shares) > MAX_OTHERS_SHARE:
        yield SetupDifference(
            "CPU used by other programs; timings are unreliable", *(f"{share:.0%}" for share in shares)
        )
