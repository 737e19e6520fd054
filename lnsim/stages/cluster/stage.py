"""A scenario's stage in real processes: the chain, the backend, its frontends, and workers with the peers."""

import asyncio
import math
import shutil
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from types import UnionType
from typing import TYPE_CHECKING, Any

from lnsim.chain.chain_control import rpc_calls
from lnsim.metrics.recorder import MetricsRecorder
from lnsim.peers.foreign.bitcoind import BitcoindProcess, version
from lnsim.peers.foreign.driver import require
from lnsim.peers.foreign.external_nodes import ExternalNodes
from lnsim.peers.gauges import MeasuredProcess, answer_or_none
from lnsim.peers.hub import FLUSH_INTERVAL_S, HUB, MINER, InitialUtxos, NodeUnderTest, peer_config
from lnsim.peers.worker.fleet import WorkerHost
from lnsim.peers.worker.pool import ClusteredPeer, groups_of
from lnsim.process.api_client import CallFailed, NodeApiClient, calls
from lnsim.process.clock import SharedClock
from lnsim.process.footprint import cpu_s, footprint
from lnsim.process.json_lines import RemoteProcess
from lnsim.process.ports import LOOPBACK, ReservedPort
from lnsim.process.process import STOP_GRACE_S, ChildProcess
from lnsim.process.waiting import all_of
from lnsim.scenario import workloads as wl
from lnsim.scenario.background_graph import deltas, preload_graph
from lnsim.scenario.clusters import BACKENDS, clustered, other_processes, process_names
from lnsim.scenario.metrics import DATABASE_BYTES
from lnsim.scenario.model import DIRECT, ONION, PeersSpec, Scenario, Topology
from lnsim.scenario.network import (
    feature_settings,
    node_names,
    node_settings,
    peer_settings,
    wallet_kind,
    wallet_settings,
    wallets,
)
from lnsim.scenario.stage import LinkState, PeerGroup, StageChain, fill_blocks
from lnsim.scenario.workloads import BACKEND, STANDBY, DatabaseAway, LinkFault, Rude, SlowDisk
from lnsim.stages.cluster import link_proxy, postgres
from lnsim.stages.cluster.cpu_limits import CpuLimits
from lnsim.stages.cluster.host_faults import ProcessFaults
from lnsim.stages.cluster.postgres import PostgresServer
from lnsim.stages.cluster.standby import BackendPair, note_takeover
from lnsim.stages.onion.needed import require_tor
from lnsim.stages.real import LocalWorkerHost, ProcessStage
from node.backend.store.identity import CHAIN_HASHES
from node.backend.store.sqlite_store import DATABASE
from node.config.addresses import join_address
from node.config.model import BackendConfig
from node.errors import Refused
from node.standalone import open_store

if TYPE_CHECKING:
    from lnsim.stages.onion.site import RunOnionService

CHAIN = "chain"
LINKS = "links"
REGTEST_HASH = CHAIN_HASHES["regtest"].hex()


