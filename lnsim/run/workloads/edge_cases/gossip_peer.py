"""A peer that sends any gossip and keeps what it gets, and the messages of a channel whose keys a case has."""

import asyncio
import random
from typing import Any, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from lnsim.peers.swarm.connection import ConnectionHandler, LightConnection, SwarmTraffic
from lnsim.scenario.stage import Stage
from node.backend.store.identity import CHAIN_HASHES
from node.bitcoin.scripts import funding_script
from node.crypto.hashes import hash256
from node.crypto.keys import public_key, sign
from node.peer.handshake import HandshakeInitiator
from node.runtime.runtime import Runtime
from node.wire import bolt1, bolt7
from node.wire.codec import Message, decode_as, encode, message_type
from node.wire.features import Features

CHAIN = CHAIN_HASHES["regtest"]
CAPACITY_SAT = 30_000
UNSIGNED = bytes(64)
# BOLT 9, all optional: data_loss_protect, var_onion_optin, static_remotekey, payment_secret, channel_type
BASIC_FEATURES = sum(1 << bit for bit in (1, 9, 13, 15, 45))
QUERY_FEATURES = 1 << 7 | 1 << 11

M = TypeVar("M", bound=Message)


class GossipPeer(ConnectionHandler):
    def __init__(self, runtime: Runtime, stage: Stage, *, answers_queries: bool = False) -> None:
        self.inbox: list[bytes] = []
        self._runtime, self._address = runtime, stage.hub_address
        self._settled: asyncio.Future[None] = asyncio.Future()
        init = encode(bolt1.Init(b"", Features(BASIC_FEATURES | QUERY_FEATURES * answers_queries).to_bytes()))
        handshake = HandshakeInitiator(runtime.entropy(32), runtime.entropy(32), bytes.fromhex(stage.hub_id))
        self.connection = LightConnection(self, SwarmTraffic(), handshake, init, self._settled)

    async def connect(self) -> None:
        await self._runtime.connect(self._address, lambda: self.connection)
        await self._settled

    def received(self, raw: bytes) -> None:
        self.inbox.append(raw)

    def send(self, *messages: bytes | Message) -> None:
        self.connection.send([each if isinstance(each, bytes) else encode(each) for each in messages])

    def all_of(self, kind: type[M]) -> list[M]:
        return [decode_as(kind, raw) for raw in self.inbox if message_type(raw) == kind.number]


class ThirdPartyChannel(Struct, frozen=True):
    secrets: tuple[bytes, ...]  # of both nodes, then of both funding keys
    short_channel_id: int = 0
    txid: bytes = b""

    @staticmethod
    def drawn(draw: random.Random) -> "ThirdPartyChannel":
        return ThirdPartyChannel(tuple(sorted((draw.randbytes(32) for _ in range(4)), key=public_key)))

    @property
    def script(self) -> bytes:
        return funding_script(*map(public_key, self.secrets[2:]))

    def announcement(self, chain_hash: bytes = CHAIN) -> bytes:
        keys = b"".join(map(public_key, self.secrets))
        body = bytes(2) + chain_hash + self.short_channel_id.to_bytes(8) + keys
        signatures = b"".join(sign(secret, hash256(body)) for secret in self.secrets)
        return bolt7.ChannelAnnouncement.number.to_bytes(2) + signatures + body

    def update(self, signer: int, timestamp: int, **fields: Any) -> bytes:
        update = bolt7.ChannelUpdate(
            UNSIGNED,
            CHAIN,
            self.short_channel_id,
            timestamp,
            1,
            signer,
            80,
            1,
            1_000,
            1,
            1_000 * CAPACITY_SAT,
        )
        return self._signed(signer, replace(update, **fields))

    def node(self, signer: int, timestamp: int, **fields: Any) -> bytes:
        node_id = public_key(self.secrets[signer])
        node = bolt7.NodeAnnouncement(UNSIGNED, b"", timestamp, node_id, bytes(3), bytes(32), b"")
        return self._signed(signer, replace(node, **fields))

    def messages(self, timestamp: int) -> list[bytes]:
        """In the order of the query flags. The second node's are a second newer."""
        signed = (make(side, timestamp + side) for make in (self.update, self.node) for side in (0, 1))
        return [self.announcement(), *signed]

    def _signed(self, signer: int, message: Message) -> bytes:
        raw = encode(message)
        return raw[:2] + sign(self.secrets[signer], hash256(raw[66:])) + raw[66:]


def with_wrong_signature(raw: bytes, index: int = 0) -> bytes:
    at = 2 + 64 * index + 63
    return raw[:at] + bytes((raw[at] ^ 1,)) + raw[at + 1 :]


def encoded_ids(*channels: ThirdPartyChannel) -> bytes:
    return b"\0" + b"".join(channel.short_channel_id.to_bytes(8) for channel in channels)


def checksum(update: bytes) -> bytes:
    """BOLT 7: CRC32C of a channel_update without its signature and timestamp."""
    crc = 0xFFFF_FFFF
    for byte in update[66:106] + update[110:]:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F6_3B78 * (crc & 1)
    return (crc ^ 0xFFFF_FFFF).to_bytes(4)
