"""A cluster with payers, gossiping peers and a crowd, on which one load after another is measured."""

import asyncio
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from itertools import cycle
from typing import ClassVar

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from lnsim.commands.bench.forwards import AMOUNT_MSAT, OUR_CAPACITY_SAT, PAYMENT_TIMEOUT_S, SEED, perform
from lnsim.commands.bench.measure import percentile
from lnsim.commands.bench.plan import Figures
from lnsim.commands.bench.relay import hinted_invoice
from lnsim.commands.run.show import QuietDisplay
from lnsim.metrics.recorder import MetricsRecorder
from lnsim.process.api_client import CallFailed, calls
from lnsim.process.footprint import cpu_s
from lnsim.process.process import ChildProcess
from lnsim.process.waiting import all_of, wait_until
from lnsim.run.context import RunContext
from lnsim.run.payment_log import PaymentLogLine
from lnsim.run.workloads.payments import PaymentsWorkloadRunner
from lnsim.scenario.model import (
    MAX_DURATION_S,
    ChannelsSpec,
    ClusterSpec,
    GraphSpec,
    PeersSpec,
    Scenario,
    Topology,
)
from lnsim.scenario.stage import Stage
from lnsim.scenario.workloads import BACKEND, Payments
from lnsim.stages.cluster.cpu_limits import CpuLimits, QuotaUse
from lnsim.stages.cluster.stage import ClusterStage

PAYERS, PAYEES, GOSSIPS, CROWD = "payers", "payees", "gossips", "crowd"
GOSSIPS_PER_FRONTEND = 24  # the kernel spreads them by chance, and each frontend needs two
MAX_STRANGERS = 5_000
CONNECT_PER_S = 1_000.0
PING_INTERVAL_S = 30.0
# A pong waits behind the peer's gossip, and a peer that gave up on it would come back at another frontend.
GOSSIPS_PING_INTERVAL_S = 86_400.0
SETTLE_TIMEOUT_S = 60.0
POLL_S = 0.1
PAYMENTS = Payments(
    payers=(PAYERS,),
    payees=(PAYEES,),
    amount_msat=(AMOUNT_MSAT, AMOUNT_MSAT),
    prepared=True,
    arrivals="fixed",
)


class Load(Struct, frozen=True, kw_only=True):
    """Rates over all frontends."""

    payments_per_s: float = 0.0
    new_per_s: float = 0.0  # channel_updates that the node does not have
    duplicates_per_s: float = 0.0
    served_per_s: float = 0.0  # messages of graph downloads
    reconnects_per_s: float = 0.0


class Measured(Struct, frozen=True, kw_only=True):
    """What the node did under a load, until it had finished all of it."""

    duration_s: float
    done: Load
    skipped: int  # downloads that could not start, and payments that did not settle
    p99_s: float
    late_s: float  # of the generator
    cores: dict[str, float]  # by process
    quotas: dict[str, QuotaUse]
    missing: int = 0  # peers that did not reconnect in time


