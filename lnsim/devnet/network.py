"""A kept network while it runs: builds or resumes it, and starts and stops its processes one by one."""

import asyncio
import os
import shutil
import signal
import time
from collections.abc import AsyncIterator, Callable, Collection, Coroutine, Iterator, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager, closing, contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec
from msgspec.structs import replace

from lnsim.chain.chain_control import ChainControl, rpc_calls
from lnsim.chain.fee_market import MarketFeerates
from lnsim.chain.model import in_coins
from lnsim.devnet import copies, process_tree, real_nodes
from lnsim.devnet.directory import MARKER, RUN_KIND, RUNNING, NetworkDirectory, Running
from lnsim.devnet.nodes import CHAIN, PROGRAMS, ChildFactory, NetworkNode, NodeFactory, scenario_of
from lnsim.devnet.port_book import PortBook
from lnsim.metrics.recorder import MetricsRecorder, MetricsSnapshot
from lnsim.peers.foreign.bitcoind import MINER as BITCOIND_MINER
from lnsim.peers.foreign.bitcoind import cli_for
from lnsim.peers.foreign.core_lightning import CoreLightningDriver
from lnsim.peers.foreign.driver import BitcoindAccess, require
from lnsim.peers.hub import COINBASE_SAT, MATURITY, MAX_OUTPUTS, MINER, SPARE_BLOCKS
from lnsim.peers.worker.pool import SwarmHandle, SwarmShard
from lnsim.peers.worker.worker import WORKER
from lnsim.process.api_client import CallFailed, ChainRpcClient, calls
from lnsim.process.clock import SharedClock
from lnsim.process.fork_server import ForkedChild, ForkServer
from lnsim.process.json_lines import RemoteProcess
from lnsim.process.process import RESTART_PAUSE_S, STOP_GRACE_S, ChildProcess, ProcessFailed, Supervisor
from lnsim.process.run_directory import make_run_directory, remove_run_directory
from lnsim.process.waiting import all_of, wait_until
from lnsim.scenario.background_graph import deltas, preload_graph
from lnsim.scenario.clusters import other_processes, process_names
from lnsim.scenario.model import DIRECT, OURS, PeersSpec, Scenario
from lnsim.scenario.network import node_names, wallet_kind, wallets
from lnsim.scenario.stage import MAX_VIOLATIONS, PeerGroup, fill_blocks
from lnsim.scenario.workloads import BACKEND, HUB
from lnsim.stages.cluster.cpu_limits import CpuLimits
from lnsim.stages.cluster.host_faults import ProcessFaults
from lnsim.stages.onion.needed import require_tor
from node.backend.store.identity import CHAIN_HASHES
from node.backend.store.sqlite_store import DATABASE, SqliteStore
from node.errors import Refused
from node.inputs.text import quoted
from node.runtime.private_files import write_private

if TYPE_CHECKING:
    from lnsim.stages.onion.site import RunOnionService

Say = Callable[[str, str], None]  # info, good, bad or fault, and the text

SETTLE_S = 30.0  # for channels to be usable, or a block to be seen
FUNDS_S = 120.0
ANSWER_S = 5.0
POLL_S = 0.1
REDIAL_S = 2.0
REAL_STOP_GRACE_S = 20.0
MAX_TIP_AGE_S = 5_400  # LND takes itself for unsynced at two hours, and does not finish its start
MAX_LOG_BYTES = 20 << 20  # then it is rotated, at its process's next start
MAX_CAUSE_CHARACTERS = 300  # of the last line of a log
OPEN = "normal"  # a channel's phase


