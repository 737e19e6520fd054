"""Finds the highest sustainable payment rate by doubling and bisection, and names the bottleneck."""

import math
from collections.abc import Callable, Iterator, Mapping
from typing import TypeGuard

from msgspec import Struct
from msgspec.structs import replace

from lnsim.peers.gauges import BUSY_SHARE, FULL_SHARE
from lnsim.report.result import RunResult
from lnsim.report.verdict import found
from lnsim.run.caveats import generator_lag
from lnsim.scenario import workloads as wl
from lnsim.scenario.check import frontends
from lnsim.scenario.model import Scenario
from node.config.model import ChannelConfig
from node.errors import Refused

MAX_TRIALS = 20
THROTTLED_SHARE = 0.5  # of the periods; the mean includes the idle end of a run
PRECISION = 0.03  # between the highest rate that held and the lowest that failed
MIN_PAYMENTS = 10  # fewer in a run say nothing
# A short run hides a growing backlog from its percentiles, but not from its throughput.
MIN_SETTLED_SHARE = 0.97
SIGMAS = 3  # of the number in flight at the end, by which a run may be short besides
NOTABLE_FAILURES = 0.01  # of the payments that started


class RateTrial(Struct, frozen=True):
    rate_per_s: float
    settled_per_s: float
    p50_s: float | None
    p99_s: float | None
    shortfall: str  # empty if the rate was sustained
    bottleneck: str
    warnings: list[str]


class CapacityResult(Struct, frozen=True):
    trials: list[RateTrial]  # in the order in which they ran
    sustained: RateTrial | None  # the highest
    exceeded: RateTrial | None  # the lowest that was not sustained
    stopped: str  # why the search ended before it had an answer


def rate_of(scenario: Scenario) -> float:
    """The total rate of the payment workloads. Raises Refused if there is none to vary."""
    for number, workload in enumerate(scenario.workloads):
        if isinstance(workload, wl.Payments) and (workload.stages or workload.count):
            raise Refused(f"workloads[{number}]: capacity varies rate_per_s; leave stages and count out")
    if rate_per_s := sum(each.rate_per_s or 0.0 for each in scenario.workloads if _has_rate(each)):
        return rate_per_s
    raise Refused("workloads: capacity needs a payments workload with rate_per_s, where it starts its search")


def at_rate(scenario: Scenario, rate_per_s: float) -> Scenario:
    """The scenario at this total rate. Its workloads keep their proportions."""
    factor = rate_per_s / rate_of(scenario)
    workloads = (
        replace(each, rate_per_s=(each.rate_per_s or 0.0) * factor) if _has_rate(each) else each
        for each in scenario.workloads
    )
    return replace(scenario, workloads=tuple(workloads))


def rate_settings(scenario: Scenario) -> list[str]:
    """Its rates, as --set takes them."""
    numbered = enumerate(scenario.workloads)
    return [
        f"workloads[{number}].rate_per_s={each.rate_per_s!r}" for number, each in numbered if _has_rate(each)
    ]


def search(
    scenario: Scenario,
    run: Callable[[Scenario], RunResult],
    tell: Callable[[RateTrial], None],
    max_per_s: float = math.inf,
) -> CapacityResult:
    """Raises Refused."""
    trials: list[RateTrial] = []
    low: RateTrial | None = None
    high: RateTrial | None = None
    rate_per_s = min(rate_of(scenario), max_per_s)
    unloaded_s = math.inf  # the lowest median latency so far
    while len(trials) < MAX_TRIALS:
        result = run(at_rate(scenario, rate_per_s))
        if result.complaints:
            return CapacityResult(trials, low, high, f"at {rate_per_s:g}/s: {result.complaints[0]}")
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
            return CapacityResult(trials, low, high, "")
    return CapacityResult(
        trials, low, high, f"no answer after {MAX_TRIALS} runs; start from a closer rate_per_s"
    )


def _has_rate(workload: wl.Workload) -> TypeGuard[wl.Payments]:
    return isinstance(workload, wl.Payments) and workload.rate_per_s is not None


