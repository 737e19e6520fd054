"""Benchmark: the CPU and memory that tens of thousands of idle peers cost each process of a cluster."""

from statistics import fmean

from lnsim.commands.bench.plan import BenchmarkPlan, Figures
from lnsim.commands.run.execute import RunModeOptions, execute
from lnsim.commands.run.show import QuietDisplay
from lnsim.metrics.recorder import TimeSeries
from lnsim.scenario.model import ClusterSpec, PeersSpec, Scenario, Topology
from node.errors import Refused
from node.runtime.files import raise_file_limit

FRONTENDS = 4
SPARE_FILES = 1_000  # the kernel does not deal out connections evenly
CONNECTED_PER_S = 400
COMING = 4  # times as long as they should take to connect; what is left of it is measured as well
WINDOWS = 4


def run(plan: BenchmarkPlan) -> Figures:
    """Peers without channels at four frontends, each with a ping now and then, once all are there.

    `late` counts pings that were not answered in time.
    """
    files, needed = raise_file_limit(), plan.crowd // FRONTENDS + SPARE_FILES
    if files < needed:
        raise Refused(
            f"crowd: a process may open {files} files here, and a frontend needs {needed}: `ulimit -n {needed}` first, "
            "or more for your user in /etc/security/limits.conf"
        )
    duration_s = COMING * plan.crowd / CONNECTED_PER_S + max(5.0, WINDOWS * plan.seconds)
    cluster = ClusterSpec(
        frontends=FRONTENDS,
        backend={"handshakes_per_s": 5_000},
        channels={"max_peers_without_channels": plan.crowd + SPARE_FILES},
    )
    idle = PeersSpec(count=plan.crowd, ping_interval_s=duration_s, connect_per_s=CONNECTED_PER_S)
    scenario = Scenario(duration_s=duration_s, topology=Topology(cluster=cluster, peers={"idle": idle}))
    result = execute(scenario, 1, RunModeOptions(), "lnsim bench crowd", QuietDisplay())
    if result.complaints:
        raise Refused(f"crowd: {result.complaints[0]}")
    ready = result.series["swarm.idle.ready"]
    since_s = next(
        (at for at, count in zip(ready.times, ready.values, strict=True) if count >= plan.crowd), None
    )
    if since_s is None:
        raise Refused(
            f"crowd: {max(ready.values):,.0f} of {plan.crowd:,} peers came within {duration_s:.0f} s"
        )
    names = ("backend", *(f"f{number}" for number in range(1, FRONTENDS + 1)))
    found: Figures = {
        name: {
            "rss_mb": result.metrics[f"{name}.rss_mb.max"],
            "cpu_ms_per_s": _mean_after(since_s, result.series[f"{name}.cpu_share"]) * 1_000,
        }
        for name in names
    }
    return {**found, "late": result.metrics["ping.late"]}


def _mean_after(since_s: float, series: TimeSeries) -> float:
    return fmean(value for at, value in zip(series.times, series.values, strict=True) if at > since_s)
