"""A light peer that asks one node for all gossip, and passes it on unchanged to another that can't ask.

Electrum 4.3 compresses its queries with zlib, which BOLT 7 has forbidden since; it checks and takes what it is told unasked.
"""

import asyncio
import contextlib
import secrets
from collections.abc import AsyncIterator
from typing import NoReturn

from msgspec import Struct

from lnsim.peers.swarm.connection import Connection, Traffic
from lnsim.peers.swarm.crowd import FEATURES, SECRET_SIZE
from lnsim.peers.swarm.sync import EVER
from node.peer.handshake import Initiator
from node.wire import bolt1, bolt7
from node.wire.codec import encode, message_type

AGAIN_S = 1.0
HANDSHAKE_S = 10.0
GOSSIP = frozenset(
    kind.number for kind in (bolt7.ChannelAnnouncement, bolt7.NodeAnnouncement, bolt7.ChannelUpdate)
)


class NodeAt(Struct, frozen=True):
    node_id: str
    host: str
    port: int


class End(Struct, frozen=True):
    """Implements `connection.Owner`."""

    over: asyncio.Event
    onward: Connection | None = None

    def ready(self) -> None:
        """Who dialled waits for that."""

    def received(self, raw: bytes) -> None:
        if self.onward is None or message_type(raw) not in GOSSIP:
            return
        if self.onward.writable:
            self.onward.send((raw,))
        else:  # nothing piles up here: all is asked for again
            self.over.set()

    def ponged(self, as_asked: bool) -> None:
        """It sends no pings."""

    def lost(self) -> None:
        self.over.set()


async def feed(source: NodeAt, fed: NodeAt, chain_hash: bytes) -> NoReturn:
    """Until cancelled; from the beginning whenever either of them was lost."""
    while True:
        over = asyncio.Event()
        with contextlib.suppress(OSError):  # away just now
            async with _dialled(fed, End(over)) as onward, _dialled(source, End(over, onward)) as asking:
                asking.send((encode(bolt7.GossipTimestampFilter(chain_hash, 0, EVER)),))
                await over.wait()
        await asyncio.sleep(AGAIN_S)


@contextlib.asynccontextmanager
async def _dialled(node: NodeAt, end: End) -> AsyncIterator[Connection]:
    """Past its init, or lost already. Raises OSError."""
    loop = asyncio.get_running_loop()
    secret, ephemeral = secrets.token_bytes(SECRET_SIZE), secrets.token_bytes(SECRET_SIZE)
    handshake = Initiator(secret, ephemeral, bytes.fromhex(node.node_id))
    settled = loop.create_future()
    connection = Connection(end, Traffic(), handshake, encode(bolt1.Init(b"", FEATURES.to_bytes())), settled)
    try:
        async with asyncio.timeout(HANDSHAKE_S):
            await loop.create_connection(lambda: connection, node.host, node.port)
            await settled
        yield connection
    finally:
        connection.abort()
