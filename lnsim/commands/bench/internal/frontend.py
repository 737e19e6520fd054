"""Benchmarks of one frontend process on a stub backend: graph load, graph dump and idle peers."""

import asyncio
import gc
import time

from lnsim.commands.bench.fixtures.stub_backend import FEATURES, StubBackend, frontend
from lnsim.commands.bench.plan import BenchmarkPlan, Figures
from lnsim.peers.peer_socket import PeerSocket
from lnsim.peers.swarm.sync import EVER
from lnsim.process.loop import new_runtime
from lnsim.process.process import ChildProcess
from lnsim.scenario.graph_generator import REGTEST, generate
from node.gossip.queries import matching
from node.peer.transport import HEADER_SIZE, MAC_SIZE
from node.runtime.files import raise_file_limit
from node.wire import bolt1
from node.wire.bolt7 import GossipTimestampFilter

SEED = 1


async def graph_load(plan: BenchmarkPlan) -> Figures:
    """Seconds from a frontend's asking for the graph to its port being open, and its memory then.

    A real frontend process over a Unix socket; on the other side the backend's own link and graph, filled with a
    generated graph of the real one's size and shape. The start of Python is not counted.
    """
    directory = plan.scratch("graph_load")
    stand_in = StubBackend(new_runtime(), directory, generate(SEED, plan.channels, plan.nodes, signed=False))
    async with frontend(stand_in, directory) as process:
        assert stand_in.asked_s is not None
        loaded_s = stand_in.runtime.monotonic() - stand_in.asked_s
        return {"s": loaded_s, "rss_mb": process.usage().rss_mb}


TIMEOUT_S = 120.0
EVERYTHING = GossipTimestampFilter(REGTEST, 0, EVER)


async def graph_dump(plan: BenchmarkPlan) -> Figures:
    """Messages per second that arrive after a gossip_timestamp_filter for everything, over TCP and BOLT 8.

    Wall clock, from the filter's leaving to the last byte's arrival. The frontend is a real process. The peer only
    stores the bytes while the clock runs, so that decrypting does not compete for the second core, and decrypts
    them afterwards: every message is counted and compared with the graph.
    """
    directory = plan.scratch("graph_dump")
    stand_in = StubBackend(new_runtime(), directory, generate(SEED, plan.channels, plan.nodes, signed=False))
    expected = list(filter(None, matching(stand_in.graph, EVERYTHING)))
    size = sum(map(len, expected)) + (HEADER_SIZE + MAC_SIZE) * len(expected)
    async with frontend(stand_in, directory) as process, asyncio.timeout(TIMEOUT_S):
        peer = await _connect(process)
        began_s = time.perf_counter()
        peer.send(EVERYTHING)
        pieces = await _receive(peer, size)
        spent_s = time.perf_counter() - began_s
        peer.close()
    received = [message for piece in pieces for message in peer.noise.receive(piece)]
    assert received == expected, f"{len(received)} messages came, {len(expected)} are in the graph"
    return {"messages_per_s": len(received) / spent_s, "mb_per_s": size / spent_s / 1e6}


async def _receive(peer: PeerSocket, size: int) -> list[bytes]:
    pieces, got = [], 0
    while got < size:
        pieces.append(await peer.read())
        got += len(pieces[-1])
    return pieces


WARM_UP = 100  # pools and caches of the process are not a peer's
AT_ONCE = 50
SPARE_FILES = 200
SETTLE_S = 1.5  # the frontend's sweep looks at every connection once a second


async def idle_peer(plan: BenchmarkPlan) -> Figures:
    """KiB of resident memory of the frontend process for each session past its handshake, init and gossip filter.

    The kernel's socket buffers are not counted: they are empty while the peers are idle.
    """
    peers = min(plan.idle_peers, raise_file_limit() - SPARE_FILES)
    directory = plan.scratch("idle_peer")
    stand_in = StubBackend(new_runtime(), directory, ())
    async with frontend(stand_in, directory) as process:
        sockets = await _open(process, WARM_UP)
        before = process.usage().rss_mb
        sockets += await _open(process, peers)
        after = process.usage().rss_mb
        for socket in sockets:
            socket.close()
    return {"kib": (after - before) * 1e6 / peers / 1024}


async def _open(process: ChildProcess, count: int) -> list[PeerSocket]:
    sockets: list[PeerSocket] = []
    while len(sockets) < count:
        batch = min(AT_ONCE, count - len(sockets))
        sockets += await asyncio.gather(*(_connect(process) for _ in range(batch)))
    for socket in sockets:
        socket.send(GossipTimestampFilter(REGTEST, int(time.time()), EVER))
    gc.collect()
    await asyncio.sleep(SETTLE_S)
    return sockets


async def _connect(process: ChildProcess) -> PeerSocket:
    peer = await PeerSocket.open(process.ready["listen"], StubBackend.node_id)
    await peer.greet(bolt1.Init(b"", FEATURES.to_bytes(), networks=REGTEST))
    return peer