def _trial(scenario: Scenario, rate_per_s: float, result: RunResult, unloaded_s: float) -> RateTrial:
    metrics, shortfall = result.metrics, _shortfall(result, rate_per_s * unloaded_s)
    return RateTrial(
        rate_per_s,
        metrics.get("payments.settled_per_s", 0.0),
        metrics.get("payments.p50_s"),
        metrics.get("payments.p99_s"),
        shortfall,
        bottleneck(scenario, metrics) if shortfall else "",
        result.warnings,
    )


def _shortfall(result: RunResult, in_flight: float) -> str:
    """Why the rate was not sustained, or empty.

    `in_flight`: the Poisson mean of payments without a backlog.
    """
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


def bottleneck(scenario: Scenario, metrics: Mapping[str, float]) -> str:
    """Which resource an overloaded run had used up. What is inferred instead of measured says "probably"."""
    return next(_measured(scenario, metrics), "") or _inferred(scenario, metrics)


def _measured(scenario: Scenario, metrics: Mapping[str, float]) -> Iterator[str]:
    for name in scenario.topology.nodes:
        if (cores := metrics.get(f"{name}.cpu_share.mean", 0.0)) >= BUSY_SHARE:
            yield f"probably the CPU of {name} ({cores:.2f} cores)"
    for name in (wl.BACKEND, *frontends(scenario)):
        if (used := metrics.get(f"{name}.quota_share.mean", 0.0)) >= BUSY_SHARE or metrics.get(
            f"{name}.throttled_share.mean", 0.0
        ) >= THROTTLED_SHARE:
            yield f"{name if name == wl.BACKEND else f'frontend {name}'} CPU quota ({used:.0%} used)"
        if (cores := metrics.get(f"{name}.cpu_share.mean", 0.0)) >= BUSY_SHARE:
            yield f"{name if name == wl.BACKEND else f'frontend {name}'} CPU ({cores:.2f} cores)"
    if (cores := metrics.get("generator.busiest_share.mean", 0.0)) >= BUSY_SHARE:
        yield f"the load generator ({cores:.2f} cores in one process); the node may do more"
    if metrics.get("machine.busy_share.mean", 0.0) >= FULL_SHARE:
        share = metrics.get("generator.machine_share.mean", 0.0)
        yield f"this machine's CPU, of which the load generator took {share:.0%}"
    if generator_lag(metrics):
        yield "the load generator, which started payments late; the node may do more"


def _inferred(scenario: Scenario, metrics: Mapping[str, float]) -> str:
    in_flight, slots = metrics.get("payments.in_flight.max", 0.0), _slots(scenario)
    if slots and in_flight >= slots:
        return f"probably HTLC slots ({in_flight:,.0f} payments in flight, {slots:,} slots)"
    if (failed := metrics.get("payments.failed", 0.0)) > NOTABLE_FAILURES * metrics.get(
        "payments.started", 0
    ):
        return f"probably liquidity, or the HTLC slots of one channel ({failed:,.0f} payments failed)"
    if metrics.get("payments.dropped"):
        return "max_in_flight, with no measured resource used up; raise it to look further"
    if "backend.commits_per_s.mean" in metrics:
        commits_per_s = metrics["backend.commits_per_s.mean"]
        return f"probably the disk or the network: no CPU was busy, at {commits_per_s:,.0f} commits/s"
    if scenario.topology.nodes:
        return "the nodes; no CPU that could be measured was busy"
    return "the target, whose resources are not measured"


def _slots(scenario: Scenario) -> int:
    """How many payments the payers' channels with the hub can carry at once; 0 where that is not known."""
    topology = scenario.topology
    payers = {name for each in scenario.workloads if isinstance(each, wl.Payments) for name in each.payers}
    if topology.channels or topology.nodes or wl.HUB in payers:
        return 0
    groups = (topology.peers[name] for name in payers)
    channels = sum(spec.count * spec.channels.each for spec in groups if spec.channels is not None)
    return channels * topology.cluster.channels.get("max_accepted_htlcs", ChannelConfig().max_accepted_htlcs)
