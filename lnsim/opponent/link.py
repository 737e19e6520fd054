"""One of the opponent's node ids, and its connection to the node. All of that id's channels share it."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Protocol

from lnsim.peers.swarm.connection import ConnectionHandler, LightConnection, SwarmTraffic
from node.backend.features import FEATURES, configured
from node.backend.store.identity import CHAIN_HASHES
from node.channel.parameters import negotiated
from node.config.features import FeaturesConfig
from node.crypto.keys import public_key
from node.peer.handshake import HandshakeInitiator
from node.runtime.runtime import Runtime
from node.wire import bolt1
from node.wire.codec import Message, Unknown, decode, encode
from node.wire.ids import NodeId

ADDRESS = "127.0.0.1:9735"  # of the node, in the simulated network
REGTEST = CHAIN_HASHES["regtest"]


class LinkListener(Protocol):
    def connected(self) -> None: ...
    def receive(self, message: Message | Unknown) -> None: ...
    def disconnected(self) -> None: ...


class OpponentLink(ConnectionHandler):
    def __init__(self, runtime: Runtime, features: FeaturesConfig) -> None:
        """The node must offer these features too."""
        self.runtime = runtime
        self.secret = runtime.entropy(32)
        self.node_id = NodeId(public_key(self.secret))
        self.remote_id = NodeId(b"")  # once the node has started
        self._offered = FEATURES | configured(features)
        self.features = negotiated(self._offered, self._offered)
        self.listeners: list[LinkListener] = []
        self.on_message: Callable[[Message | Unknown], None] = lambda _: None  # in either direction
        self._connection: LightConnection | None = None

    @property
    def is_connected(self) -> bool:
        return self._connection is not None and self._connection.ready

    async def connect(self) -> None:
        """Dial the node, unless it is connected. The node may be down."""
        if self._connection is not None:
            return
        init = encode(bolt1.Init(b"", self._offered.to_bytes(), networks=REGTEST))
        handshake = HandshakeInitiator(self.secret, self.runtime.entropy(32), self.remote_id)
        connection = LightConnection(self, SwarmTraffic(), handshake, init, asyncio.Future())
        with suppress(OSError):
            await self.runtime.connect(ADDRESS, lambda: connection)
            self._connection = None if connection.ended else connection

    def disconnect(self) -> None:
        if self._connection is not None:
            self._connection.abort()

    def send(self, message: Message | Unknown) -> None:
        if self._connection is not None and self.is_connected:
            self._connection.send([message.raw if isinstance(message, Unknown) else encode(message)])
            self.on_message(message)

    # ConnectionHandler

    def ready(self) -> None:
        for listener in tuple(self.listeners):
            listener.connected()

    def received(self, raw: bytes) -> None:
        self.on_message(message := decode(raw))
        for listener in tuple(self.listeners):
            listener.receive(message)

    def lost(self) -> None:
        self._connection = None
        for listener in tuple(self.listeners):
            listener.disconnected()