class LoadedCluster(ABC):
    """A node of any implementation under load. Its methods raise CallFailed."""

    first_share: ClassVar[float] = 1.0  # of the load at which a search starts for our node
    download_channels: ClassVar[int | None] = None  # that a download asks for; None: all

    def __init__(
        self,
        context: RunContext,
        limits: CpuLimits,
        processes: Mapping[str, ChildProcess],
        addresses: Sequence[str],
    ) -> None:
        self._context = context
        self._stage = context.stage
        self._limits = limits
        self._processes = processes
        self._addresses = addresses
        self._gossips = context.swarm(GOSSIPS)
        self._crowd = context.swarm(CROWD)
        self._invoices: dict[str, str] = {}
        self._graph_messages = 1.0

    async def run(self, measure: Callable[["LoadedCluster"], Awaitable[Figures]]) -> Figures:
        await self._begin()
        figures = await measure(self)
        await self._end()
        return figures

    async def _begin(self) -> None:
        """Put the payments on the fast path, which ignores gossip, and warm up."""
        context, stage = self._context, self._stage
        stage.limit_cpu(is_limited=False)
        self._invoices = {node.name: await hinted_invoice(node) for node in context.whole(PAYEES)}
        await self._prepare_payments(1)
        ways = zip(map(context.node, self._channel_peers), cycle(self._addresses))
        await all_of(*(node.call("begin_express", node_id=stage.hub_id, address=at) for node, at in ways))
        await self._gossips.call(
            "plan_load",
            graph=msgspec.to_builtins(stage.scenario.topology.graph),
            seed=SEED,
            by_frontend=await self._peers_by_frontend(),
            download_channels=self.download_channels,
        )
        await self._warm_up()
        stage.limit_cpu(is_limited=True)

    async def _warm_up(self) -> None:
        # 4 downloads and 500 updates, which later loads repeat as duplicates
        first = await self.measure(Load(payments_per_s=8, new_per_s=1_000, served_per_s=8), 0.5)
        self._graph_messages = first.done.served_per_s * first.duration_s / 4

    async def _end(self) -> None:
        self._stage.limit_cpu(is_limited=False)
        await self._crowd.call("stop")
        await all_of(*(self._context.node(name).call("end_express") for name in self._channel_peers))

    async def connect(self, count: int) -> None:
        """Bring the crowd to this size, without CPU limits."""
        self._stage.limit_cpu(is_limited=False)
        await self._reach(count)
        self._stage.limit_cpu(is_limited=True)

    async def measure(self, load: Load, seconds: float) -> Measured:
        await self._gossips.call("prepare_load", count=round(load.new_per_s * seconds))
        until_in_graph = await self._graph_waiter()

        async def work() -> dict[str, float]:
            rates = {
                "new_per_s": load.new_per_s,
                "duplicates_per_s": load.duplicates_per_s,
                "downloads_per_s": load.served_per_s / self._graph_messages,
            }
            sent, churned = await all_of(
                self._gossips.call("run_load", duration_s=seconds, **rates),
                self._crowd.call("churn", per_s=load.reconnects_per_s, duration_s=seconds),
            )
            if sent["new"]:
                await until_in_graph(sent["new"])
            return {**sent, "reconnects": churned["replaced"]}

        return await self._during(work, load.payments_per_s, seconds)

    async def reconnect_all(self, count: int, payments_per_s: float, seconds: float) -> Measured:
        """Cut all of the crowd's connections at once. Payments run for `seconds`, or until all are back."""

        async def work() -> dict[str, float]:
            dropped = await self._crowd.call("drop", share=1.0)
            missing = await self._missing_of(count)
            self._context.is_paused = True
            return {"reconnects": max(0, dropped["dropped"] - missing), "missing": missing}

        return await self._during(work, payments_per_s, seconds)

    async def _during(
        self, work: Callable[[], Awaitable[dict[str, float]]], payments_per_s: float, seconds: float
    ) -> Measured:
        context, lines = self._context, list[PaymentLogLine]()
        await self._prepare_payments(round(payments_per_s * seconds))
        context.payment_log, context.is_paused = lines.append, False
        quotas_before, cpu_before, began_s = self._limits.read(), self._cpu_s(), context.clock.now_s()
        paying = None
        if payments_per_s:
            spec = replace(PAYMENTS, rate_per_s=payments_per_s, start_s=began_s, duration_s=seconds)
            runner = PaymentsWorkloadRunner(context, spec, 0)
            paying = context.background.begin(runner.run(self._invoices), "payments")
        counts = defaultdict(float, await work())
        took_s, cpu_after = context.clock.now_s() - began_s, self._cpu_s()
        quotas = self._limits.between(quotas_before, self._limits.read())
        if paying is not None:
            paying.cancel()
            await asyncio.wait([paying])
        if await context.background.drain(PAYMENT_TIMEOUT_S):
            raise CallFailed("some payments have no end")
        latencies_s = [line.latency_s or 0.0 for line in lines if line.outcome == "settled"]
        return Measured(
            duration_s=took_s,
            done=Load(
                payments_per_s=len(latencies_s) / took_s,
                new_per_s=counts["new"] / took_s,
                duplicates_per_s=counts["duplicates"] / took_s,
                served_per_s=counts["downloaded"] / took_s,
                reconnects_per_s=counts["reconnects"] / took_s,
            ),
            skipped=round(counts["skipped"]) + len(lines) - len(latencies_s),
            p99_s=percentile(latencies_s or [0.0], 0.99),
            late_s=counts["late_s"],
            cores={name: (cpu_after[name] - used_s) / took_s for name, used_s in cpu_before.items()},
            quotas=quotas,
            missing=round(counts["missing"]),
        )

    async def _reach(self, count: int) -> None:
        if missing := await self._missing_of(count):
            raise CallFailed(f"{missing} of {count} peers did not connect in time")

    async def _missing_of(self, count: int) -> int:
        """Wait for a crowd of this size, as long as a swarm does."""
        return int((await self._crowd.call("connect", per_s=CONNECT_PER_S, count=count))["failed"])

    async def _prepare_payments(self, count: int) -> None:
        """Make routes and onions for this many payments, so that the measurement does not wait for them."""
        payers = self._context.whole(PAYERS)
        each = {"amount_msat": AMOUNT_MSAT, "count": count // (len(payers) * len(self._invoices)) + 1}
        invoices = self._invoices.values()
        await all_of(
            *(payer.call("prepare", bolt11=bolt11, **each) for payer in payers for bolt11 in invoices)
        )

    @abstractmethod
    async def _peers_by_frontend(self) -> list[list[str]]:
        """The node ids of each frontend's peers."""

    @abstractmethod
    async def _graph_waiter(self) -> Callable[[float], Awaitable[None]]:
        """A function that waits until the graph has so many more updates than now."""

    def _cpu_s(self) -> dict[str, float]:
        return {name: cpu_s(child.pid) for name, child in self._processes.items()}

    @property
    def _channel_peers(self) -> list[str]:
        return self._context.names((PAYERS, PAYEES))


class OurLoadedCluster(LoadedCluster):
    def __init__(self, context: RunContext) -> None:
        stage = context.stage
        assert isinstance(stage, ClusterStage), "`on_cluster` made it"
        processes = {name: stage.cluster.supervisor.children[name] for name in (BACKEND, *stage.frontends)}
        super().__init__(context, stage.limits, processes, [stage.hub_address])
        self._hub = calls(stage.cluster.api)

    async def _peers_by_frontend(self) -> list[list[str]]:
        by_frontend = defaultdict(list)
        for peer in await self._hub.peers():
            by_frontend[peer["frontend"]].append(peer["node_id"])
        return list(by_frontend.values())

    async def _graph_waiter(self) -> Callable[[float], Awaitable[None]]:
        before = await self._graph_sequence()

        async def wait(count: float) -> None:
            async def is_in_graph() -> bool:
                return await self._graph_sequence() >= before + count

            await wait_until(is_in_graph, SETTLE_TIMEOUT_S, "all new updates in the graph", POLL_S)

        return wait

    async def _graph_sequence(self) -> int:
        return (await self._hub.getinfo())["graph"]["sequence"]


async def on_cluster(
    cluster: ClusterSpec,
    pairs: int,
    graph_channels: int,
    measure: Callable[[LoadedCluster], Awaitable[Figures]],
) -> Figures:
    """Run `measure` on a cluster that has a channel with each of `pairs` payers and payees. Raises Refused."""
    scenario = scenario_of(cluster, pairs, graph_channels, OUR_CAPACITY_SAT)

    async def stage_of(recorder: MetricsRecorder) -> Stage:
        return ClusterStage(scenario, SEED, recorder, QuietDisplay().say)

    return await perform(stage_of, lambda context: OurLoadedCluster(context).run(measure))


def scenario_of(cluster: ClusterSpec, pairs: int, graph_channels: int, capacity_sat: int) -> Scenario:
    channel = ChannelsSpec(capacity_sat=capacity_sat, balance=0.0, announce=False)
    peers = {
        PAYERS: PeersSpec(count=pairs, channels=channel),
        PAYEES: PeersSpec(count=pairs, channels=replace(channel, balance=0.5)),
        GOSSIPS: PeersSpec(
            count=GOSSIPS_PER_FRONTEND * max(1, cluster.frontends), ping_interval_s=GOSSIPS_PING_INTERVAL_S
        ),
        CROWD: PeersSpec(count=1, ping_interval_s=PING_INTERVAL_S),
    }
    cluster = replace(
        cluster,
        backend={"handshakes_per_s": 5_000, **cluster.backend},
        channels={"max_peers_without_channels": MAX_STRANGERS},
    )
    topology = Topology(cluster=cluster, peers=peers, graph=GraphSpec(channels=graph_channels))
    return Scenario(duration_s=MAX_DURATION_S, topology=topology, workloads=(PAYMENTS,))
