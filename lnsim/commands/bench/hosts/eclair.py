"""Eclair under the loads and CPU limits of `lnsim bench hosts`, and all that differs from our own runs."""

import contextlib
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from lnsim.commands.bench.forwards import CAPACITY_SAT, SEED, perform
from lnsim.commands.bench.hosts.load import MAX_STRANGERS, Load, LoadedCluster, scenario_of
from lnsim.commands.bench.plan import Figures
from lnsim.commands.bench.rivals import OPTION, RivalConfig
from lnsim.commands.run.show import QuietDisplay
from lnsim.metrics.recorder import MetricsRecorder
from lnsim.peers.foreign.driver import COINS, require
from lnsim.peers.foreign.eclair import EclairDriver
from lnsim.peers.foreign.eclair_cluster import FRONT_PROGRAM, EclairCluster
from lnsim.peers.foreign.external_nodes import bitcoind_of, fund_wallets
from lnsim.peers.hub import COIN_SAT, NodeUnderTest
from lnsim.process.api_client import CallFailed
from lnsim.process.cgroups import ParentCgroup
from lnsim.process.process import ChildProcess, ProcessFailed
from lnsim.process.run_directory import make_run_directory, remove_run_directory
from lnsim.run.context import RunContext
from lnsim.scenario.background_graph import deltas
from lnsim.scenario.model import ClusterSpec, GraphSpec, PeersSpec, Scenario
from lnsim.scenario.stage import Stage
from lnsim.scenario.workloads import BACKEND
from lnsim.stages.cluster.cpu_limits import CpuLimits, CpuReading
from lnsim.stages.target.stage import REGTEST, TargetChain, TargetStage
from lnsim.stages.target.target import ChainEndpoint, TargetNode
from node.errors import Refused
from node.gossip.graph import Delta

NAME = "eclair"
SETTINGS = (f"peer-connection.max-no-channels={MAX_STRANGERS}", "router.sync.peer-limit=0")
# The collector that a JVM picks on a small host, a heap that need not grow, and compiler threads that stay.
JAVA_OPTIONS = "-XX:+UseSerialGC -Xms1g -Xmx1g -XX:-UseDynamicNumberOfCompilerThreads"
COMPILER_THREADS = ("C1 Compiler", "C2 Compiler")
# A whole download takes it longer than a step may overrun, so that no step would hold at any rate.
DOWNLOAD_CHANNELS = 100
WARM_UP_PEERS = 50
WARM_UP_STEP_S = 2.0
WARM_UP_LOAD = Load(
    payments_per_s=15, new_per_s=200, duplicates_per_s=2_000, served_per_s=2_000, reconnects_per_s=40
)


def front_program() -> str:
    """Raises Refused."""
    return require(FRONT_PROGRAM, f"{OPTION} {NAME}")


async def on_eclair(
    rival: RivalConfig,
    cluster: ClusterSpec,
    graph_channels: int,
    measure: Callable[[LoadedCluster], Awaitable[Figures]],
) -> Figures:
    """As `load.on_cluster`, with one payer and one payee. Raises Refused."""
    settings = (*SETTINGS, *rival.settings)
    graph = deltas(GraphSpec(channels=graph_channels), SEED, time.time())

    async def stage_of(recorder: MetricsRecorder) -> Stage:
        return EclairStage(scenario_of(cluster, 1, graph_channels, CAPACITY_SAT), recorder, eclair)

    async def timeline(context: RunContext) -> Figures:
        # the JVMs compile on the same cores, and the backend has the most code
        return await LoadedEclair(context, rival.warm_up_s * (2 + cluster.frontends)).run(measure)

    async with running_eclair(settings, cluster.frontends, graph, JAVA_OPTIONS) as eclair:
        about = {"version": await eclair.backend.version(), "settings": " ".join(settings)}
        return await perform(stage_of, timeline) | about


@contextlib.asynccontextmanager
async def running_eclair(
    settings: Sequence[str],
    frontends: int,
    graph: Iterable[Delta],
    java_options: str,
    *,
    fails_over: bool = False,
) -> AsyncIterator[EclairCluster]:
    """Start and fund it, on an embedded chain of its own. Raises Refused."""
    hub = NodeUnderTest(make_run_directory("rival"), frontends, QuietDisplay().say)
    eclair: EclairCluster | None = None
    try:
        await hub.start_chain({}, COINS * COIN_SAT)
        (directory := hub.directory / BACKEND).mkdir()
        backend = EclairDriver(require(EclairDriver.program, OPTION), BACKEND, directory, bitcoind_of(hub))
        backend.settings, backend.is_verbose = settings, False
        eclair = EclairCluster(backend, front_program(), hub.frontends, fails_over=fails_over)
        await eclair.start(hub.supervisor, graph, java_options)
        await fund_wallets(hub, {backend: (COINS, COIN_SAT)})
        yield eclair
    except (CallFailed, ProcessFailed) as error:
        raise Refused(str(error)) from error
    finally:
        await hub.stop()
        if eclair is not None:
            await eclair.leave()
        remove_run_directory(hub.directory)


