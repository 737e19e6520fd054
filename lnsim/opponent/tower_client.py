"""The opponent as a client of the node's watchtower, with messages drawn from wtwire's declarations."""

import asyncio
import random
from contextlib import suppress

from lnsim.opponent.link import REGTEST, OpponentLink
from lnsim.opponent.messages import MessageGenerator
from lnsim.peers.swarm.connection import ConnectionHandler, LightConnection, SwarmTraffic
from node.bitcoin.justice import BLOB_SIZE, BlobType, hint_of
from node.peer.handshake import HandshakeInitiator
from node.wire import wtwire
from node.wire.codec import WireStruct

ANSWER_S = 0.1


class _TowerConnection(LightConnection):
    def _first(self, kind: bytes) -> None:
        self.ready = True  # a tower has an init of its own


class _Replies(ConnectionHandler):
    def __init__(self) -> None:
        self.replies: list[WireStruct] = []

    def received(self, raw: bytes) -> None:
        self.replies.append(wtwire.decode(raw))


async def use_tower(
    link: OpponentLink, tower: str, txids: list[bytes], generator: MessageGenerator, chance: random.Random
) -> list[WireStruct]:
    """A session with junk under the hints of its own commitments, which it then may delete.

    `tower` is key@address. Returns its replies.
    """
    handler = _Replies()
    updates = [
        wtwire.StateUpdate(number + 1, number, 0, hint_of(txid), chance.randbytes(BLOB_SIZE))
        for number, txid in enumerate(txids)
    ]
    session = wtwire.CreateSession(BlobType.ANCHOR, len(updates), 0, 0, 2_500)
    last = chance.choice((wtwire.DeleteSession, chance.choice(list(wtwire.TYPES.values()))))
    connections: list[list[WireStruct]] = [[session], [*updates], [generator.draw(last)]]
    for messages in connections:
        sent = (generator.mutate(m) if m.__struct_fields__ and chance.random() < 0.1 else m for m in messages)
        await _send(link, tower, [*sent], handler)
    return handler.replies


async def _send(link: OpponentLink, tower: str, messages: list[WireStruct], handler: _Replies) -> None:
    key, _, address = tower.partition("@")
    init = wtwire.encode(wtwire.init(REGTEST, is_tower=False))
    handshake = HandshakeInitiator(link.secret, link.runtime.entropy(32), bytes.fromhex(key))
    connection = _TowerConnection(handler, SwarmTraffic(), handshake, init, asyncio.Future())
    with suppress(OSError):
        await link.runtime.connect(address, lambda: connection)
    for message in messages:
        await asyncio.sleep(ANSWER_S)
        connection.send([wtwire.encode(message)])
    await asyncio.sleep(ANSWER_S)
    connection.abort()
