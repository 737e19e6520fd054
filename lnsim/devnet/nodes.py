"""The nodes of a kept network, and how each of their processes is configured."""

import math
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import asdict, replace

from lnsim.devnet import real_nodes
from lnsim.devnet.directory import NetworkDirectory, Plan
from lnsim.devnet.port_book import PortBook
from lnsim.peers.foreign.driver import BitcoindAccess, NodeDriver
from lnsim.peers.foreign.node import ExternalNodeAdapter
from lnsim.peers.hub import FLUSH_INTERVAL_S
from lnsim.process.api_client import CallableNode, CallUnanswered, NodeApiClient
from lnsim.process.fork_server import ForkedChild, ForkServer
from lnsim.process.json_lines import RemoteProcess
from lnsim.process.ports import LOOPBACK
from lnsim.process.process import ChildProcess, ExternalProgram
from lnsim.scenario.clusters import process_names
from lnsim.scenario.model import ONION, OURS, PeersSpec, Scenario
from lnsim.scenario.network import (
    SinglePeerSpec,
    feature_settings,
    node_names,
    peer_settings,
    wallet_settings,
)
from lnsim.scenario.workloads import ANY_FRONTEND, BACKEND, HUB
from node.errors import Invalid, Refused
from node.inputs.addresses import MAX_SOCKET_PATH_BYTES
from node.inputs.text import quoted
from node.runtime.private_files import write_private

PROGRAMS = "lnsim.devnet.programs"
CHAIN, LINKS, LND_API = "chain", "links", "lnd-api"  # processes
RESERVED_NAMES = frozenset({CHAIN, LINKS, HUB, BACKEND, ANY_FRONTEND, "network", "web"})
MAX_OWN_PROCESSES = 24  # of peers, at 30 MB each; further ones share processes
PEERS_PER_SHARED_PROCESS = 64
LONGEST_SOCKET = "regtest/lightning-rpc"

ChildFactory = Callable[[], Awaitable[ChildProcess]]


def scenario_of(plan: Plan) -> Scenario:
    peers = {
        group: SinglePeerSpec(**asdict(spec)) if group in plan.unnumbered else spec
        for group, spec in plan.topology.peers.items()
    }
    return Scenario(duration_s=1, modes=("cluster",), topology=replace(plan.topology, peers=peers))


def check_name(name: str, taken: Collection[str]) -> None:
    """Raises Invalid."""
    if name.lower() in {*RESERVED_NAMES, *map(str.lower, taken)}:
        raise Invalid(f"name: {quoted(name)} is that of another node or a process; choose another")


def check_plan(plan: Plan, *, is_kept: bool) -> None:
    """Of a new network. Raises Refused."""
    topology = scenario_of(plan).topology
    if is_kept and (reason := real_nodes.reason_not_to_keep(topology)):
        raise Refused(f"--dir: {reason}")
    taken = set(process_names(HUB, topology.cluster.frontends))
    for group, spec in topology.peers.items():
        if spec.implementation != OURS:
            real_nodes.program_of(spec.implementation, f"topology.peers.{group}.implementation")
        for name in [group] if spec.channels is None else node_names(group, spec):
            check_name(name, taken)
            taken.add(name)


class NetworkNode:
    """Implements `lnsim.scenario.stage.PeerNode`. The first of its `processes` answers its calls."""

    def __init__(self, name: str, implementation: str, address: str, node_id: str) -> None:
        self.name = name
        self.implementation = implementation
        self.address = address
        self.node_id = node_id
        self.processes: dict[str, ChildFactory] = {}
        self.driver: NodeDriver | None = None  # of another implementation
        self.api = self.api_password = self.api_socket = self.config = ""  # of ours
        self.lnd_directory: Path | None = None  # with tls.cert and the macaroons
        self.client: CallableNode | None = None

    @property
    def main_process(self) -> str:
        return next(iter(self.processes))

    async def call(self, name: str, **arguments: Any) -> Any:
        """Raises CallFailed."""
        if self.client is None:
            raise CallUnanswered(f"{self.name} has not started")
        return await self.client.call(name, **arguments)


class _WorkerClient:
    def __init__(self, remote: RemoteProcess, node: str) -> None:
        self._remote, self._node = remote, node

    async def call(self, name: str, **arguments: Any) -> Any:
        return await self._remote.call(self._node, name, arguments)


class _PeerProcess:
    """A process with one standalone node, or with several."""

    def __init__(self, name: str, clock: Path) -> None:
        self.nodes: list[tuple[NetworkNode, PeersSpec]] = []
        self.starts: list[dict[str, Any]] = []  # the arguments of `programs.peers`, by node
        self.remote = RemoteProcess(name, f"{PROGRAMS}:peers", self.starts, str(clock))


