"""Runs a scenario at one rate after another: double until it fails, then bisect."""

import math
from collections.abc import Callable
from typing import TypeGuard

from msgspec import Struct
from msgspec.structs import replace

from lnsim.commands.capacity.bottleneck import bottleneck
from lnsim.report.result import RunResult
from lnsim.report.verdict import found
from lnsim.scenario import workloads as wl
from lnsim.scenario.model import Scenario
from node.errors import Refused

MAX_TRIALS = 20
PRECISION = 0.03  # between the highest rate that held and the lowest that failed
MIN_PAYMENTS = 10  # fewer in a run say nothing
# A short run hides a growing backlog from its percentiles, but not from its throughput.
MIN_SETTLED_SHARE = 0.97
SIGMAS = 3  # of the number in flight at the end, by which a run may be short besides


class Trial(Struct, frozen=True):
    rate_per_s: float
    settled_per_s: float
    p50_s: float | None
    p99_s: float | None
    shortfall: str  # empty if the rate was sustained
    bottleneck: str
    warnings: list[str]


class Capacity(Struct, frozen=True):
    trials: list[Trial]  # in the order in which they ran
    sustained: Trial | None  # the highest
    exceeded: Trial | None  # the lowest that was not sustained
    stopped: str  # why the search ended before it had an answer


def rate_of(scenario: Scenario) -> float:
    """Of all its payment workloads together. Raises Refused where there is none to vary."""
    for number, workload in enumerate(scenario.workloads):
        if isinstance(workload, wl.Payments) and (workload.stages or workload.count):
            raise Refused(f"workloads[{number}]: capacity varies rate_per_s; leave stages and count out")
    if rate_per_s := sum(each.rate_per_s or 0.0 for each in scenario.workloads if _has_rate(each)):
        return rate_per_s
    raise Refused("workloads: capacity needs a payments workload with rate_per_s, where it starts its search")


def at_rate(scenario: Scenario, rate_per_s: float) -> Scenario:
    """Its workloads keep their proportions."""
    factor = rate_per_s / rate_of(scenario)
    workloads = (
        replace(each, rate_per_s=(each.rate_per_s or 0.0) * factor) if _has_rate(each) else each
        for each in scenario.workloads
    )
    return replace(scenario, workloads=tuple(workloads))


def search(
    scenario: Scenario,
    run: Callable[[Scenario], RunResult],
    tell: Callable[[Trial], None],
    max_per_s: float = math.inf,
) -> Capacity:
    """Raises Refused."""
    trials: list[Trial] = []
    low: Trial | None = None
    high: Trial | None = None
    rate_per_s = min(rate_of(scenario), max_per_s)
    unloaded_s = math.inf  # the lowest median latency so far
    while len(trials) < MAX_TRIALS:
        result = run(at_rate(scenario, rate_per_s))
        if result.complaints:
            return Capacity(trials, low, high, f"at {rate_per_s:g}/s: {result.complaints[0]}")
        unloaded_s = min(unloaded_s, result.metrics.get("payments.p50_s", math.inf))
        trials.append(trial := _trial(scenario, rate_per_s, result, unloaded_s))
        tell(trial)
        low, high = (low, trial) if trial.shortfall else (trial, high)
        if low is None:
            rate_per_s /= 2
            is_done = rate_per_s * (scenario.duration_s - scenario.warmup_s) < MIN_PAYMENTS
        elif high is None:
            is_done, rate_per_s = rate_per_s >= max_per_s, min(2 * rate_per_s, max_per_s)
        else:
            is_done = high.rate_per_s <= low.rate_per_s * (1 + PRECISION)
            rate_per_s = float(f"{math.sqrt(low.rate_per_s * high.rate_per_s):.3g}")
        if is_done:
            return Capacity(trials, low, high, "")
    return Capacity(trials, low, high, f"no answer after {MAX_TRIALS} runs; start from a closer rate_per_s")


def _has_rate(workload: wl.Workload) -> TypeGuard[wl.Payments]:
    return isinstance(workload, wl.Payments) and workload.rate_per_s is not None


def _trial(scenario: Scenario, rate_per_s: float, result: RunResult, unloaded_s: float) -> Trial:
    metrics, shortfall = result.metrics, _shortfall(result, rate_per_s * unloaded_s)
    return Trial(
        rate_per_s,
        metrics.get("payments.settled_per_s", 0.0),
        metrics.get("payments.p50_s"),
        metrics.get("payments.p99_s"),
        shortfall,
        bottleneck(scenario, metrics) if shortfall else "",
        result.warnings,
    )


def _shortfall(result: RunResult, in_flight: float) -> str:
    """`in_flight`: how many there would be on average without a backlog; it is Poisson distributed."""
    offered, dropped, settled = (
        result.metrics.get(f"payments.{name}", 0.0) for name in ("offered", "dropped", "settled_in_window")
    )
    if dropped:  # even where the scenario expects it
        return f"{dropped:,.0f} of {offered:,.0f} payments were dropped"
    for check in (*result.expectations, *result.invariants):
        if not check.holds:
            return f"{check.text} failed: {found(check)}"
    if (
        not settled
        or math.isinf(in_flight)
        or settled < MIN_SETTLED_SHARE * offered - SIGMAS * math.sqrt(1 + in_flight)
    ):
        return f"only {settled:,.0f} of {offered:,.0f} payments settled within the run"
    return ""
