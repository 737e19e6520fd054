"""Eclair's cluster mode in the rounds of `lnsim bench failover`. It has no standby, so its backend is restarted."""

import asyncio
from collections import Counter
from contextlib import suppress

from lnsim.commands.bench.failover_rounds import PAYEES, PAYERS, FailoverRunner, scenario_of
from lnsim.commands.bench.forwards import perform
from lnsim.commands.bench.hosts.eclair import EclairStage, running_eclair
from lnsim.commands.bench.plan import Figures
from lnsim.commands.bench.rivals import RivalConfig
from lnsim.metrics.recorder import MetricsRecorder
from lnsim.peers.foreign.eclair_cluster import EclairCluster
from lnsim.process.api_client import CallFailed, calls
from lnsim.run.context import RunContext
from lnsim.scenario.model import ClusterSpec
from lnsim.scenario.stage import Stage
from lnsim.scenario.workloads import BACKEND

# Three JVMs start at once, and do so sooner without the optimizing compiler.
JAVA_OPTIONS = "-XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Xms256m -Xmx1g"
REDIAL_S = 0.25


async def run(rival: RivalConfig, rounds: int) -> Figures:
    """Raises Refused."""
    spec = ClusterSpec()
    async with running_eclair(rival.settings, spec.frontends, (), JAVA_OPTIONS, fails_over=True) as eclair:

        async def stage_of(recorder: MetricsRecorder) -> Stage:
            return EclairStage(scenario_of(spec), recorder, eclair)

        async def measure(context: RunContext) -> Figures:
            cluster = EclairFailoverCluster(context, eclair)
            redials = [asyncio.create_task(cluster.redial(name)) for name in context.names([PAYERS, PAYEES])]
            try:
                return await FailoverRunner(context, cluster).play(rounds)
            finally:
                for task in redials:
                    task.cancel()
                await asyncio.wait(redials)

        return await perform(stage_of, measure)


class EclairFailoverCluster:
    """Implements `FailoverCluster`."""

    limit_s = 180.0
    heartbeat_s = 1.0  # of Akka's failure detector

    def __init__(self, context: RunContext, eclair: EclairCluster) -> None:
        self._context = context
        self._eclair = eclair
        self._addresses = dict(zip(eclair.frontends, eclair.addresses, strict=True))
        self._offline: set[str] = set()

    async def redial(self, name: str) -> None:
        """Send a disconnected peer to a live frontend, as a balancer would. Its backoff must not count against Eclair."""
        peer, eclair = calls(self._context.node(name)), self._eclair
        while True:
            await asyncio.sleep(REDIAL_S)
            with suppress(CallFailed):
                if any(details["connected"] for details in await peer.peers()):
                    self._offline.discard(name)
                    continue
                self._offline.add(name)
                live = [
                    address for front, address in self._addresses.items() if eclair.processes[front].is_up
                ]
                if live:
                    await peer.connect(node_id=eclair.backend.node_id, address=live[0])

    async def has_all_processes(self) -> bool:
        return all(process.is_up for process in self._eclair.processes.values())

    async def has_usable_channels(self) -> bool:
        # listing its channels is costly, and would slow the frontends' start
        if self._offline or not self._eclair.processes[BACKEND].is_up:
            return False
        usable = sum(channel.usable for channel in await self._eclair.backend.channels())
        return usable == len(self._context.names([PAYERS, PAYEES]))

    async def peer_counts(self) -> Counter[str]:
        peers = await self._eclair.peers_by_frontend()
        return Counter(dict(zip(self._addresses, map(len, peers), strict=True)))

    async def kill(self, process: str) -> None:
        self._eclair.processes[process].kill()
