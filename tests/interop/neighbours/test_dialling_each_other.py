"""Our node and a real one dial each other at the same moment."""

import asyncio
from contextlib import aclosing, suppress
from itertools import count, product

import pytest
from cluster_node import ClusterNode
from neighbour import installed
from waiting import until

from lnsim.process.api_client import CallFailed
from node.runtime import seed_file

pytestmark = [pytest.mark.neighbours, pytest.mark.timeout(900)]
DELAYS_S = (0.0, 0.05, 0.12)  # of each read, on either connection


class Crossing:
    """A slow relay for each of two dials. Neither passes a byte before both have begun."""

    def __init__(self):
        self._both = asyncio.Barrier(2)
        self._servers, self.connections = [], []

    async def port_to(self, port, delay_s):
        async def relay(reader, writer):
            self.connections.append(asyncio.current_task())
            await self._both.wait()
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
            await asyncio.gather(carry(reader, far_writer, delay_s), carry(far_reader, writer, delay_s))

        self._servers.append(server := await asyncio.start_server(relay, "127.0.0.1", 0))
        return server.sockets[0].getsockname()[1]

    async def has_open(self, most):
        return sum(not connection.done() for connection in self.connections) <= most

    async def aclose(self):
        for server in self._servers:
            server.close()


async def carry(reader, writer, delay_s):
    with suppress(OSError):
        while data := await reader.read(65_536):
            await asyncio.sleep(delay_s)
            writer.write(data)
    writer.close()


async def cross(node, friend, our_delay_s, their_delay_s):
    async def they_dial(port):
        try:
            await friend.connect(node.node_id, "127.0.0.1", port)
        except CallFailed as error:  # it may say that it is connected already
            print(f"{our_delay_s} s and {their_delay_s} s: {error}")

    async def is_connected():
        peers = await node.peerdetails()
        return peers and await friend.connected(node.node_id)

    async def is_gone():
        return not await friend.connected(node.node_id)

    async with aclosing(Crossing()) as crossing:
        ours = await crossing.port_to(friend.port, our_delay_s)
        theirs = await crossing.port_to(node.port, their_delay_s)
        await asyncio.gather(
            node.connect(node_id=friend.node_id, address=f"127.0.0.1:{ours}"), they_dial(theirs)
        )
        await until(lambda: crossing.has_open(1), 30, "one connection is closed")
        await until(is_connected, 30, "both are connected")
        assert not await crossing.has_open(0), (our_delay_s, their_delay_s)
        await node.disconnect(node_id=friend.node_id)
        await until(lambda: crossing.has_open(0), 30, "both connections are closed")
        await until(is_gone, 30, "it has seen us go")


@pytest.mark.parametrize("friend", [installed("lnd"), installed("core-lightning")], indirect=True)
async def test_both_keep_the_same_connection(chain, friend):
    for is_lower in (True, False):
        seeds = (number.to_bytes(32, "big") for number in count(1))
        seed = next(seed for seed in seeds if (seed_file.node_id_of(seed).hex() < friend.node_id) is is_lower)
        node = ClusterNode(chain.rpc, "ours", 1, bitcoind=await chain.wallet(f"ours-{is_lower}"))
        (node.directory / "seed").touch(0o600)
        (node.directory / "seed").write_bytes(seed_file.plain(seed))
        async with node:
            for delays_s in product(DELAYS_S, repeat=2):
                await cross(node, friend, *delays_s)
