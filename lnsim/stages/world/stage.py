"""The stage of a deterministic simulation: the chain, the clusters, and a worker with the other peers."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from lnsim.chain import chain_control
from lnsim.chain.builtin_funds import BuiltinWalletTracker
from lnsim.metrics.recorder import MetricsRecorder
from lnsim.peers.gauges import ProcessSampler, answer_or_none
from lnsim.peers.hub import FLUSH_INTERVAL_S, HUB
from lnsim.peers.worker.pool import ClusteredPeer, WorkerAssignment, groups_of, hosted, populate
from lnsim.peers.worker.worker import RUNTIME, WORKER
from lnsim.process.api_client import CallFailed, calls
from lnsim.scenario.background_graph import deltas, preload_graph
from lnsim.scenario.check import needs
from lnsim.scenario.clusters import clustered
from lnsim.scenario.metrics import CONTAINER, DATABASE_BYTES
from lnsim.scenario.model import ClusterSpec, PeersSpec, Scenario
from lnsim.scenario.network import (
    feature_settings,
    node_names,
    peer_settings,
    wallet_kind,
    wallet_settings,
    wallets,
)
from lnsim.scenario.policies import ends
from lnsim.scenario.stage import LinkState, Stage, StageChain, fill_blocks
from lnsim.scenario.workloads import (
    BACKEND,
    STANDBY,
    ClockJump,
    DiskFault,
    EdgeCases,
    FeeMarket,
    InvalidHtlcs,
    SkipTime,
)
from lnsim.stages.cluster.standby import note_takeover
from lnsim.stages.world.chain import MINER, WorldChain
from lnsim.stages.world.checks.audit import StateAudit
from lnsim.stages.world.checks.internal_state import (
    discrepancies,
    leaked_htlc_state,
    leaked_state,
    may_lose_sessions,
    missed_gossip,
    wrong_fee_failures,
)
from lnsim.stages.world.checks.log_check import ErrorLogChecker
from lnsim.stages.world.checks.sizes import KEPT, entries, place, sizes
from lnsim.stages.world.cluster import WorldCluster, WorldEnvironment
from lnsim.stages.world.host import WorldHost
from lnsim.stages.world.peers import WorldPeers
from lnsim.stages.world.process import WorldProcess
from lnsim.stages.world.tower import WorldTower
from lnsim.stages.world.work import steps_during
from lnsim.stages.world.world import World
from node.backend.backend import Backend
from node.backend.store.identity import CHAIN_HASHES
from node.backend.store.sqlite_store import DATABASE
from node.backend.store.store import Store
from node.chain.sync_health import MAX_BLOCK_GAP_S
from node.config.dual_funding import DualFundingConfig
from node.config.features import FeaturesConfig
from node.config.model import (
    BackendConfig,
    BitcoindConfig,
    ChannelConfig,
    FeeConfig,
    StandaloneConfig,
)
from node.frontend.frontend import Frontend
from node.gossip.graph import Delta

PORT = 9735  # of the node under test; other clusters have the next ones
POLL_INTERVAL_S = 5.0  # of the chain, beside its notices
AROUND_S = 8.0  # a scenario: building before it, and coming back from its last fault
MINED = 102  # blocks until a coinbase can be spent, and what the first funding costs
COINBASE_SAT = 5_000_000_000


class WorldStage(Stage):
    """Made, started and stopped on one `VirtualLoop`."""

    chain: StageChain

    def __init__(
        self,
        scenario: Scenario,
        seed: int,
        recorder: MetricsRecorder,
        say: Callable[[str, str], None],
        trace_file: Path | None = None,
    ) -> None:
        super().__init__(scenario, seed, recorder)
        self.world = World(seed, trace_file)
        self.complaints = self.world.complaints
        self.world.before = recorder.last_fault
        self._say = say
        self._specs = hosted(scenario)
        utxos_by_node = wallets(scenario.topology)
        blocks = MINED + sum(coins * sat for coins, sat in utxos_by_node.values()) // COINBASE_SAT
        has_market = needs(scenario, FeeMarket)
        self._chain = WorldChain(self.world, blocks, scenario.topology.cluster.bitcoinds, evicts=has_market)
        self._initial_utxos = utxos_by_node[HUB] if wallet_kind(scenario) == "builtin" else None
        self._chain.endow(utxos_by_node | {HUB: (0, 0)} if self._initial_utxos else utxos_by_node)
        self.chain = self._control = chain_control.embedded(self._chain.node)
        self._deltas: tuple[Delta, ...] = ()  # of the graph around, made once
        self._clusters = self._make_clusters()
        self._hub = self._clusters[HUB]
        self._hub.machine.is_watched = needs(scenario, DiskFault) or needs(scenario, ClockJump)
        self._cluster_of = {name: each for each in self._clusters.values() for name in each.services}
        self._cluster_of[STANDBY] = self._hub
        self.hub = self._hub.api
        self.hub_address = self._hub.address
        self.frontends = self._hub.frontends
        self._gauges = ProcessSampler(recorder, self.world.loop.time)
        self._peers = WorldPeers(self.world, self._chain, self._plant)
        self.overheard = ErrorLogChecker(self.world.report_violation, self._honest, self._has_lost_data)
        self.audit = StateAudit(
            self._backends, self.world.reader, self.world.report_violation, self._has_lost_data
        )
        self.host = self.host_faults = WorldHost(
            self._hub,
            self._chain,
            self._backends,
            self._track_builtin,
            self.world,
            has_market=has_market,
        )
        self.overheard.bypassed = self.host.bypassed
        self._chain.on_publish = self._published
        self._auditing: asyncio.Task[None] | None = None

    async def start(self) -> None:
        await fill_blocks(self.chain, self.scenario)
        for cluster in self._clusters.values():
            await cluster.start()
        if self._initial_utxos:
            await self._control.fund_builtin(
                HUB, self._hub.api.call, self._initial_utxos, MINER, self.world.report_violation
            )
            self.host.builtin = self._control.builtin[HUB]
        self.hub_id = self._hub.node_id
        if self.scenario.topology.cluster.tower:
            self.host.tower = WorldTower(self.world, self._chain)
            await self.host.tower.start(self._hub.api)
        crew = WorkerAssignment(
            nodes=tuple((g, name) for g, spec in self._specs.items() for name in _nodes(g, spec)),
            light={group: spec.count for group, spec in self._specs.items() if spec.channels is None},
        )
        groups = await populate(
            [self._peers], [crew], self._specs, self.seed, self._node_config, self._swarm_config
        )
        others = {
            name: ClusteredPeer(name, each.node_id, each.address, each.api)
            for name, each in self._clusters.items()
        }
        self.groups = {**groups, **groups_of(self.scenario.topology, others)}
        await self._peers.worker.call(WORKER, "watch", {"hub_id": self.hub_id})
        busy_s = 0.0 if needs(self.scenario, SkipTime) else self.scenario.duration_s + AROUND_S
        self._auditing = asyncio.create_task(self.audit.run(busy_s), name="audit")
        self._say("info", f"backend and {len(self.frontends)} frontends up")

    async def stop(self) -> None:
        if self._auditing is not None:
            self._auditing.cancel()
        if failures := self._chain.failures:
            self.recorder.count("bitcoind.failed_calls", failures)
        await self._read_worker()
        await self._peers.stop()
        for cluster in reversed(self._clusters.values()):
            await cluster.stop()
        if self.host.tower is not None:
            await self.host.tower.service.stop()
        self._chain.close()
        self.world.close()

    async def inspect(self) -> Sequence[str]:
        """The inconsistencies in the internal state of the processes."""
        backends = self._backends()
        if offline := [f"{name}: the backend is away" for name in self._clusters if name not in backends]:
            return offline
        fronts = {name: cluster.fronts for name, cluster in self._clusters.items()}
        fronts |= {name: {peer.frontend.id: peer.frontend} for name, peer in self._peers.worker.nodes.items()}
        found = [each for name, own in fronts.items() for each in discrepancies(name, backends[name], own)]
        hub = backends.pop(HUB)
        offers_low_fees = needs(self.scenario, InvalidHtlcs) or needs(self.scenario, EdgeCases)
        found += (
            *(
                () if self.host.has_lost_data else leaked_htlc_state(hub)
            ),  # a stale payment stays pending for good
            *(
                ()
                if offers_low_fees or self._hub.has_policies
                else wrong_fee_failures(hub, self._hub.first_fees.base_msat)
            ),
            *leaked_state(hub, self._hub.fronts),
        )
        if self.scenario.topology.graph is None:  # no peer receives all of a large graph
            found += missed_gossip(hub, backends)
        if not may_lose_sessions(self.scenario):
            await self._read_worker()
            if lost := self.recorder.counter("swarm.lost"):
                found.append(f"{lost:.0f} sessions of idle peers ended, and only the backend was disturbed")
        return found

    async def sizes(self) -> Counter[str]:
        backend = self._hub.api.backend
        if backend is None:
            return Counter()
        await backend.journal.settled()
        return sizes(backend)

    async def footprint(self) -> dict[str, float]:
        await self._leader().journal.settled()
        found = Counter({DATABASE_BYTES: (self._hub.directory / DATABASE).stat().st_size})
        for name, program in {BACKEND: self._leader(), **self._hub.fronts}.items():
            row, process, held = (
                BACKEND if name == BACKEND else "frontends",
                self._process(name),
                entries(program),
            )
            found.update({kept: sum(held.pop(each, 0) for each in names) for kept, names in KEPT.items()})
            found.update({f"{CONTAINER}{row}.{each}": count for each, count in held.items()})
            totals = {"entries": held.total(), "fds": len(process.ends), "tasks": len(process.tasks)}
            found.update({f"{row}.{what}": count for what, count in totals.items()})
        return dict(found)

    async def cost_of(self, call: Callable[[], Awaitable[object]]) -> float:
        store = self._leader().store
        database = place(store, "_database.tables._db" if self.scenario.topology.cluster.standby else "_db")
        return await steps_during(call, self._process(BACKEND), database)

    def _leader(self) -> Backend:
        """Raises CallFailed."""
        if (backend := self._hub.api.backend) is None:
            raise CallFailed("the backend is away")
        return backend

    def _process(self, name: str) -> WorldProcess:
        """Raises CallFailed."""
        if (runtime := self._hub.service(name).runtime) is None:
            raise CallFailed(f"{name} is not running")
        return runtime.process

    def frontend(self, name: str) -> Frontend:
        """The running instance of a frontend, or else its last one."""
        return self._hub.fronts[name]

    def _backends(self) -> dict[str, Backend]:
        """The backends of all nodes that are up, by name."""
        own = {name: backend for name, each in self._clusters.items() if (backend := each.api.backend)}
        return own | self._peers.backends()

    def _track_builtin(self) -> BuiltinWalletTracker:
        """Start to track the hub's built-in wallet, after a wallet migration."""
        self._control.migrated.add(HUB)
        return self._control.track_builtin(HUB, self._hub.api.call, self.world.report_violation)

    def _has_lost_data(self) -> bool:
        return self.host.has_lost_data

    def _published(self, name: str, tx: bytes) -> None:
        self.audit.published(name, tx)
        if name == HUB:
            self.host.published(tx)

    def _honest(self) -> set[str]:
        return {self.hub_id, *(node.node_id for group in self.groups.values() for node in group.nodes)}

    def left_over(self) -> int:
        return sum(
            service.runtime is not None
            for each in self._clusters.values()
            for service in each.services.values()
        )

    async def sample(self) -> None:
        """Sample the gauges, skipping a backend that does not answer."""
        info = await answer_or_none(calls(self._hub.api).getinfo())
        if info is not None:
            self._gauges.backend(info, self.frontends)
        self._gauges.chain(self._chain.node.chain.height)
        await self._read_worker()

    async def _read_worker(self) -> None:
        self._gauges.workers({RUNTIME: await self._peers.worker.call(WORKER, "stats", {})})

    # faults

    async def kill(self, what: str) -> None:
        cluster = self._cluster_of.get(what)
        await (self._peers.kill(what) if cluster is None else cluster.service(what).kill())

    async def restart(self, what: str) -> None:
        """Returns when it is back. Raises CallFailed."""
        await self._cluster_of[what].restart(what)

    async def pause(self, what: str, for_s: float) -> None:
        await self._cluster_of[what].service(what).pause(for_s)

    def is_up(self, what: str) -> bool:
        return self._cluster_of.get(what, self._peers).is_up(what)

    async def set_link(self, frontend: str, state: LinkState, delay_s: float = 0.0) -> None:
        network = self.world.network
        for backend in self._hub.backends:
            network.mend(frontend, backend)
            match state:
                case LinkState.CUT:
                    network.cut(frontend, backend)
                case LinkState.CLOGGED:
                    network.clog(frontend, backend)
                case LinkState.DELAYED:
                    network.delay(frontend, backend, delay_s)
                case LinkState.OPEN:
                    pass

    async def set_disk_delay(self, delay_s: float) -> None:
        self._hub.set_disk_delay(delay_s)

    async def set_database_unreachable(self, *, is_unreachable: bool, leader_alone: bool = False) -> None:
        self._hub.set_database_unreachable(is_unreachable=is_unreachable, leader_alone=leader_alone)

    # the processes

    def _make_clusters(self) -> dict[str, WorldCluster]:
        """The clusters by node name, the node under test first."""
        topology = self.scenario.topology
        ground = WorldEnvironment(self.world, self._chain, self._plant, partial(note_takeover, self.recorder))
        specs = {HUB: topology.cluster}
        for group, peers in clustered(topology).items():
            specs |= dict.fromkeys(node_names(group, peers), ClusterSpec(frontends=peers.frontends))
        clusters = {}
        for port, (name, spec) in enumerate(specs.items(), PORT):
            address = f"127.0.0.1:{port}"
            own = {**msgspec.to_builtins(self._config(name)), "announce_addresses": [address], **spec.backend}
            own |= wallet_settings(self.scenario) | feature_settings(self.scenario) if name == HUB else {}
            policies = [end.policy for end in ends(topology) if end.node == name and end.policy]
            config = msgspec.convert(own, BackendConfig)
            clusters[name] = WorldCluster(ground, name, address, spec, config, policies)
        return clusters

    def _config(self, name: str) -> BackendConfig:
        settings = peer_settings(self.scenario, name, self.hub_id)
        # so that a backend that starts under a wrong clock believes the chain, as on a public network
        max_gap_s = MAX_BLOCK_GAP_S if name == HUB and needs(self.scenario, ClockJump) else None
        return BackendConfig(
            data_dir=str(self.world.directory / name),
            alias=name,
            link=f"unix:/{name}/link",
            flush_interval_s=FLUSH_INTERVAL_S,
            bitcoind=BitcoindConfig(
                user=name,
                password=name,
                wallet=name,
                poll_interval_s=POLL_INTERVAL_S,
                max_block_gap_s=max_gap_s,
            ),
            channels=msgspec.convert(settings["channels"], ChannelConfig),
            fees=msgspec.convert(settings["fees"], FeeConfig),
            features=msgspec.convert(settings["features"], FeaturesConfig),
            dual_funding=msgspec.convert(settings.get("dual_funding", {}), DualFundingConfig),
            assume_channels_valid=self.scenario.topology.graph is not None,
        )

    def _plant(self, store: Store) -> None:
        """Preload the background graph, as in cluster mode.

        Its channels have no funding outputs on the chain.
        """
        if (graph := self.scenario.topology.graph) is not None:
            self._deltas = self._deltas or tuple(deltas(graph, self.seed, self.world.now()))
            preload_graph(store, self._deltas)

    # the peers

    def _node_config(self, name: str) -> dict[str, Any]:
        config = StandaloneConfig(listen="127.0.0.1:0", backend=self._config(name))
        plain: dict[str, Any] = msgspec.to_builtins(config)
        return plain

    def _swarm_config(self, spec: PeersSpec) -> dict[str, Any]:
        return {
            "hub_id": self.hub_id,
            "addresses": [self.hub_address],
            "chain_hash": CHAIN_HASHES["regtest"].hex(),
        }


def _nodes(group: str, spec: PeersSpec) -> list[str]:
    return node_names(group, spec) if spec.channels is not None else []
