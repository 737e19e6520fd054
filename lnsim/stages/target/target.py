"""The external node of a `--target` run: its address, the scenarios that it allows, and the first contact."""

import asyncio
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from urllib.parse import unquote, urlsplit

import psutil
from msgspec import Struct

from lnsim.peers.peer_socket import PeerSocket
from lnsim.peers.swarm.light_peers import FEATURES
from lnsim.scenario import workloads as wl
from lnsim.scenario.expectation import parse
from lnsim.scenario.model import DIRECT, OURS, HostsSpec, Scenario
from lnsim.scenario.policies import ends
from lnsim.scenario.rules import CAPABILITIES, TARGET, Capability, unmet
from node.backend.store.identity import CHAIN_HASHES
from node.config.addresses import split_address
from node.crypto.keys import is_valid_point
from node.errors import MalformedMessage, Refused
from node.inputs.addresses import parse_address
from node.inputs.files import read_secret
from node.wire import bolt1
from node.wire.codec import decode

ADDRESS = re.compile(r"([0-9a-fA-F]{66})@(.+)")
ANSWER_TIMEOUT_S = 10.0
CHAIN_HASH_SIZE = 32
NETWORKS = ("regtest", "signet", "testnet", "testnet4")  # load and rude peers are for test networks
OF_OUR_PROCESSES = re.compile(r"(f[1-9]\d*|forwards\.hub|frontend|backend|links|chain|tor|lntor|onion)\..+")
HEIGHT = "chain.height"


class TargetNode(Struct, frozen=True):
    node_id: str
    address: str

    @staticmethod
    def parse(text: str) -> "TargetNode":
        """From NODE_ID@HOST:PORT. Raises Refused."""
        found = ADDRESS.fullmatch(text.strip())
        if found is None:
            raise Refused(f"--target {text}: write NODE_ID@HOST:PORT, the id as 66 hex digits")
        node_id, address = found[1].lower(), found[2]
        if not is_valid_point(bytes.fromhex(node_id)):
            raise Refused(f"--target {text}: {node_id} is not a node id: it is not a point on the curve")
        try:
            kind, _, _ = split_address(address)
        except Refused as error:
            raise Refused(f"--target {text}: {error}") from error
        if kind != "tcp":
            raise Refused(f"--target {text}: nodes listen at HOST:PORT")
        return TargetNode(node_id, address)


class ChainEndpoint(Struct, frozen=True):
    """The JSON-RPC endpoint of a regtest bitcoind, or of a compatible server."""

    url: str
    user: str
    password: str
    zmq: str = ""  # where it announces blocks, if that is known

    @staticmethod
    def parse(text: str, cookie: Path | None = None) -> "ChainEndpoint":
        """From http://USER:PASSWORD@HOST:PORT, or without user and with a cookie file. Raises Refused."""
        try:
            parts = urlsplit(text.strip())
            is_url = parts.scheme == "http" and parts.hostname and parts.port
        except ValueError:  # its text may show a piece of the password
            is_url = False
        if not is_url:
            raise Refused("--chain: write http://USER:PASSWORD@HOST:PORT")
        parse_address(parts.netloc.rpartition("@")[2], "--chain")
        user, password = unquote(parts.username or ""), unquote(parts.password or "")
        if cookie is not None:
            user, password = _cookie(cookie)
        if not user:
            raise Refused(
                "--chain: name user and password in the URL, or bitcoind's .cookie by --chain-cookie"
            )
        return ChainEndpoint(f"http://{parts.netloc.rpartition('@')[2]}", user, password)


def _cookie(path: Path) -> tuple[str, str]:
    try:
        user, _, password = read_secret(path, "name bitcoind's .cookie").partition(":")
    except Refused as error:
        raise Refused(f"--chain-cookie {error}") from error
    return user, password


# what a scenario may ask for