class ClusterStage(ProcessStage):
    """`start`, use, `stop`. `cluster` is the node under test and its chain."""

    chain: StageChain  # from `start` on
    onion: "RunOnionService | None"
    probes_onion = True  # probe continuously whether the onion service is reachable

    def __init__(
        self,
        scenario: Scenario,
        seed: int,
        recorder: MetricsRecorder,
        say: Callable[[str, str], None],
        host: WorkerHost | None = None,
        listen: str = LOOPBACK,
        *,
        web: bool = False,
        directory: Path | None = None,
    ) -> None:
        """Peers reach us at `listen`. `web`: serve the node's web page, with notes of the injected faults."""
        topology = scenario.topology
        self._neighbours = ExternalNodes(topology)
        bitcoind = require("bitcoind", "topology.chain.bitcoind") if topology.chain.bitcoind else None
        if web and topology.cluster.standby:
            raise Refused("--web: the page is that of one backend; leave it out, or topology.cluster.standby")
        self.limits = CpuLimits(topology.cluster, partial(self._say, "bad"))
        self._postgres = PostgresServer("topology.cluster.standby") if topology.cluster.standby else None
        self._others = PeerClusters(topology, listen)
        super().__init__(scenario, seed, recorder, say, host, directory)
        self._marks_told = 0
        # A generator's one address stands for many. Only on loopback do misbehaving peers have others.
        self._generators = LOOPBACK if listen == LOOPBACK or self._has(Rude) else "0.0.0.0/0"
        self.host_faults = self._faults = ProcessFaults(self._place, self._backend_may_exit)
        self._faults.has_seen_jump = not self._has(wl.Kill | wl.Restart | wl.RollingRestart | wl.DiskFault)
        self.cluster = NodeUnderTest(
            self._place, topology.cluster.frontends, self._say, listen, self._supervisor
        )
        self.cluster.is_standalone = not topology.cluster.frontends
        self.cluster.api_address = topology.cluster.backend.get("api") or self.cluster.api_address
        self.cluster.api_password = topology.cluster.backend.get("api_password", "")
        self._pair = BackendPair(self.cluster, partial(note_takeover, recorder)) if self._postgres else None
        self._direct = self.cluster.api
        self.hub = self._api = self._pair or self._direct
        if bitcoind is not None:
            self.cluster.chain_program = BitcoindProcess(bitcoind, txindex=bool(self._neighbours.groups))
        if web:
            self.cluster.serve_page()
        self.hub_address = self.cluster.address
        self.frontend_addresses = self.cluster.frontend_addresses
        self.frontends = self.cluster.frontends
        self._link_delay_s = topology.cluster.hosts.link_delay_s if self.frontends else 0.0
        self._links = self._link_proxy() if self._has(LinkFault) or self._link_delay_s else None
        served = (BACKEND, *self.frontends) if self._has(Rude) else ()
        self._admin = {name: ReservedPort(LOOPBACK) for name in served}
        self.onion = self._onion_site()
        by_onion = [(group, spec) for group, spec in topology.peers.items() if spec.through == ONION]
        self._by_onion = {name for group, spec in by_onion for name in node_names(group, spec)}

    async def start(self) -> None:
        await self._direct.keep_alive()
        opening = [] if self.onion is None else [self.onion.open()]
        await all_of(self._start_hub(), self._hire(), *opening)
        self.hub_id = self.cluster.node_id
        await self._populate()
        self.groups = {**self.groups, **self._others.groups, **self._neighbours.groups}
        self.versions = {**self.versions, **self._neighbours.versions}
        if self.onion is not None and self.probes_onion:
            self.onion.start_probe(self.hub_id, REGTEST_HASH)
        if self.cluster.page is not None:
            self._say("info", f"watch it at {self.cluster.page.url}")
        self._started(f"backend, {len(self.frontends)} frontends and {len(self._workers)} workers up")

    async def stop(self) -> None:
        """Sample the workers' metrics a last time, and stop all processes."""
        self.limits.lift()  # first, so that a second Ctrl-C leaves no cgroup behind
        await self._sample_workers()
        try:
            await self.workers_host.stop()
        finally:
            if self.onion is not None:
                await self.onion.close()
            standby = [self._pair.standby] if self._pair else []  # before the leader, or it would take over
            await self.cluster.stop([*self._neighbours.names, *self._others.processes, *standby])
            for path in self.limits.lift():
                self._say("bad", f"the cgroup {path} could not be removed")
            await self._direct.close()
            self._others.close()
            if self._postgres is not None:
                self._postgres.close()
            await self._neighbours.leave()
            for port in self._admin.values():
                port.close()
            self._leave_place()

    def share_clock(self) -> SharedClock:
        """A wall clock that can be moved, for all our nodes. Call it before `start`."""
        clock = self.cluster.clock = SharedClock(self._place / "clock")
        self.workers_host = LocalWorkerHost(self._supervisor, clock.path)
        return clock

    def limit_cpu(self, *, is_limited: bool) -> None:
        if is_limited:
            self.limits.apply(self._supervisor.children)
        else:
            self.limits.lift()

    async def _sample_node(self) -> None:
        self.limits.sample(self.recorder)
        self._tell_marks()
        if self.onion is not None:
            self.onion.sample()
        if (info := await answer_or_none(calls(self._api).getinfo())) is not None:
            self.gauges.backend(info, self.frontends)
            self.gauges.memory({name: self._child(name) for name in self.frontends}, info)

    def _tell_marks(self) -> None:
        """Post new marks, such as faults, as notes on the node's web page."""
        marks, self._marks_told = self.recorder.marks[self._marks_told :], len(self.recorder.marks)
        if self.cluster.page is not None:
            for mark in marks:
                self.cluster.page.note(mark.text)

    # faults

    async def kill(self, what: str) -> None:
        child = self._child(what)
        self._target_down(what)
        child.kill()

    async def restart(self, what: str) -> None:
        """Raises ProcessFailed where it does not come back."""
        self._target_down(what)
        await self._supervisor.restart(self._child(what).name)
        if self._pair is not None and what == BACKEND:
            await self._pair.led()

    async def pause(self, what: str, for_s: float) -> None:
        self._target_down(what)
        await self._child(what).pause(for_s)

    def is_up(self, what: str) -> bool:
        return self._pair.is_led if self._pair and what == BACKEND else self._child(what).is_up

    async def set_link(self, frontend: str, state: LinkState, delay_s: float = 0.0) -> None:
        """Raises CallFailed if the scenario has no link faults, since no link proxy runs then."""
        if self._links is None:
            raise CallFailed("links can be changed where the scenario has a workload `run: link`")
        total_s = self._link_delay_s + delay_s
        await self._links.call(frontend, "set", {"state": state.value, "delay_s": total_s})

    async def set_disk_delay(self, delay_s: float) -> None:
        """Raises CallFailed where the scenario has no slow disk."""
        if not self._has(SlowDisk):
            raise CallFailed("the disk can be slow where the scenario has a workload `run: slow_disk`")
        self._faults.change(commit_delay_s=delay_s)

    async def set_database_unreachable(self, *, is_unreachable: bool, leader_alone: bool = False) -> None:
        """Raises CallFailed where the scenario has no such fault."""
        if not self._has(DatabaseAway):
            raise CallFailed(
                "the database can be away where the scenario has a workload `run: database_away`"
            )
        assert not leader_alone, "the file's check leaves that to the world"
        if self._postgres is None:
            self._faults.change(is_database_away=is_unreachable)
        else:
            await self._postgres.set_unreachable(is_unreachable=is_unreachable)

    @contextmanager
    def _backend_may_exit(self) -> Iterator[None]:
        child = self._child(BACKEND)
        child.may_fail_until_s = math.inf
        try:
            yield
        finally:
            child.may_fail_until_s = time.monotonic() + STOP_GRACE_S  # it may be on its way out

    # the processes

    async def _start_hub(self) -> None:
        hub, spec = self.cluster, self.scenario.topology
        utxos_by_node = self._utxos_by_node()
        initial_utxos, is_builtin = utxos_by_node[HUB], wallet_kind(self.scenario) == "builtin"
        later_sat = self._neighbours.total_sat + is_builtin * initial_utxos.coins * initial_utxos.coin_sat
        await hub.start_chain(
            utxos_by_node | {HUB: InitialUtxos(0)} if is_builtin else utxos_by_node, later_sat
        )
        endpoint = hub.endpoint
        calls = rpc_calls(endpoint["rpc_url"], endpoint["user"], endpoint["password"])
        self.chain = chain = self._neighbours.chain(calls)
        await fill_blocks(self.chain, self.scenario)
        if spec.chain.bitcoind:
            self.versions = {CHAIN: await version(hub.chain)}
        if self._postgres is not None:
            await self._postgres.start(hub.supervisor, self._place)
        if spec.graph is not None:
            await asyncio.to_thread(self._plant, time.time)
        if self._links is not None:
            await self._links.spawn(hub.supervisor)
            await all_of(*(self.set_link(name, LinkState.OPEN) for name in self.frontends))
        lnnode = self._faults.command if self._has(wl.ClockJump) else ()
        await all_of(
            self._start_backends(),
            *(hub.start_frontend(name, self._frontend_config(name), lnnode) for name in self.frontends),
            self._neighbours.start(hub, self._say),
            self._others.start(hub),
        )
        if is_builtin:
            payer, coins = endpoint.get("miner", MINER), (initial_utxos.coins, initial_utxos.coin_sat)
            await chain.fund_builtin(HUB, self._api.call, coins, payer, partial(self._say, "bad"))

    async def _start_backends(self) -> None:
        if self._pair is not None and self._postgres is not None:
            await self._pair.start(self._postgres.url, self._backend_config)
        else:
            faulty = [*self._faults.command, "backend" if self.frontends else "standalone"]
            argv = faulty if self._has(SlowDisk | wl.HostFault | wl.BitcoindFault) else ()
            await self.cluster.start_backend(self._backend_config(BACKEND), argv)

    def _backend_config(self, name: str) -> dict[str, Any]:
        topology = self.scenario.topology
        return {
            "channels": topology.cluster.channels,
            "assume_channels_valid": topology.graph is not None,
            **self._serves_admin(name),
            **topology.cluster.backend,
            **wallet_settings(self.scenario),
            **feature_settings(self.scenario),
        }

    def _plant(self, now: Callable[[], float]) -> None:
        """Preload the graph into every database: dozens of nodes that sync it at once would be another scenario."""
        graph = self.scenario.topology.graph
        assert graph is not None
        config = BackendConfig(data_dir=str(self._place / "graph"))
        made = partial(deltas, graph, self.seed, now())
        with closing(open_store(config)) as store:
            planted = preload_graph(store, made())
        if self._postgres is not None:
            with closing(self._postgres.open()) as store:
                preload_graph(store, made())
        for name in self._utxos_by_node():
            (self._place / name).mkdir()
            shutil.copyfile(config.directory / DATABASE, self._place / name / DATABASE)
        self._say("info", f"graph of {planted.channels} channels and {planted.nodes} nodes")

    def _frontend_config(self, name: str) -> dict[str, Any]:
        config: dict[str, Any] = {
            "backend": self._backend_links,
            "max_connections": self.scenario.topology.cluster.max_connections,
            "limits_exempt": [self._generators],
            **self._serves_admin(name),
        }
        if self._links is not None:
            config["backend"] = self._link_address(name)
        if self.onion is not None:
            config |= self.onion.frontend_config(name)
        return config

    def _serves_admin(self, name: str) -> dict[str, str]:
        port = self._admin.get(name)
        return {} if port is None else {"admin": join_address(LOOPBACK, port.number)}

    @property
    def _backend_links(self) -> list[str]:
        return self._pair.links if self._pair else [self.cluster.link]

    def _link_proxy(self) -> RemoteProcess:
        addresses = {name: self._link_address(name) for name in self.frontends}
        return RemoteProcess(LINKS, link_proxy.main, ",".join(self._backend_links), addresses)

    def _link_address(self, name: str) -> str:
        return f"unix:{self._place / name}.link"

    # the peers

    def _utxos_by_node(self) -> dict[str, InitialUtxos]:
        coins = wallets(self.scenario.topology)
        return {
            name: InitialUtxos(*coins[name]) for name in (HUB, *self._others.nodes)
        } | super()._utxos_by_node()

    def _node_config(self, name: str) -> dict[str, Any]:
        config = peer_config(self._place, name, self.cluster.endpoint, FLUSH_INTERVAL_S)
        topology = self.scenario.topology
        config["backend"] |= peer_settings(self.scenario, name, self.hub_id)
        config["backend"]["assume_channels_valid"] = topology.graph is not None
        if self.onion is not None and name in self._by_onion:
            config["backend"]["tor"] = self.onion.peer_config()
        return config

    def _swarm_config(self, spec: PeersSpec) -> dict[str, Any]:
        return {
            "hub_id": self.hub_id,
            **self._way(spec),
            "chain_hash": REGTEST_HASH,
            "http": [join_address(LOOPBACK, port.number) for port in self._admin.values()],
        }

    def _way(self, spec: PeersSpec) -> dict[str, Any]:
        if spec.through == DIRECT:
            return {"addresses": list(self.frontend_addresses.values()) or [self.hub_address]}
        assert self.onion is not None, (
            "the file's check let nobody through to an onion service that is not there"
        )
        return {"addresses": [self.onion.address], "socks": self.onion.socks}

    # the onion service

    def _onion_site(self) -> "RunOnionService | None":
        """Raises Refused if the scenario has an onion service and tor is not installed."""
        settings = self.scenario.topology.cluster.tor
        if settings is None:
            return None
        require_tor("topology.cluster.tor")
        from lnsim.stages.onion.site import RunOnionService  # noqa: PLC0415 - what it imports is of an extra

        supervisor = self._supervisor
        return RunOnionService(settings, self._place, self.frontends, supervisor, self.recorder, self._say)

    def _target_down(self, what: str) -> None:
        if self.onion is not None and what in self.frontends:
            self.onion.target_down()

    # sampling

    async def footprint(self) -> dict[str, float]:
        found: Counter[str] = Counter()
        for name in (BACKEND, *self.frontends):
            row = BACKEND if name == BACKEND else "frontends"
            found.update({f"{row}.{what}": each for what, each in footprint(self._child(name).pid).items()})
        if self._postgres is None:  # without the write-ahead log, which has a fixed size
            found[DATABASE_BYTES] = (self._place / HUB / DATABASE).stat().st_size
        return dict(found)

    async def cost_of(self, call: Callable[[], Awaitable[object]]) -> float:
        """CPU time in seconds."""
        pid = self._child(BACKEND).pid
        before_s = cpu_s(pid)
        await call()
        return cpu_s(pid) - before_s

    def rows(self) -> dict[str, Sequence[MeasuredProcess]]:
        children = self._supervisor.children
        rows: dict[str, Sequence[MeasuredProcess]] = {
            BACKEND: [children[name] for name in BACKENDS if name in children]
        }
        single = (*self.frontends, *self._others.processes, CHAIN, LINKS)
        rows |= {name: [children[name]] for name in single if name in children}
        if self._postgres is not None and postgres.NAME in children:
            rows[postgres.NAME] = [self._postgres]
        of_tor = {} if self.onion is None else self.onion.rows()
        return {**rows, **of_tor, **self._neighbours.rows(), **super().rows()}

    def _child(self, what: str) -> ChildProcess:
        """Raises CallFailed for a name that no process has."""
        if self._pair is not None:
            what = {BACKEND: self._pair.leader, STANDBY: self._pair.standby}.get(what, what)
        known = *BACKENDS, *self.frontends, *self._neighbours.names, *self._others.processes
        if what not in known or what not in self._supervisor.children:
            raise CallFailed(f"no process {what}; there are {BACKEND} and {', '.join(self.frontends)}")
        return self._supervisor.children[what]

    def _has(self, kind: type | UnionType) -> bool:
        return any(isinstance(workload, kind) for workload in self.scenario.workloads)


