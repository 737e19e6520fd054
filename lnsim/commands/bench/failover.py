"""Benchmark: the time until peers are back and payments settle, after a frontend or the leading backend is lost."""

import asyncio
from collections import Counter
from contextlib import suppress

from lnsim.commands.bench import failover_eclair
from lnsim.commands.bench.busy import lacks_postgres
from lnsim.commands.bench.failover_rounds import FailoverRunner, scenario_of
from lnsim.commands.bench.forwards import SEED, cluster_of, perform
from lnsim.commands.bench.hosts import eclair
from lnsim.commands.bench.plan import BenchmarkPlan, Figures
from lnsim.commands.run.show import QuietDisplay
from lnsim.metrics.recorder import MetricsRecorder
from lnsim.process.api_client import calls
from lnsim.run.context import RunContext
from lnsim.scenario.model import ClusterSpec, GraphSpec
from lnsim.scenario.stage import Stage
from lnsim.scenario.workloads import BACKEND, HUB
from lnsim.stages.cluster.stage import ClusterStage
from node.backend.store.lease_deadline import renewal_interval_s
from node.errors import Refused
from node.link.heartbeats import BEAT_INTERVAL_S

ROUND_LIMIT_S = 60.0  # beyond the lease
ANSWER_S = 0.5  # a frozen leader gives none


def run(plan: BenchmarkPlan) -> Figures:
    """Rounds of SIGKILL and SIGSTOP on a cluster with two frontends, and a leader and a standby on PostgreSQL. Raises Refused.

    A killed process is started again after 1.5 s, as a service manager would do, and the next round waits for it.
    """
    if lacks := lacks_postgres():
        raise Refused(f"failover: needs {lacks}")
    scenario = scenario_of(
        ClusterSpec(standby=True, backend={"lease_s": plan.lease_s}), GraphSpec(channels=plan.channels)
    )

    async def stage_of(recorder: MetricsRecorder) -> Stage:
        return ClusterStage(scenario, SEED, recorder, QuietDisplay().say, directory=plan.scratch("failover"))

    async def measure(context: RunContext) -> Figures:
        cluster = LnnodeFailoverCluster(context, plan.lease_s)
        runner = FailoverRunner(context, cluster)
        killed = await runner.play(plan.failover_rounds)
        return {
            "lease_s": plan.lease_s,
            **killed,
            "frozen": await runner.play_with(cluster.freeze, plan.failover_rounds),
        }

    figures = asyncio.run(perform(stage_of, measure))  # uvloop cannot start the server as another user
    if rival := plan.rivals.get(eclair.NAME):
        figures[eclair.NAME] = asyncio.run(failover_eclair.run(rival, plan.failover_rounds))
    return figures


class LnnodeFailoverCluster:
    """Implements `FailoverCluster`."""

    def __init__(self, context: RunContext, lease_s: float) -> None:
        self.limit_s = lease_s + ROUND_LIMIT_S
        self.heartbeat_s = max(renewal_interval_s(lease_s), BEAT_INTERVAL_S)
        self._context = context
        self._lease_s = lease_s

    async def has_all_processes(self) -> bool:
        context = self._context
        if not all(process.is_up for process in cluster_of(context).supervisor.children.values()):
            return False
        backends = await calls(context.node(HUB)).backends()
        if not any(each["state"] == "standby" and not each["objection"] for each in backends):
            return False
        return len((await calls(context.node(HUB)).getinfo())["frontends"]) == len(context.stage.frontends)

    async def has_usable_channels(self) -> bool:
        if not self._context.stage.is_up(BACKEND):
            return False
        with suppress(TimeoutError):
            async with asyncio.timeout(ANSWER_S):
                return all(channel["usable"] for channel in await calls(self._context.node(HUB)).channels())
        return False

    async def peer_counts(self) -> Counter[str]:
        return Counter(peer["frontend"] or "" for peer in await calls(self._context.node(HUB)).peers())

    async def kill(self, process: str) -> None:
        await self._context.stage.kill(process)

    async def freeze(self, process: str) -> None:
        """Until its lease has expired. Like a host that has vanished, it closes no connection."""
        self._context.background.begin(self._context.stage.pause(process, self._lease_s + 1), "freeze")
        await asyncio.sleep(0)
