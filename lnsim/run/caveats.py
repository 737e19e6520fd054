"""Warnings for a run whose figures describe a lighter or different load than its scenario asks for."""

from collections.abc import Iterator, Mapping

from lnsim.metrics.recorder import TimeSeries, failures
from lnsim.report.quantity import seconds
from lnsim.scenario import workloads as wl
from lnsim.scenario.check import frontends
from lnsim.scenario.clusters import cpu_limits
from lnsim.scenario.expectation import parse
from lnsim.scenario.metrics import INTERRUPTED, UNEXPECTED_DROPS
from lnsim.scenario.model import Scenario
from lnsim.scenario.scopes import ALL, name_of, scopes
from node.inputs.text import printable

MAX_P99_LAG_S = 0.1
MAX_LAG_S = 1.0
MAX_STARVED_SHARE = 0.1
NOTABLE_THROTTLED_SHARE = 0.9
UNSENT = {
    UNEXPECTED_DROPS: (
        "payments were never started; lower the rate, raise max_in_flight, or expect payments.dropped_ratio < 10%"
    ),
    "storm.held": "gossip updates were not sent, because no peer of the storm could write (storm.held)",
    "rude.skipped": "misbehaving connections were not opened, because max_open were open (rude.skipped)",
    "swarm.churn_skipped": "reconnections of a churn were skipped, because no peer was connected",
    "payments.short_of_count": "payments of a `count` were never offered, because their workload ended first",
    "payments.pending": "payments were still pending when the run ended; see payments.pending_age.max_s",
}


def caveats(
    scenario: Scenario, metrics: Mapping[str, float], series: Mapping[str, TimeSeries]
) -> Iterator[str]:
    if lag := generator_lag(metrics):
        yield lag
    expected = {parse(line).metric for line in scenario.expect}
    for name, what in UNSENT.items():
        if metrics.get(name) and name not in expected:
            yield f"{metrics[name]:,.0f} {what}"
    for workload in scenario.workloads:
        if isinstance(workload, wl.Script):
            yield from _interrupted(name_of(workload), metrics)
    yield from _nothing_settled(scenario, metrics)
    yield from _spread(scenario, series)
    yield from _quotas(scenario, metrics)


def _quotas(scenario: Scenario, metrics: Mapping[str, float]) -> Iterator[str]:
    """Warn of processes that were held back, by their CPU limit or by the machine."""
    cluster = scenario.topology.cluster
    if not cluster.frontends and (cluster.hosts.frontend_cores or cluster.hosts.link_delay_s):
        yield "a standalone node has no frontends and no links, so frontend_cores and link_delay_s had no effect"
    for name, cores in cpu_limits(cluster).items():
        if (starved := metrics.get(f"{name}.starved_share.mean", 0.0)) > MAX_STARVED_SHARE:
            yield (
                f"{name} lost up to {starved:.0%} of its {cores:g} cores waiting for this busy machine, so the figures "
                "are not those of such a host; lower the limits, or stop other work"
            )
        if (throttled := metrics.get(f"{name}.throttled_share.mean", 0.0)) > NOTABLE_THROTTLED_SHARE:
            yield f"{name} was at its limit of {cores:g} cores: it was throttled in {throttled:.0%} of the periods"


def _nothing_settled(scenario: Scenario, metrics: Mapping[str, float]) -> Iterator[str]:
    """Warn if no payment of the run, or of a workload or stage, settled: the invariants hold then, too."""
    for scope in sorted(scopes(scenario), key=lambda each: each != ALL):
        started = metrics.get(f"{scope}payments.attempted", 0)
        if started and not metrics.get(f"{scope}payments.settled"):
            reason = next(iter(failures(metrics)), "") if scope == ALL else ""
            whose = f" of {scope.rstrip('.')}" if scope else ""
            why = f"; most often: {printable(reason)}" if reason else ""
            yield f"none of the {started:,.0f} payments{whose} settled{why}"
            if scope == ALL:
                return
    pays = any(isinstance(each, wl.Payments) for each in scenario.workloads)
    if pays and metrics.get("payments.offered") == 0:
        yield "no payment was offered in the measured time; raise duration_s or the rate"


def generator_lag(metrics: Mapping[str, float]) -> str:
    """A warning if the load generator started payments late, or else an empty string."""
    p99_s, max_s = (metrics.get(f"generator.lag.{figure}", 0.0) for figure in ("p99_s", "max_s"))
    if p99_s < MAX_P99_LAG_S and max_s < MAX_LAG_S:
        return ""
    return (
        f"the load generator limits this run: it started payments up to {seconds(max_s)} late "
        f"(p99 {seconds(p99_s)}), and their latency includes that"
    )


def _interrupted(name: str, metrics: Mapping[str, float]) -> Iterator[str]:
    """Warn if the end interrupted a slow iteration of a script, which is then missing from its percentiles."""
    cut_off = f"{name}.{INTERRUPTED}.max_s"
    measured = [
        value
        for metric, value in metrics.items()
        if metric.startswith(f"{name}.") and metric.endswith(".max_s")
        if metric != cut_off and not metric.startswith(f"{name}.payments.")
    ]
    if measured and metrics.get(cut_off, 0.0) > max(measured):
        yield (
            f"{name}: the end of the workload interrupted a user after {seconds(metrics[cut_off])}, "
            "which is longer than any duration that the script measured"
        )


def _spread(scenario: Scenario, series: Mapping[str, TimeSeries]) -> Iterator[str]:
    """Warn of sessions spread unevenly: light peers, Tor and other implementations get a frontend by chance."""
    sampled = ((name, series.get(f"{name}.sessions")) for name in frontends(scenario))
    sessions = {name: found.values[0] for name, found in sampled if found is not None}
    least, most = min(sessions.values(), default=0), max(sessions.values(), default=0)
    if most > 2 * least + 1:
        counts = ", ".join(f"{name} had {count:.0f}" for name, count in sessions.items())
        yield f"peers were spread unevenly over the frontends at the start: {counts}"