class KeptNetwork:
    """`start`, use, `stop`, with the directory locked. A process that ends is reported, and stays down."""

    def __init__(
        self,
        directory: NetworkDirectory,
        forks: ForkServer,
        say: Say,
        hosts: Sequence[str] = (),
        *,
        is_copy: bool = False,
    ) -> None:
        """`hosts`: addresses for the certificates. `is_copy`: of a snapshot, for a test. Raises Refused."""
        self.directory = directory
        self.manifest = directory.read_manifest()
        self.complaints: list[str] = []
        self.nodes: dict[str, NetworkNode] = {}
        self.swarms: dict[str, PeerGroup] = {}
        self.factories: dict[str, ChildFactory] = {}  # by process
        self.onion: RunOnionService | None = None
        self.restarts_killed = False  # a backend or frontend that something else has killed
        copies.detach(directory, self.manifest, say)
        self._forks, self._tell, self._hosts = forks, say, hosts
        self._is_copy = is_copy or bool(self.manifest.originals)
        self._spikes = 0
        self._sessions: dict[str, int] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._starting: set[str] = set()
        self._swarm_processes: dict[str, RemoteProcess] = {}
        if (last := directory.read_running()) and (count := self._kill_sessions(last.sessions)):
            say("info", f"ended {count} processes that the last run had left")
        self._read_plan()
        topology = self.plan.topology
        bitcoind = require("bitcoind", "topology.chain.bitcoind") if topology.chain.bitcoind else None
        self._limits = CpuLimits(topology.cluster, partial(self.say, "bad"))
        with ExitStack() as held:
            copies.keep_originals_stopped(self.manifest, self.plan, held)
            self.book = held.enter_context(closing(PortBook(self.manifest)))
            self.run_directory = make_run_directory(RUN_KIND)
            held.callback(remove_run_directory, self.run_directory)
            (self.run_directory / "network").symlink_to(directory.path)
            directory.logs.mkdir(exist_ok=True)
            self._held = held.pop_all()
        self.supervisor = Supervisor(directory.logs, lambda _kind, _text: None)  # see _on_exit
        self.bitcoind = BitcoindAccess(
            port=self.book.port("chain.rpc"),
            user="lnsim",
            password=self.book.password(CHAIN),
            zmq_blocks=f"tcp://{self.book.address('chain.zmq_block')}",
            zmq_transactions=f"tcp://{self.book.address('chain.zmq_tx')}",
            cli=cli_for(bitcoind),
        )
        self.rpc_url = f"http://{self.book.address('chain.rpc')}"

    @property
    def scenario(self) -> Scenario:
        return scenario_of(self.plan)

    @property
    def hub(self) -> NetworkNode:
        return self.nodes[HUB]

    @property
    def frontends(self) -> list[str]:
        return process_names(HUB, self.plan.topology.cluster.frontends)[1:]

    @property
    def frontend_addresses(self) -> dict[str, str]:
        return {name: self.book.address(f"{name}.own") for name in self.frontends}

    @property
    def login_url(self) -> str:
        return self.rpc_url.replace("://", f"://{self.bitcoind.user}:{self.bitcoind.password}@")

    @property
    def rpc(self) -> ChainRpcClient:
        return self.bitcoind.wallet(None)

    @property
    def miner(self) -> ChainRpcClient:
        return self.bitcoind.wallet(BITCOIND_MINER if self.plan.topology.chain.bitcoind else MINER)

    def chain_control(self) -> ChainControl:
        """A new one each time, since it remembers the fee estimates to return to."""
        return ChainControl(rpc_calls(self.rpc_url, self.bitcoind.user, self.bitcoind.password))

    def say(self, kind: str, text: str) -> None:
        if kind == "bad" and len(self.complaints) < MAX_VIOLATIONS:
            self.complaints.append(text)
        self._tell(kind, text)

    def node(self, name: str) -> NetworkNode:
        """A node that runs. Raises Refused."""
        if name not in self.nodes:
            raise Refused(f"there is no node {quoted(name)}; there are: {', '.join(self.nodes)}")
        if not self.is_up(self.nodes[name].main_process):
            raise Refused(f"{name} is not running; `lnsim net start {name}` starts it")
        return self.nodes[name]

    def running_nodes(self) -> list[NetworkNode]:
        return [node for node in self.nodes.values() if self.is_up(node.main_process)]

    def is_up(self, process: str) -> bool:
        return process in self.supervisor.children and self.supervisor.children[process].is_up

    def is_shared(self, process: str) -> bool:
        return sum(process in node.processes for node in self.nodes.values()) > 1

    def processes_of(self, name: str) -> list[str]:
        """Those that stop and start with this process or node. Raises Refused."""
        if name in self.factories:
            node = self.nodes.get(name)
            return list(node.processes) if node is not None else [name]
        if name not in self.nodes:
            names = ", ".join(dict.fromkeys([*self.nodes, *self.factories]))
            raise Refused(f"there is no node or process {quoted(name)}; there are: {names}")
        if self.is_shared(process := self.nodes[name].main_process):
            raise Refused(f"{name} shares the process {process} with other peers; name that")
        return list(self.nodes[name].processes)

    def save(self) -> None:
        self.directory.write(self.manifest)
        self.directory.write(self.plan)
        self._write_peer_addresses()

    def _write_peer_addresses(self) -> None:
        addresses = copies.PeerAddresses(
            {node.node_id: node.address for node in self.nodes.values()}, self._is_copy
        )
        write_private(self.run_directory / copies.PEER_ADDRESSES, msgspec.json.encode(addresses))

    # The whole network

    async def start(self) -> None:
        """Start every process. If the plan is not built, fund the wallets; the caller then opens the channels.

        Raises ProcessFailed, CallFailed, Refused.
        """
        self._note_sessions()
        if not self.plan.is_built:  # a first start that was cut short begins again
            for part in (CHAIN, "nodes"):
                shutil.rmtree(self.directory.state / part, ignore_errors=True)
            self.plan.node_ids, self.plan.runes = {}, {}
        self._load_nodes()
        self._write_peer_addresses()
        await self.start_process(CHAIN)
        if self.plan.is_built:
            await self.freshen_tip()
            await all_of(*map(self._start_or_report, self.factories.keys() - {CHAIN}))
            await self.reconnect()
        else:
            await self._first_start()
        for group, spec in self.plan.topology.peers.items():
            if spec.channels is None:
                await self.add_swarm(group, spec)
        self.save()
        if self._is_copy and any(node.driver for node in self.nodes.values()):  # they know only the old ports
            self.in_background(self._keep_connected())

    def limit_cpu(self) -> None:
        self._limits.apply(self.supervisor.children)

    async def stop(self) -> None:
        self._limits.lift()
        await self._stop_processes(kill=False)
        (self.directory.path / RUNNING).unlink(missing_ok=True)
        self._held.close()

    async def while_frozen(self, copy: Callable[[], None]) -> None:
        """Copy files while no process runs."""

        def work() -> None:
            with process_tree.frozen(list(self._sessions.values()), self.directory.path):
                copy()

        await asyncio.to_thread(work)

    async def restore(self, snapshot: NetworkDirectory) -> None:
        """Raises as `start` does."""
        plan = snapshot.read_plan()
        assert plan is not None
        _require_programs(plan.topology.peers)
        copies.keep_originals_stopped(self.manifest, plan, self._held)
        await self._stop_processes(kill=True)
        await asyncio.to_thread(self.directory.restore, snapshot)
        has_lnd_api = HUB in self.plan.lnd_apis  # as this run was started
        self._read_plan()
        self.plan.serve_lnd_api_of_hub(is_served=has_lnd_api)
        await self.start()

    def in_background(self, work: Coroutine[Any, Any, None]) -> None:
        """Until the processes are stopped."""
        self._tasks.add(task := asyncio.create_task(work))
        task.add_done_callback(self._tasks.discard)

    def _read_plan(self) -> None:
        plan = self.directory.read_plan()
        assert plan is not None, "written before the first start"
        _require_programs(plan.topology.peers)
        self.plan = plan

    def _load_nodes(self) -> None:
        self.factory = NodeFactory(
            self.directory, self.run_directory, self.plan, self.book, self._forks, self.bitcoind
        )
        self.factory.hosts = self._hosts
        self.clock = SharedClock(self.factory.clock)
        self.faults = ProcessFaults(self.factory.clock.parent, self._backend_may_exit)
        self.clock.advance(self.plan.clock_offset_s)
        self.nodes, self.swarms, self.factories = {}, {}, {CHAIN: self._chain_child}
        self._load_node(HUB, None)
        for group, spec in self.scenario.topology.peers.items():
            for name in node_names(group, spec) if spec.channels is not None else ():
                self._load_node(name, spec, may_share=True)

    def _load_node(self, name: str, spec: PeersSpec | None, *, may_share: bool = False) -> NetworkNode:
        node = self.nodes[name] = self.factory.make(name, spec, may_share=may_share)
        self.factories |= node.processes
        if node.lnd_directory and real_nodes.discard_certificate_without(node.lnd_directory, self._hosts):
            self.say(
                "info", f"{name} gets a new TLS certificate, since its old one lacks an address of --listen"
            )
        return node

    async def _chain_child(self) -> ChildProcess:
        place, logs = self.directory.state / CHAIN, self.directory.logs
        place.mkdir(exist_ok=True)
        if self.plan.topology.chain.bitcoind:
            return real_nodes.bitcoind_child(place, logs, self.bitcoind)
        shutil.rmtree(self.run_directory / CHAIN, ignore_errors=True)
        options = {
            "storage": str(place),
            "datadir": str(self.run_directory / CHAIN),
            "blocks": self._first_blocks(),
            "user": self.bitcoind.user,
            "password": self.bitcoind.password,
            "rpc_port": self.bitcoind.port,
            "zmq_port": self.book.port("chain.zmq_block"),
            "zmq_tx_port": self.book.port("chain.zmq_tx"),
        }
        return ForkedChild(CHAIN, self._forks, logs, f"{PROGRAMS}:chain", options)

    def _first_blocks(self) -> int:
        total_sat = sum(count * sat for count, sat in wallets(self.scenario.topology).values())
        return MATURITY + SPARE_BLOCKS + total_sat // COINBASE_SAT

    async def _first_start(self) -> None:
        topology = self.scenario.topology
        if topology.chain.bitcoind:
            await self.rpc.call("createwallet", BITCOIND_MINER)
            address = await self.miner.call("getnewaddress")
            await self.rpc.call("generatetoaddress", self._first_blocks(), address)
        await fill_blocks(self.chain_control(), self.scenario)
        if topology.graph is not None:
            await asyncio.to_thread(self._plant_graph, time.time)
        if topology.cluster.tor is not None:
            await self._open_onion_service()
        await self._first_start_of([self.hub])  # a peer's settings may name the hub's id
        await self._first_start_of([node for node in self.nodes.values() if node is not self.hub])
        await self._fund(wallets(topology))

    async def _first_start_of(self, nodes: Sequence[NetworkNode]) -> None:
        for node in nodes:
            if node.implementation == OURS and node.name not in await self.rpc.call("listwallets"):
                await self.rpc.call("createwallet", node.name)
        await all_of(
            *map(self.start_process, {process: None for node in nodes for process in node.processes})
        )
        for node in nodes:
            node_id = node.driver.node_id if node.driver else (await calls(node).getinfo())["node_id"]
            node.node_id = self.plan.node_ids[node.name] = node_id
            if isinstance(node.driver, CoreLightningDriver):
                self.plan.runes[node.name] = (await node.driver.call("createrune"))["rune"]

    def _plant_graph(self, now: Callable[[], float]) -> None:
        graph = self.plan.topology.graph
        assert graph is not None
        database = self.directory.node(HUB) / DATABASE
        with closing(SqliteStore(database)) as store:
            preload_graph(store, deltas(graph, self.plan.seed, now()))
        for node in self.nodes.values():
            if node.implementation == OURS and node is not self.hub:
                shutil.copyfile(database, self.directory.node(node.name) / DATABASE)

    async def _open_onion_service(self) -> None:
        require_tor("topology.cluster.tor")
        from lnsim.stages.onion.site import RunOnionService  # noqa: PLC0415 - what it imports is of an extra

        settings, recorder = self.plan.topology.cluster.tor, MetricsRecorder(time.monotonic)
        assert settings is not None
        onion = self.onion = RunOnionService(
            settings, self.run_directory, self.frontends, self.supervisor, recorder, self.say
        )
        self.factory.onion_frontend, self.factory.onion_peer = onion.frontend_config, onion.peer_config
        await onion.open()

    async def _stop_processes(self, *, kill: bool) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        if self.onion is not None:
            await self.onion.close()
        await self.stop_processes(self.supervisor.children.keys() - {CHAIN}, kill=kill)
        await self.stop_processes([CHAIN], kill=kill)
        await self.supervisor.stop()
        self.supervisor.children.clear()
        for node in self.nodes.values():
            if node.driver is not None:
                await node.driver.leave()

    # Nodes

    async def add_node(self, name: str, spec: PeersSpec, *, has_lnd_api: bool) -> NetworkNode:
        """Start and fund a new node. Raises as `start` does, and then the network is without it."""
        _require_programs({name: spec})
        plan, topology = self.plan, self.plan.topology
        shutil.rmtree(self.directory.node(name), ignore_errors=True)  # of an attempt that was cut short
        plan.topology = replace(topology, peers=topology.peers | {name: spec})
        plan.unnumbered.append(name)
        plan.lnd_apis += [name] * has_lnd_api
        node = self._load_node(name, spec)
        try:
            await self._first_start_of([node])
        except BaseException:
            await self.stop_processes(node.processes, kill=True)
            if node.driver is not None:
                await node.driver.leave()
            for process in self.nodes.pop(name).processes:
                del self.factories[process]
            plan.topology, plan.lnd_apis = topology, [other for other in plan.lnd_apis if other != name]
            plan.unnumbered.remove(name)
            raise
        self.save()
        await self._fund({name: wallets(self.scenario.topology)[name]})
        return node

    async def add_swarm(self, group: str, spec: PeersSpec) -> None:
        """A process with light peers, which keep nothing. Raises ProcessFailed, CallFailed."""
        remote = RemoteProcess(group, f"{PROGRAMS}:light_peers", str(self.factory.clock))
        self._swarm_processes[group] = remote
        self.swarms[group] = PeerGroup(
            group, spec, swarm=SwarmHandle(group, [SwarmShard(remote, spec.count)])
        )

        async def child() -> ChildProcess:
            return remote.forked(self._forks, self.directory.logs)

        self.factories[group] = child
        await self.start_process(group)

    async def remove_swarm(self, group: str, recorder: MetricsRecorder) -> None:
        """What its peers have counted is added to `recorder`."""
        with suppress(CallFailed, TimeoutError):
            async with asyncio.timeout(ANSWER_S):
                stats = await self._swarm_processes[group].call(WORKER, "stats", {})
                recorder.merge(MetricsSnapshot.from_plain(stats["snapshot"]))
        await self.stop_processes([group])
        del self.swarms[group], self.factories[group], self._swarm_processes[group]

    async def _populate(self, group: PeerGroup) -> None:
        assert isinstance(group.swarm, SwarmHandle)
        spec, way = (
            group.spec,
            dict[str, Any](addresses=[*self.frontend_addresses.values()] or [self.hub.address]),
        )
        if spec.through != DIRECT and self.onion is not None:
            way = {"addresses": [self.onion.address], "socks": self.onion.socks}
        config = {"hub_id": self.hub.node_id, "chain_hash": CHAIN_HASHES["regtest"].hex(), **way}
        config |= {"ping_interval_s": spec.ping_interval_s, "listens": spec.listens}
        await group.swarm.start(self.plan.seed, config, spec.latency_s)
        await group.swarm.call("connect", per_s=spec.connect_per_s)

    async def new_address(self, node: NetworkNode) -> str:
        if node.driver is not None:
            return await node.driver.new_address()
        return (await calls(node).newaddress())["address"]

    async def wallet_sat(self, node: NetworkNode) -> int:
        if node.driver is not None:
            return await node.driver.wallet_sat()
        if node is not self.hub or wallet_kind(self.scenario) != "builtin":
            return await self.chain_control().wallet_msat(node.name) // 1_000
        balance = await calls(node).wallet()
        return balance["confirmed_sat"] + balance["unconfirmed_sat"]

    async def _fund(self, utxos: Mapping[str, tuple[int, int]]) -> None:
        """`utxos`: their number and size, by node."""
        outputs = [
            (await self.new_address(self.nodes[name]), in_coins(sat))
            for name, (count, sat) in utxos.items()
            for _ in range(count)
        ]
        for first in range(0, len(outputs), MAX_OUTPUTS):
            await self.miner.call("sendmany", "", dict(outputs[first : first + MAX_OUTPUTS]))
            await self.mine(1)

        async def are_funded() -> bool:
            return all(
                [await self.wallet_sat(self.nodes[name]) >= n * sat for name, (n, sat) in utxos.items()]
            )

        await wait_until(are_funded, FUNDS_S, "every wallet has its coins", POLL_S)

    # The chain

    async def mine(self, blocks: int) -> int:
        """Returns the height once the running nodes have seen it, or have had their time."""
        height = await self.chain_control().mine(blocks)

        async def has_seen(node: NetworkNode) -> bool:
            if not self.is_up(node.main_process):
                return True
            seen = (
                await node.driver.height() if node.driver else (await calls(node).getinfo())["block_height"]
            )
            return seen >= height

        async def follow(node: NetworkNode) -> None:
            try:
                async with asyncio.timeout(limit_s := SETTLE_S + blocks / 5):
                    await wait_until(partial(has_seen, node), limit_s, "", POLL_S)
            except (CallFailed, TimeoutError):
                self.say("info", f"{node.name} has not seen block {height} yet")

        await all_of(*map(follow, self.nodes.values()))
        return height

    @asynccontextmanager
    async def spiking_fees(self) -> AsyncIterator[None]:
        """Fees return to what they were after the last such block. That is stored first, for a kill or a snapshot."""
        self._spikes += 1
        try:
            if self.plan.fees_after_spike is None:
                await self.keep_fees()
            yield
        finally:
            self._spikes -= 1
            with suppress(CallFailed):  # then at the chain's next start
                await self._end_fee_spike()

    async def keep_fees(self) -> None:
        """Today's fees are those that hold after a spike, if there is one."""
        if self._spikes:
            self.plan.fees_after_spike = msgspec.convert(
                await self.rpc.call("getlastingfees"), MarketFeerates, str_keys=True
            )
            self.save()

    async def _end_fee_spike(self) -> None:
        if (fees := self.plan.fees_after_spike) is not None and not self._spikes:
            await self.rpc.call("setlastingfees", msgspec.to_builtins(fees, str_keys=True))
            self.plan.fees_after_spike = fees if self._spikes else None
            self.save()

    async def freshen_tip(self, now: Callable[[], float] = time.time, *, for_new_node: bool = False) -> None:
        """Mine an empty block if another implementation would take the tip for stale."""
        if (
            for_new_node
            or self.plan.topology.chain.bitcoind
            or any(node.driver for node in self.nodes.values())
        ):
            header = await self.rpc.call("getblockheader", await self.rpc.call("getbestblockhash"))
            if now() - header["time"] > MAX_TIP_AGE_S:
                await self.chain_control().mine_only([])

    # Processes

    async def start_process(self, name: str) -> None:
        """Returns once it is ready; at once if it runs or is starting. Raises ProcessFailed."""
        before = self.supervisor.children.get(name)
        if name in self._starting or self.is_up(name):
            return
        self._starting.add(name)
        try:
            await self.stop_processes([name], kill=True)  # and what it has left, such as plugins
            log = self.directory.logs / f"{name}.log"
            if log.exists() and log.stat().st_size > MAX_LOG_BYTES:
                log.replace(log.with_suffix(".log.1"))
            child = await self.factories[name]()
            child.environment = {**child.environment, MARKER: str(self.directory.path)}
            child.on_spawn = partial(self._on_spawn, name)
            child.on_exit.append(self._on_exit)
            try:
                await self.supervisor.supervise(child)
            except ProcessFailed:
                await self.stop_processes([name], kill=True)
                raise
        finally:
            self._starting.discard(name)
        if name == CHAIN:
            await self._end_fee_spike()
        if name in self.swarms:
            await self._populate(self.swarms[name])
        if before is not None and self.plan.is_built:
            self.say("good", f"{name} is up again, pid {child.pid}")

    async def stop_processes(self, names: Collection[str], *, kill: bool = False) -> None:
        """Returns once they are gone."""

        async def stop(child: ChildProcess) -> None:
            child.stopping = True
            if kill:
                child.kill()
            elif child.pid is not None:
                with suppress(ProcessLookupError):
                    os.kill(child.pid, signal.SIGCONT)  # a workload may have paused it
            await child.stop(STOP_GRACE_S if isinstance(child, ForkedChild) else REAL_STOP_GRACE_S)
            if (session := self._sessions.pop(child.name, None)) and not isinstance(child, ForkedChild):
                await asyncio.to_thread(self._kill_sessions, [session])

        children = self.supervisor.children
        await asyncio.gather(*(stop(children[name]) for name in names if name in children))

    @contextmanager
    def _backend_may_exit(self) -> Iterator[None]:
        try:
            yield
        finally:
            self.restart_later(BACKEND)

    def restart_later(self, name: str) -> None:
        """As a service manager would."""

        async def restart() -> None:
            await asyncio.sleep(RESTART_PAUSE_S)
            await self._start_or_report(name)

        self.in_background(restart())

    async def _start_or_report(self, name: str) -> None:
        try:
            await self.start_process(name)
        except (ProcessFailed, CallFailed, Refused) as failure:
            lines = str(failure).strip().splitlines()
            cause = f": {lines[-1][:MAX_CAUSE_CHARACTERS]}" if lines[1:] else ""
            self.say("bad", f"{lines[0]}{cause}; see `lnsim net logs {name}`")

    def _on_spawn(self, name: str, pid: int) -> None:
        self._sessions[name] = pid
        self._limits.add(name, pid)
        self._note_sessions()

    def _on_exit(self, child: ChildProcess, status: int) -> None:
        if child.stopping:
            return
        text = f"{child.name} ended with status {status}"
        clusters = {BACKEND, *self.frontends, *other_processes(self.scenario.topology)}
        if self.restarts_killed and status == -signal.SIGKILL and child.name in clusters:
            self.say("info", f"{text}, and is started again")
            self.restart_later(child.name)
        else:
            self.say("bad", f"{text}; `lnsim net start {child.name}` starts it again")

    def _note_sessions(self) -> None:
        """For the next start, in case this process is killed."""
        socket = str(self.run_directory / "control.sock")
        self.directory.write(Running(os.getpid(), socket, [self._forks.pid, *self._sessions.values()]))

    def _kill_sessions(self, sessions: Collection[int]) -> int:
        return process_tree.kill_sessions(sessions, self.directory.path)

    # Connections

    async def channels(self, node: NetworkNode) -> list[Any] | None:
        """None if it does not answer."""
        with suppress(CallFailed, TimeoutError):
            async with asyncio.timeout(ANSWER_S):
                return list(await node.call("channels"))
        return None

    async def reconnect(self, timeout_s: float = SETTLE_S) -> None:
        """Wait until the open channels between running nodes are usable. A node's own redial may take minutes."""
        loop = asyncio.get_running_loop()
        deadline_s, dial_s = loop.time() + timeout_s, loop.time()
        while pairs := await self._unusable_pairs():
            if loop.time() > deadline_s:
                names = ", ".join(f"{one.name}-{other.name}" for one, other in pairs)
                self.say("info", f"not usable yet: the channels of {names}")
                return
            if loop.time() >= dial_s:
                await all_of(*(self._dial(*pair) for pair in pairs))
                dial_s = loop.time() + REDIAL_S
            await asyncio.sleep(POLL_S)

    async def _unusable_pairs(self) -> list[tuple[NetworkNode, NetworkNode]]:
        """The second of a pair is to be dialled."""
        is_reachable = not self.frontends or any(map(self.is_up, self.frontends))
        nodes = {node.node_id: node for node in self.running_nodes() if is_reachable or node is not self.hub}
        ends: dict[str, list[tuple[NetworkNode, Any]]] = {}
        for node, channels in zip(
            nodes.values(), await all_of(*map(self.channels, nodes.values())), strict=True
        ):
            for channel in channels or ():
                if channel["phase"] == OPEN:
                    ends.setdefault(channel["channel_id"], []).append((node, channel))
        both = (
            pair for pair in ends.values() if len(pair) == 2 and not all(end["usable"] for _, end in pair)
        )
        return list(dict.fromkeys((later, earlier) for (earlier, _), (later, _) in both))

    async def _dial(self, node: NetworkNode, peer: NetworkNode) -> None:
        with suppress(CallFailed, TimeoutError):
            async with asyncio.timeout(ANSWER_S):
                await calls(node).connect(node_id=peer.node_id, address=peer.address)

    async def _keep_connected(self) -> None:
        while True:
            await asyncio.sleep(REDIAL_S / 2)
            await all_of(*(self._dial(*pair) for pair in await self._unusable_pairs()))


def _require_programs(peers: Mapping[str, PeersSpec]) -> None:
    for group, spec in peers.items():
        if spec.implementation != OURS:
            real_nodes.program_of(spec.implementation, group)