class EclairStage(TargetStage):
    """A target with several addresses, whose processes we may limit."""

    def __init__(self, scenario: Scenario, recorder: MetricsRecorder, eclair: EclairCluster) -> None:
        self.eclair = eclair
        self.limits = JvmLimits(scenario.topology.cluster, partial(self._say, "bad"))
        at = eclair.backend.bitcoin
        endpoint = ChainEndpoint(f"http://{at.host}:{at.port}", at.user, at.password, at.zmq_blocks)
        super().__init__(
            scenario,
            SEED,
            recorder,
            QuietDisplay().say,
            target=TargetNode(eclair.backend.node_id, eclair.addresses[0]),
            network=REGTEST,
            chain=TargetChain(endpoint, NAME),
        )

    async def stop(self) -> None:
        self.limits.lift()
        for process in self.eclair.processes.values():  # they may have been restarted during the run
            if process.is_up and process.pid is not None:
                self.spare(process.pid)
        await super().stop()

    def limit_cpu(self, *, is_limited: bool) -> None:
        if is_limited:
            self.limits.apply(self.eclair.processes)
        else:
            self.limits.lift()

    def _node_config(self, name: str) -> dict[str, Any]:
        config = super()._node_config(name)
        config["backend"]["assume_channels_valid"] = True
        return config

    def _swarm_config(self, spec: PeersSpec) -> dict[str, Any]:
        return super()._swarm_config(spec) | {"addresses": self.eclair.addresses}


class JvmLimits(CpuLimits):
    """Leaves the JIT compiler outside the quota: a node that has run for days compiles next to nothing."""

    def apply(self, children: Mapping[str, ChildProcess]) -> None:
        super().apply(children)
        parent = ParentCgroup.find()
        for name, child in children.items():
            try:
                for thread in _compilers(child.pid):
                    parent.take_thread(thread)
            except OSError as error:
                raise CallFailed(f"{name}: cannot lift its compiler's CPU limit: {error.strerror}") from error

    def read(self) -> dict[str, CpuReading]:
        return {
            name: replace(reading, used_s=reading.used_s - sum(_compilers(reading.pid).values()))
            for name, reading in super().read().items()
        }


def _compilers(pid: int | None) -> dict[int, float]:
    """The CPU seconds of a JVM's compiler threads, by their ids."""
    found = {}
    for thread in Path(f"/proc/{pid}/task").glob("*"):
        with contextlib.suppress(OSError):  # it has ended
            if (thread / "comm").read_text().startswith(COMPILER_THREADS):
                found[int(thread.name)] = int((thread / "schedstat").read_text().split()[0]) / 1e9
    return found


class LoadedEclair(LoadedCluster):
    first_share = 0.1
    download_channels = DOWNLOAD_CHANNELS

    def __init__(self, context: RunContext, warm_up_s: float) -> None:
        stage = context.stage
        assert isinstance(stage, EclairStage), "`on_eclair` made it"
        super().__init__(context, stage.limits, stage.eclair.processes, stage.eclair.addresses)
        self._eclair = stage.eclair
        self._warm_up_s = warm_up_s

    async def _warm_up(self) -> None:
        """Check that it takes our gossip, and run every kind of load until the JIT compiler has seen it."""
        before = await self._updates()
        await super()._warm_up()
        if not await self._updates() - before:
            raise CallFailed("Eclair has stored none of the new channel_updates")
        await self._reach(WARM_UP_PEERS)
        end_s = self._context.clock.now_s() + self._warm_up_s
        while self._context.clock.now_s() < end_s:
            await self.measure(WARM_UP_LOAD, WARM_UP_STEP_S)
        await self._reach(1)

    async def _updates(self) -> set[str]:
        return {update["signature"] for update in await self._eclair.backend.call("allupdates")}

    async def _peers_by_frontend(self) -> list[list[str]]:
        return await self._eclair.peers_by_frontend()

    async def _graph_waiter(self) -> Callable[[float], Awaitable[None]]:
        async def wait(_: float) -> None:
            """It does not count updates, but its router answers after those that it was sent before."""
            await self._eclair.backend.call("nodes", nodeIds=self._eclair.backend.node_id)

        return wait
