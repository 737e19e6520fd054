"""The main functions of a kept network's Python processes. The fork server imports this module once for all of them."""

import asyncio
import os
import signal
import sys
import time
from collections.abc import Mapping, Sequence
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
from lnsim.process.clock import follow
from lnsim.process.json_lines import crash, serve
from lnsim.process.loop import run
from lnsim.process.waiting import all_of
from lnsim.stages.cluster import link_proxy
from lnsim.stages.cluster.faulty_node import inject
from node import cli
from node.backend.api.server import ApiServer
from node.backend.peers.dialler import Dialler
from node.config.loading import load
from node.config.model import StandaloneConfig
from node.errors import Refused
from node.inputs.console import reporting
from node.runtime import logs
from node.runtime.http.server import HttpServer
from node.runtime.runtime import SystemRuntime
from node.wire.ids import NodeId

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


def hub_process(arguments: Sequence[str], clock: str, directory: str) -> None:
    """As `lnnode`, with a disk, a bitcoind connection and a system clock that a workload can break."""
    inject(Path(directory))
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