def check(scenario: Scenario, *, has_chain: bool) -> None:
    """Raises Refused with the path of the first scenario field that an external node cannot support."""
    if "cluster" not in scenario.modes:
        raise Refused(
            f"modes: a target is loaded as in cluster mode, and this makes sense in {scenario.modes[0]} mode only"
        )
    for path, error_text in _errors(scenario, has_chain=has_chain):
        raise Refused(f"{path}: {error_text}")


def _errors(scenario: Scenario, *, has_chain: bool) -> Iterator[tuple[str, str]]:
    for name, spec in scenario.topology.peers.items():
        if spec.through != DIRECT:
            yield f"topology.peers.{name}.through", "a target is reached at its address"
        if spec.implementation != OURS:
            yield f"topology.peers.{name}.implementation", f"around a target all peers are {OURS}"
        if spec.frontends:
            yield f"topology.peers.{name}.frontends", "around a target no peer is a cluster; leave it out"
    for number, between in enumerate(scenario.topology.channels):
        if wl.HUB in between.of[:-1] or (wl.HUB in between.of and between.shape != "layers"):
            yield (
                f"topology.channels[{number}].of",
                f"{wl.HUB} is a target here, and lnsim cannot make it open channels; name it last, in layers",
            )
    if any(end.node == wl.HUB and end.policy for end in ends(scenario.topology)):
        yield "topology", f"sets fees of {wl.HUB}, which is a target here; set them on the target itself"
    if scenario.topology.chain.min_feerate_per_kw is not None:
        yield "topology.chain.min_feerate_per_kw", "cannot be set on a target's chain; leave it out"
    if scenario.topology.cluster.hosts != HostsSpec():
        yield "topology.cluster.hosts", "lnsim limits only processes that it starts; leave it out"
    if scenario.topology.chain.bitcoind:
        yield "topology.chain.bitcoind", "a target has its chain already: name its RPC by --chain"
    for number, workload in enumerate(scenario.workloads):
        yield from _of_workload(workload, f"workloads[{number}]", has_chain=has_chain)
    if not has_chain:
        for name, spec in scenario.topology.peers.items():
            if spec.channels is not None:
                yield f"topology.peers.{name}.channels", "channels need a chain: name its RPC by --chain"
        if scenario.topology.chain.block_interval_s is not None:
            yield "topology.chain.block_interval_s", "blocks need a chain: name its RPC by --chain"
    for number, line in enumerate(scenario.expect):
        metric = parse(line).metric
        if OF_OUR_PROCESSES.fullmatch(metric) and not (has_chain and metric.startswith(HEIGHT)):
            yield (
                f"expect[{number}]",
                f"{metric} is measured only for processes that the run starts, not for a target",
            )


def _of_workload(workload: wl.Workload, path: str, *, has_chain: bool) -> Iterator[tuple[str, str]]:
    for need in unmet(workload, CAPABILITIES[TARGET]):
        yield (
            f"{path}.{need.field}",
            f"{need.what} is for processes that a run starts itself, not for a target",
        )
    for need in () if has_chain else unmet(workload, CAPABILITIES[TARGET] - {Capability.CHAIN}):
        yield f"{path}.{need.field}", f"{need.what} needs a chain: name its RPC by --chain"
    if isinstance(workload, wl.Payments | wl.Script | wl.Hodl | wl.Wallets) and wl.HUB in workload.payers:
        yield f"{path}.payers", f"{wl.HUB} is a target here, and lnsim cannot make it pay"
    if isinstance(workload, wl.Hodl) and wl.HUB in workload.payees:
        yield f"{path}.payees", f"{wl.HUB} is a target here, and lnsim cannot create hold invoices on it"
    if isinstance(workload, wl.Payments) and wl.HUB in workload.payees and workload.keysend < 1:
        yield f"{path}.keysend", f"1 where {wl.HUB} is paid: lnsim cannot create invoices on a target"


# first contact


