"""A minimal TCP client for a node: BOLT 8 and init, then messages or raw bytes."""

import asyncio
import secrets

from node.config.addresses import split_address
from node.crypto.keys import public_key
from node.peer.connection import NoiseConnection
from node.peer.handshake import HandshakeInitiator
from node.wire import bolt1
from node.wire.codec import Message, encode

READ_BYTES = 1 << 20


class PeerSocket:
    """`open` it, then `greet`."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, node_id: bytes) -> None:
        secret = secrets.token_bytes(32)
        self.own_id = public_key(secret)
        self.noise = NoiseConnection(HandshakeInitiator(secret, secrets.token_bytes(32), node_id))
        self._reader = reader
        self._writer = writer

    @staticmethod
    async def open(address: str, node_id: bytes) -> "PeerSocket":
        """Raises OSError."""
        _, host, port = split_address(address)
        return PeerSocket(*await asyncio.open_connection(host, port, limit=READ_BYTES), node_id)

    async def greet(self, init: bolt1.Init) -> bytes:
        """Do the handshake and send init.

        Returns the node's first message. Raises ConnectionError, MalformedMessage.
        """
        messages: list[bytes] = []
        while not self.noise.established:
            self._writer.write(self.noise.data_to_send())
            messages += self.noise.receive(await self.read())
        self.send(init)
        while not messages:
            messages += self.noise.receive(await self.read())
        return messages[0]

    def send(self, message: Message) -> None:
        self.send_raw([encode(message)])

    def send_raw(self, messages: list[bytes]) -> None:
        self.noise.send(messages)
        self._writer.write(self.noise.data_to_send())

    async def read(self) -> bytes:
        """Bytes as they came, for `noise`. Raises ConnectionError."""
        if data := await self._reader.read(READ_BYTES):
            return data
        raise ConnectionError("the node closed the connection")

    def close(self) -> None:
        self._writer.close()