# Peers that are clusters themselves, as real processes beside the node under test and on its chain.


class PeerClusters:
    """The peers that are clusters. `start` once the chain is up; `close` once their processes are stopped."""

    def __init__(self, topology: Topology, listen: str) -> None:
        groups = clustered(topology).items()
        self.nodes = {name: spec for group, spec in groups for name in node_names(group, spec)}
        self.processes = other_processes(topology)
        self.groups: Mapping[str, PeerGroup] = {}
        self._topology = topology
        self._listen = listen
        self._ports = {name: ReservedPort(listen) for name in self.nodes}

    async def start(self, hub: NodeUnderTest) -> None:
        """Raises ProcessFailed."""
        peers = await all_of(*(self._start(hub, name) for name in self.nodes))
        self.groups = groups_of(self._topology, {peer.name: peer for peer in peers})

    def close(self) -> None:
        for port in self._ports.values():
            port.close()

    async def _start(self, hub: NodeUnderTest, name: str) -> ClusteredPeer:
        backend, *frontends = process_names(name, self.nodes[name].frontends)
        address = join_address(self._listen, self._ports[name].number)
        config = peer_config(hub.directory, name, hub.endpoint, FLUSH_INTERVAL_S)["backend"] | {
            "announce_addresses": [address],
            **node_settings(self._topology, name),
            "assume_channels_valid": self._topology.graph is not None,
        }
        argv = [*hub.command("lnnode"), "backend", hub.write(backend, config)]
        ready = (await hub.supervisor.start(backend, argv, restart=True)).ready
        own = {"listen": address, "backend": ready["link"], "limits_exempt": [self._listen]}
        await all_of(*(hub.start_frontend(frontend, own) for frontend in frontends))
        return ClusteredPeer(name, ready["node_id"], address, NodeApiClient(ready["api"]))
