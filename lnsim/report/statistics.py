"""Statistics over repeated runs, with one run as one sample: confidence intervals, and tests for a change.

Run-to-run noise is multiplicative, so metrics that are positive in every run are analysed as logarithms.
"""

import math
import re
from collections.abc import Mapping, Sequence
from statistics import fmean, geometric_mean, stdev, variance

from msgspec import Struct
from msgspec.structs import replace

from lnsim.report.result import RunResult

CONFIDENCE = 0.95
MIN_RUNS = 2  # a side: one run has no variance
# Student's t-test is the more powerful; the rank test is not blinded by an outlier. They share the error rate.
T_WEIGHT, RANK_WEIGHT = 0.8, 0.2
# Pairs remove the noise that a seed causes, but cost degrees of freedom where it causes none. So both tests are made.
PAIRED_WEIGHT = 0.5
MIN_RANKED_RUNS = 12  # of both sides: with fewer, no order of the runs is rare enough
# Runs that agree exactly have still been rounded: to a histogram's bucket, or to a whole count.
MIN_TIME_DEVIATION, MIN_DEVIATION, MIN_COUNT_DEVIATION = 0.01, 0.001, 0.5
# Of the machine, taken by other programs: beyond it, times were seen to vary fivefold.
MAX_OTHERS_SHARE = 0.25

TIME = re.compile(r"(?<!_per)_m?s(\.|$)")
FRACTION = re.compile(r"(ratio|share)(\.|$)")
PROCESSES = re.compile(r"(?!frontend|workers)[^.]+\.cpu_share\.mean")

Interval = tuple[float, float]


class MeanEstimate(Struct, frozen=True):
    """The mean of a metric over runs, with its confidence interval if there are several."""

    mean: float
    interval: Interval | None


class ChangeTest(Struct, frozen=True):
    """A two-sided test of one metric. `interval` is of the relative change; None where that starts from 0."""

    p_value: float
    is_up: bool
    interval: Interval | None
    is_paired: bool = False


def estimate(metric: str, values: Sequence[float]) -> MeanEstimate:
    is_positive = min(values) > 0
    (mean,) = means(values)
    if len(values) < MIN_RUNS:
        return MeanEstimate(mean, None)
    deviation = stdev(map(math.log, values) if is_positive else values)
    margin = _t_quantile(len(values) - 1) * deviation / math.sqrt(len(values))
    low, high = (mean / _exp(margin), mean * _exp(margin)) if is_positive else (mean - margin, mean + margin)
    low = max(low, 0.0) if min(values) >= 0 else low
    high = min(high, 1.0) if metric.endswith("success_ratio") else high
    return MeanEstimate(mean, (low, high))


def means(*samples: Sequence[float]) -> list[float]:
    """Geometric means, or arithmetic ones if any value of any sample is not positive."""
    mean = geometric_mean if all(min(values) > 0 for values in samples) else fmean
    return [values[0] if len(set(values)) == 1 else mean(values) for values in samples]


def shift(
    metric: str, ones: Sequence[float], twos: Sequence[float], pairs: Sequence[tuple[float, float]] = ()
) -> ChangeTest | None:
    """None with too few runs. `pairs`: the values of those runs that have a seed in common."""
    unpaired = _unpaired(metric, ones, twos)
    if unpaired is None or len(pairs) < MIN_RUNS:
        return unpaired
    tests = ((_paired(metric, pairs), PAIRED_WEIGHT), (unpaired, 1 - PAIRED_WEIGHT))
    paired, unpaired = (replace(each, p_value=min(1.0, each.p_value / weight)) for each, weight in tests)
    is_decisive = unpaired.p_value < min(paired.p_value, 1 - CONFIDENCE)
    return unpaired if is_decisive else paired


def _paired(metric: str, pairs: Sequence[tuple[float, float]]) -> ChangeTest:
    """Student's t-test on the differences."""
    from scipy import stats  # noqa: PLC0415 - takes a second, which no other command should wait for

    values = [value for pair in pairs for value in pair]
    is_positive = min(values) > 0
    steps = [math.log(two / one) if is_positive else two - one for one, two in pairs]
    least = math.sqrt(2) * _least_deviation(metric, values)
    error, freedom = max(stdev(steps), least) / math.sqrt(len(steps)), len(steps) - 1
    moved, margin = fmean(steps), _t_quantile(freedom) * error
    interval = _relative(moved - margin, moved + margin, None if is_positive else [one for one, _ in pairs])
    return ChangeTest(2 * float(stats.t.sf(abs(moved) / error, freedom)), moved > 0, interval, is_paired=True)