class NodeFactory:
    """Makes a `NetworkNode`. Configuration files are written anew at each start of a process."""

    def __init__(
        self,
        directory: NetworkDirectory,
        run_directory: Path,
        plan: Plan,
        book: PortBook,
        forks: ForkServer,
        chain: BitcoindAccess,
    ) -> None:
        self.hosts: Sequence[str] = ()  # beyond loopback, for certificates
        self.onion_frontend: Callable[[str], Mapping[str, Any]] = lambda _name: {}
        self.onion_peer: Callable[[], Mapping[str, str]] = dict
        self.hub_flags: Sequence[str] = ()  # of its backend
        self.links: RemoteProcess | None = None
        self.clock = run_directory / "clock"
        self._directory, self._run = directory, run_directory
        self._plan, self._book, self._forks, self._chain = plan, book, forks, chain
        self._peer_processes: dict[str, _PeerProcess] = {}
        self._sharable = 0  # peers so far

    def make(self, name: str, spec: PeersSpec | None, *, may_share: bool) -> NetworkNode:
        """`spec` is None for the hub. Raises Refused if its program is missing."""
        implementation = spec.implementation if spec else OURS
        address = self._book.address(f"{name}.p2p")
        node = NetworkNode(name, implementation, address, self._plan.node_ids.get(name, ""))
        self._directory.node(name).mkdir(parents=True, exist_ok=True)
        if implementation != OURS:
            self._add_real(node)
            return node
        chosen = self._plan.topology.cluster.backend if spec is None else {}
        node.api = self._book.address(f"{name}.api")
        node.api_password = chosen.get("api_password") or self._book.password(name)
        if spec is None or spec.frontends:
            self._add_cluster(node, spec.frontends if spec else self._plan.topology.cluster.frontends)
        else:
            self._add_standalone(node, spec, self._peer_process(name, may_share=may_share))
        if name in self._plan.lnd_apis:
            node.lnd_directory = self._directory.node(name) / LND_API
            process = LND_API if name == HUB else f"{name}.{LND_API}"
            node.processes[process] = partial(self._lnd_api, node, process)
        return node

    def short_path(self, name: str) -> Path:
        """A node's directory, by a link if its own path is too long for a socket in it."""
        path = self._directory.node(name)
        if len(bytes(path / LONGEST_SOCKET)) <= MAX_SOCKET_PATH_BYTES:
            return path
        if not (link := self._run / "n").is_symlink():
            link.symlink_to(path.parent)
        return link / name

    def _add_real(self, node: NetworkNode) -> None:
        directory = self.short_path(node.name)
        driver = real_nodes.make_driver(node.implementation, node.name, directory, self._chain, self._book)
        node.driver, node.address = driver, f"{driver.host}:{driver.port}"
        driver.node_id, driver.route_s = node.node_id, 5.0
        if node.implementation == "lnd":
            node.lnd_directory = self._directory.node(node.name)
            driver.settings = [f"tlsextraip={host}" for host in self.hosts]
        node.client = adapter = ExternalNodeAdapter(node.name)
        adapter.begin(driver)

        async def child() -> ChildProcess:
            argv = await driver.command()
            program = ExternalProgram(node.name, argv, self._directory.logs, driver.is_ready, driver.start_s)
            driver.adapt(program)
            return program

        node.processes[node.name] = child

    def _peer_process(self, node: str, *, may_share: bool) -> _PeerProcess:
        self._sharable += may_share
        if not may_share or self._sharable <= MAX_OWN_PROCESSES:
            return _PeerProcess(node, self.clock)
        name = f"peers.{math.ceil((self._sharable - MAX_OWN_PROCESSES) / PEERS_PER_SHARED_PROCESS)}"
        return self._peer_processes.setdefault(name, _PeerProcess(name, self.clock))

    def _add_standalone(self, node: NetworkNode, spec: PeersSpec, process: _PeerProcess) -> None:
        node.api_socket = f"unix:{self.short_path(node.name) / 'api.sock'}"
        node.config = str(self._config_path(node.name))
        node.client = _WorkerClient(process.remote, node.name)
        process.nodes.append((node, spec))
        access = {"api": node.api, "password": node.api_password}
        process.starts.append(
            {"name": node.name, "config": node.config, "latency_s": spec.latency_s, **access}
        )
        node.processes[process.remote.name] = partial(self._peers_child, process)

    async def _peers_child(self, process: _PeerProcess) -> ChildProcess:
        for node, spec in process.nodes:
            backend = self._backend(node) | {"api": node.api_socket, "api_password": ""}
            if spec.through == ONION:
                backend["tor"] = dict(self.onion_peer())
            self._write(node.name, {"listen": node.address, "backend": backend})
        return process.remote.forked(self._forks, self._directory.logs)

    def _add_cluster(self, node: NetworkNode, frontends: int) -> None:
        backend, *names = process_names(node.name, frontends)
        node.config, node.client = str(self._config_path(backend)), NodeApiClient(node.api, node.api_password)

        async def backend_child() -> ChildProcess:
            if frontends:
                return self._lnnode(node, backend, "backend", self._backend(node))
            config = {"listen": node.address, "backend": self._backend(node)}
            return self._lnnode(node, backend, "standalone", config)

        async def frontend_child(name: str) -> ChildProcess:
            config = {
                "id": name,
                "listen": node.address,
                "backend": self._link(node.name),
                "reconnect_s": 0.1,
            }
            if node.name == HUB:
                most = self._plan.topology.cluster.max_connections
                own = {"backend": self._link(name), "max_connections": most, "limits_exempt": [LOOPBACK]}
                config |= {
                    **own,
                    "own_listen": self._book.address(f"{name}.own"),
                    **self.onion_frontend(name),
                }
            return self._lnnode(node, name, "frontend", config | {"log": {"format": "text"}})

        async def links_child() -> ChildProcess:
            assert self.links is not None
            return self.links.forked(self._forks, self._directory.logs)

        node.processes[backend] = backend_child
        node.processes.update({name: partial(frontend_child, name) for name in names})
        if node.name == HUB and frontends:
            addresses = {name: self._link(name) for name in names}
            self.links = RemoteProcess(LINKS, f"{PROGRAMS}:links", self._link(HUB), addresses)
            node.processes[LINKS] = links_child

    def _backend(self, node: NetworkNode) -> dict[str, Any]:
        scenario, chain = scenario_of(self._plan), self._chain
        cluster = scenario.topology.cluster
        if node.name == HUB:
            own = {"channels": cluster.channels, **cluster.backend}
            own |= wallet_settings(scenario) | feature_settings(scenario)
        else:
            own = dict(peer_settings(scenario, node.name, self._plan.node_ids.get(HUB, "")))
        return {
            "data_dir": str(self._directory.node(node.name)),
            "alias": node.name,
            "flush_interval_s": FLUSH_INTERVAL_S,
            "announce_addresses": [node.address],
            "assume_channels_valid": scenario.topology.graph is not None,
            "log": {"format": "text"},
            **own,
            "link": self._link(node.name),
            "api": node.api,
            "api_password": node.api_password,
            "bitcoind": {
                "url": f"http://{chain.host}:{chain.port}",
                "user": chain.user,
                "password": chain.password,
                "zmq": chain.zmq_blocks,
                "wallet": node.name,
            },
        }

    def _lnnode(self, node: NetworkNode, process: str, kind: str, config: Mapping[str, Any]) -> ChildProcess:
        words = [kind, self._write(process, config), *(self.hub_flags if process == BACKEND else ())]
        main, arguments = "lnnode", [words, str(self.clock)]
        if node.name == HUB:
            main, arguments = "hub_process", [*arguments, str(self.clock.parent)]
        return ForkedChild(process, self._forks, self._directory.logs, f"{PROGRAMS}:{main}", *arguments)

    async def _lnd_api(self, node: NetworkNode, process: str) -> ChildProcess:
        config = {
            "api": node.api,
            "api_password": node.api_password,
            "listen": self._book.address(f"{node.name}.rest"),
            "rpc_listen": self._book.address(f"{node.name}.rpc"),
            "directory": str(node.lnd_directory),
            "names": [real_nodes.CONTAINER_HOST, *self.hosts],
            "log": {"format": "text"},
        }
        arguments = self._write(process, config), str(self.clock)
        return ForkedChild(process, self._forks, self._directory.logs, f"{PROGRAMS}:lnd_api", *arguments)

    def _link(self, name: str) -> str:
        return f"unix:{self._run / name}.link"

    def _config_path(self, process: str) -> Path:
        return self._directory.path / "config" / f"{process}.yaml"

    def _write(self, process: str, config: Mapping[str, Any]) -> str:
        path, text = self._config_path(process), msgspec.yaml.encode(config)
        path.parent.mkdir(mode=0o700, exist_ok=True)
        if not path.exists() or path.read_bytes() != text:
            write_private(path, text)
        return str(path)
