"""Which resource an overloaded run had used up. What is inferred instead of measured says "probably"."""

from collections.abc import Iterator, Mapping

from lnsim.peers.generator import BUSY_SHARE, FULL_SHARE
from lnsim.run.caveats import generator_lag
from lnsim.scenario import workloads as wl
from lnsim.scenario.check import frontends
from lnsim.scenario.model import Scenario
from node.runtime.config.model import ChannelConfig

NOTABLE_FAILURES = 0.01  # of the payments that started


def bottleneck(scenario: Scenario, metrics: Mapping[str, float]) -> str:
    return next(_measured(scenario, metrics), "") or _inferred(scenario, metrics)


def _measured(scenario: Scenario, metrics: Mapping[str, float]) -> Iterator[str]:
    for name in (wl.BACKEND, *frontends(scenario)):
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
    return "the target, whose resources are not measured"


def _slots(scenario: Scenario) -> int:
    """How many payments the payers' channels with the hub can carry at once; 0 where that is not known."""
    topology = scenario.topology
    payers = {name for each in scenario.workloads if isinstance(each, wl.Payments) for name in each.payers}
    if topology.channels or wl.HUB in payers:
        return 0
    groups = (topology.peers[name] for name in payers)
    channels = sum(spec.count * spec.channels.each for spec in groups if spec.channels is not None)
    return channels * topology.cluster.channels.get("max_accepted_htlcs", ChannelConfig().max_accepted_htlcs)
