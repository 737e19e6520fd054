"""The main functions of a kept network's Python processes. The fork server imports this module once for all of them."""

import asyncio
import mmap
import os
import random
import signal
import sys
import time
from collections.abc import Mapping, Sequence
from functools import partial
from importlib import import_module
from itertools import starmap
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct
from multiprocess.connection import Connection

from lnsim.chain.server import ChainServer, ChainServerOptions
from lnsim.devnet.copies import read_peer_addresses
from lnsim.peers.worker import process as worker_process
from lnsim.peers.worker.worker import WORKER, PeerWorker
from lnsim.process.api_client import CallFailed
from lnsim.process.clock import OFFSET_S, follow
from lnsim.process.json_lines import crash, serve
from lnsim.process.loop import run
from lnsim.process.waiting import all_of
from lnsim.stages.cluster import link_proxy
from lnsim.stages.cluster.host_faults import read_faults
from lnsim.stages.outage import DatabaseOutage
from node import cli, standalone
from node.backend.api.server import ApiServer
from node.backend.peers.dialler import Dialler
from node.backend.store.sqlite_store import SqliteStore
from node.backend.store.store import Statements
from node.config.loading import load
from node.config.model import StandaloneConfig
from node.errors import FatalError, Refused
from node.inputs.console import reporting
from node.runtime import logs
from node.runtime.http.client import HttpClient
from node.runtime.http.server import HttpServer
from node.runtime.runtime import SystemRuntime
from node.wire.ids import NodeId

POLL_S = 0.1
BUSY = 503, b"Work queue depth exceeded"

# What `lnnode` and uvicorn import only once they run.
for _module in ("node.backend.servers", "node.frontend.health", "uvloop", "uvicorn.protocols.http.h11_impl"):
    import_module(_module)


def chain(options: Mapping[str, Any]) -> None:
    async def serve_chain() -> None:
        stop = asyncio.Event()
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
        settings = msgspec.convert(options, ChainServerOptions, dec_hook=lambda kind, text: kind(text))
        async with ChainServer(time.time, settings) as server:
            logs.announce(ready="chain")
            print(f"serving {server.chain.height} blocks", file=sys.stderr, flush=True)  # noqa: T201 - its log
            await stop.wait()

    with reporting("chain"):
        run(serve_chain())


def lnnode(arguments: Sequence[str], clock: str) -> None:
    """`lnnode` on the network's clock."""
    follow(Path(clock))
    _dial_by_manifest(Path(clock).parent)
    sys.argv = ["lnnode", *arguments]
    cli.main()


def hub_process(arguments: Sequence[str], clock: str, clock_error: str, faults: str) -> None:
    """As `lnnode`, with a disk, a bitcoind connection and a system clock that a workload can break."""
    vars(standalone)["SqliteStore"] = partial(_FaultyStore, faults=Path(faults))
    vars(standalone)["HttpClient"] = partial(_FaultyHttpClient, faults=Path(faults))
    with Path(clock_error).open("rb") as file:
        error_s, now = mmap.mmap(file.fileno(), OFFSET_S.size, access=mmap.ACCESS_READ), time.time
    time.time = lambda: now() + float(OFFSET_S.unpack_from(error_s)[0])
    lnnode(arguments, clock)


def lnd_api(config: str, clock: str) -> None:
    follow(Path(clock))
    sys.argv = ["lnd-api", config]
    import_module("lndapi.cli").main()


class _PeerStart(Struct, frozen=True):
    name: str
    config: str
    latency_s: float
    api: str  # over TCP; its configuration has the Unix socket
    password: str


def peers(starts: Sequence[Mapping[str, Any]], clock: str) -> None:
    """Standalone nodes that also take the commands of a simulated peer, such as `cheat`."""
    connection = _take_stdio()
    follow(Path(clock))
    _dial_by_manifest(Path(clock).parent)
    with reporting("peer"):
        nodes = [
            (start, load(StandaloneConfig, Path(start.config)))
            for start in msgspec.convert(starts, list[_PeerStart])
        ]
        logs.configure(nodes[0][1].backend.log, process="standalone")
        run(_serve_peers(connection, nodes))