async def greet(target: TargetNode) -> str:
    """Exchange init messages with the node, and return its network. Raises Refused with a one-line reason."""
    try:
        async with asyncio.timeout(ANSWER_TIMEOUT_S):
            init = await _init(target)
    except TimeoutError as error:
        raise Refused(f"{target.address}: no answer within {ANSWER_TIMEOUT_S:g} s") from error
    except OSError as error:
        raise Refused(f"{target.address}: nobody listens there: {error.strerror or error}") from error
    return network_of(target, init.networks)


async def _init(target: TargetNode) -> bolt1.Init:
    peer = await PeerSocket.open(target.address, bytes.fromhex(target.node_id))
    try:
        # BOLT 1, init: without networks nobody is refused for one
        init = decode(await peer.greet(bolt1.Init(b"", FEATURES.to_bytes())))
    except (MalformedMessage, ConnectionError) as error:
        raise Refused(
            f"{target.address}: the node there is not {target.node_id}, or it refuses connections"
        ) from error
    finally:
        peer.close()
    if not isinstance(init, bolt1.Init):
        raise Refused(f"{target.address}: {target.node_id} does not begin with init")
    return init


def network_of(target: TargetNode, networks: bytes | None) -> str:
    """The first of the test networks that it names in its init; regtest where it names none. Raises Refused."""
    if not networks:
        return NETWORKS[0]
    named = {networks[at : at + CHAIN_HASH_SIZE] for at in range(0, len(networks), CHAIN_HASH_SIZE)}
    for network in NETWORKS:
        if CHAIN_HASHES[network] in named:
            return network
    known = [name for name, chain_hash in CHAIN_HASHES.items() if chain_hash in named]
    raise Refused(
        f"{target.address}: the node is on {' and '.join(known) or 'a network of its own'}; runs are for {', '.join(NETWORKS)}"
    )


# The CPU time of an external node's processes.

SUBDAEMON = re.compile("lightning_")  # Core Lightning's: one of them has the port, the daemon is its parent


class RelayProcess:
    """A node on this machine, its children included."""

    def __init__(self, processes: Iterable[psutil.Process]) -> None:
        self._processes = list(processes)

    @staticmethod
    def of(address: str, pids: Iterable[int] = ()) -> "RelayProcess":
        """The processes with these pids, or else the one that listens at the address's port.

        Raises Refused.
        """
        try:
            processes = [psutil.Process(pid) for pid in pids]
        except psutil.NoSuchProcess as error:
            raise Refused(f"--pid {error.pid}: there is no such process on this machine") from error
        return RelayProcess(processes or [_listening(address)])

    @property
    def name(self) -> str:
        return str(self._processes[0].name())

    def cpu_s(self) -> float:
        """User and system CPU time, including children that have exited.

        Raises Refused if the node has exited.
        """
        try:
            return sum(map(_used_s, self._processes))
        except psutil.NoSuchProcess as error:
            raise Refused(f"process {error.pid} has ended: the node is gone") from error


def _used_s(process: psutil.Process) -> float:
    """The CPU time of a process and its children. Those that have exited are in the process's own times."""
    used_s = _own_s(process)
    for child in process.children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            used_s += _own_s(child)
    return used_s


def _own_s(process: psutil.Process) -> float:
    times = process.cpu_times()
    return float(times.user + times.system + times.children_user + times.children_system)


def _listening(address: str) -> psutil.Process:
    _, _, port = split_address(address)
    for process in psutil.process_iter():
        try:
            found = process.net_connections(kind="tcp")
        except (psutil.AccessDenied, psutil.NoSuchProcess):
            continue
        if any(each.status == psutil.CONN_LISTEN and each.laddr.port == port for each in found):
            parent = process.parent()
            return parent if parent is not None and SUBDAEMON.match(process.name()) else process
    raise Refused(
        f"{address}: no process that we may look at listens there; name the node's processes by --pid"
    )