def _relative(low: float, high: float, ones: Sequence[float] | None) -> Interval | None:
    """An interval of differences from `ones`, or without them of logarithms, as one of relative changes."""
    if ones is None:
        return _exp(low) - 1, _exp(high) - 1
    base = abs(fmean(ones))
    return (low / base, high / base) if base else None


def _unpaired(metric: str, ones: Sequence[float], twos: Sequence[float]) -> ChangeTest | None:
    """None with too few runs. The variance is pooled, since the null hypothesis is that the set-ups are identical."""
    from scipy import stats  # noqa: PLC0415 - takes a second, which no other command should wait for

    if min(len(ones), len(twos)) < MIN_RUNS:
        return None
    is_positive = min(*ones, *twos) > 0
    before, after = ([math.log(x) if is_positive else x for x in side] for side in (ones, twos))
    freedom = len(ones) + len(twos) - 2
    pooled = math.sqrt(sum((len(side) - 1) * variance(side) for side in (before, after)) / freedom)
    least = _least_deviation(metric, [*ones, *twos])
    error = max(pooled, least) * math.sqrt(1 / len(ones) + 1 / len(twos))
    moved, margin = fmean(after) - fmean(before), _t_quantile(freedom) * error
    p_value = 2 * float(stats.t.sf(abs(moved) / error, freedom)) / T_WEIGHT
    low, high = moved - margin, moved + margin
    if len(ones) + len(twos) >= MIN_RANKED_RUNS and pooled > least:
        ranked = float(stats.mannwhitneyu(before, after, method="exact").pvalue) / RANK_WEIGHT
        if ranked < min(p_value, 1 - CONFIDENCE):
            p_value, (low, high) = ranked, _rank_interval(before, after)
    return ChangeTest(min(p_value, 1.0), low + high > 0, _relative(low, high, None if is_positive else ones))


def holm(p_values: Mapping[str, float]) -> dict[str, float]:
    """Holm-Bonferroni adjusted p-values: the chance of any false alarm among all of them stays below the threshold."""
    adjusted, highest = {}, 0.0
    for rank, name in enumerate(sorted(p_values, key=p_values.__getitem__)):
        highest = max(highest, min(1.0, p_values[name] * (len(p_values) - rank)))
        adjusted[name] = highest
    return adjusted


def others_share(run: RunResult) -> float:
    """The share of the machine that other programs used; 0 if it is unknown, as in world mode."""
    busy = run.metrics.get("machine.busy_share.mean")
    if busy is None:
        return 0.0
    own = sum(value for name, value in run.metrics.items() if PROCESSES.fullmatch(name))
    cpus = int(run.machine.get("cpus", "1"))
    return max(0.0, busy - run.metrics.get("generator.machine_share.mean", 0.0) - own / cpus)


def _least_deviation(metric: str, values: Sequence[float]) -> float:
    """The lower bound on the standard deviation; of the logarithms, if all values are positive."""
    size = fmean(map(abs, values)) or 1.0
    return _min_deviation(metric, values, size) / (size if min(values) > 0 else 1.0)


def _min_deviation(metric: str, values: Sequence[float], size: float) -> float:
    if TIME.search(metric):
        return MIN_TIME_DEVIATION * size
    is_count = not FRACTION.search(metric) and all(value == int(value) for value in values)
    return max(MIN_DEVIATION * size, MIN_COUNT_DEVIATION if is_count else 0.0)


def _rank_interval(before: Sequence[float], after: Sequence[float]) -> Interval:
    """The Hodges-Lehmann interval, which belongs to the Mann-Whitney test."""
    steps = sorted(two - one for one in before for two in after)
    deviation = math.sqrt(len(steps) * (len(before) + len(after) + 1) / 12)
    outside = max(1, int(len(steps) / 2 - _t_quantile(math.inf) * deviation))
    return steps[outside - 1], steps[-outside]


def _t_quantile(freedom: float) -> float:
    from scipy import stats  # noqa: PLC0415 - takes a second, which no other command should wait for

    return float(stats.t.ppf((1 + CONFIDENCE) / 2, freedom))


def _exp(power: float) -> float:
    return math.exp(min(power, 700.0))  # beyond it a float overflows