async def _serve_peers(connection: Connection, nodes: Sequence[tuple[_PeerStart, StandaloneConfig]]) -> None:
    """Until SIGTERM, or until each node has got the API's `stop`."""
    worker = PeerWorker(lambda _name: SystemRuntime(crash))

    async def begin(start: _PeerStart, config: StandaloneConfig) -> HttpServer:
        order = {"name": start.name, "config": msgspec.to_builtins(config), "latency_s": start.latency_s}
        try:
            await worker.call(WORKER, "start_node", order)
        except CallFailed as error:
            raise Refused(str(error)) from error
        await worker.call(WORKER, "serve_api", {"name": start.name})
        server = HttpServer(
            ApiServer(worker.nodes[start.name].commands, start.password).application, start.api
        )
        await server.start()
        return server

    servers = await all_of(*starmap(begin, nodes))
    ends = [
        asyncio.create_task(serve(connection, worker.call)),
        asyncio.create_task(all_of(*(node.backend.stop_requested.wait() for node in worker.nodes.values()))),
    ]
    await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
    await asyncio.gather(*(server.stop() for server in servers), worker.stop())


def light_peers(clock: str) -> None:
    worker_process.main(_take_stdio(), False, Path(clock))


def links(backend: str, addresses: Mapping[str, str]) -> None:
    link_proxy.main(_take_stdio(), backend, addresses)


def _dial_by_manifest(run_directory: Path) -> None:
    stored = Dialler.addresses

    def addresses(self: Dialler, node_id: NodeId) -> list[str]:
        return read_peer_addresses(run_directory).instead_of(node_id.hex(), stored(self, node_id))

    Dialler.addresses = addresses  # type: ignore[method-assign]  # of every node in this process


def _take_stdio() -> Connection:
    """The socket to the parent. What is printed from now on goes to the log."""
    connection = Connection(os.dup(0))
    for target in (0, 1):
        os.dup2(2, target)
    return connection


class _FaultyStore(SqliteStore):
    def __init__(self, path: Path, *, faults: Path) -> None:
        self._faults_file, self._outage = faults, DatabaseOutage()
        self._check_disk()
        super().__init__(path)

    def commit(self, statements: Statements) -> None:
        while (faults := read_faults(self._faults_file)).is_database_frozen:
            time.sleep(POLL_S)
        self._check_disk()
        time.sleep(faults.commit_delay_s)
        with self._outage.around(is_unreachable=faults.is_database_away):
            super().commit(statements)

    def _check_disk(self) -> None:
        if disk := read_faults(self._faults_file).disk:
            raise FatalError(f"the disk is {disk}, by a workload")


class _FaultyHttpClient(HttpClient):
    def __init__(self, base_url: str, *, faults: Path) -> None:
        super().__init__(base_url)
        self._faults_file, self._random = faults, random.Random()

    async def post(
        self, path: str, body: bytes, headers: dict[str, str], timeout_s: float
    ) -> tuple[int, bytes]:
        async with asyncio.timeout(timeout_s):
            while (faults := read_faults(self._faults_file)).bitcoind == "frozen":  # noqa: ASYNC110 - a file
                await asyncio.sleep(POLL_S)
        if faults.bitcoind == "down":
            raise ConnectionRefusedError(f"nothing answers at {self._base_url}")
        methods = faults.rpc_error_methods
        is_hit = not methods or any(f'"{method}"'.encode() in body for method in methods)
        if not is_hit or self._random.random() >= faults.rpc_error_share:
            return await super().post(path, body, headers, timeout_s)
        if self._random.random() < 1 / 2:
            return BUSY
        await super().post(path, body, headers, timeout_s)
        raise ConnectionResetError("bitcoind closed the connection")
