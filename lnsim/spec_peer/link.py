"""The peer's connection: what BOLT 1 lets it add to its messages, its disconnections, and those of the node."""

import asyncio
from collections import deque
from collections.abc import Callable

from lnsim.peers.swarm.connection import ConnectionHandler, LightConnection, SwarmTraffic
from lnsim.spec_peer.choices import Choice, Choices
from node.crypto.keys import public_key
from node.peer.handshake import HandshakeInitiator
from node.runtime.runtime import Runtime
from node.wire import bolt1, bolt2
from node.wire.codec import Message, decode, encode
from node.wire.features import Features
from node.wire.ids import NodeId

LARGEST_PONG = 65_531
PADDING = encode(bolt1.Ping(LARGEST_PONG + 1, bytes(1_000)))
ODD_MESSAGE = (32_767).to_bytes(2, "big") + b"unknown"
ODD_RECORD = b"\xfe" + (1_000_001).to_bytes(4, "big") + b"\x01\x00"
ODD_FEATURE = Features(1 << 999)
GLOBAL_FEATURE_BITS = (1 << 14) - 1
CHANNEL_MESSAGES = (bolt2.ChannelMessage, bolt2.OpenChannel, bolt2.AcceptChannel, bolt2.FundingCreated)
SHOWN_FIELDS = (
    *("id", "amount_msat", "feerate_per_kw", "feerate", "fee_satoshis", "initiator", "batch_size", "sats"),
    *("funding_contribution_satoshis", "funding_output_contribution", "data"),
    *("next_commitment_number", "next_revocation_number", "next_funding"),
)


class PeerLink(ConnectionHandler):
    """`on_reaction` hears of each warning, error and disconnection by the node, and whether it fails the channel."""

    def __init__(
        self,
        runtime: Runtime,
        choices: Choices,
        note: Callable[[str], None],
        on_reaction: Callable[[str, bool], None],
    ) -> None:
        self.secret = runtime.entropy(32)
        self.node_id = public_key(self.secret)
        self.inbox: deque[Message] = deque()
        self.changed = asyncio.Event()
        self.disconnections_left = 0  # of its own
        self._runtime, self._choices, self._note, self._on_reaction = runtime, choices, note, on_reaction
        self._connection: LightConnection | None = None

    @property
    def is_connected(self) -> bool:
        return self._connection is not None and self._connection.ready

    async def connect(self, node_id: NodeId, address: str, features: Features) -> None:
        """Returns once both have sent `init`, or the connection is lost."""
        if self._choices.takes(Choice.SET_ODD_FEATURE):
            features |= ODD_FEATURE
        low = Features(features.bits & GLOBAL_FEATURE_BITS * self._choices.takes(Choice.USE_GLOBAL_FEATURES))
        init = encode(bolt1.Init(low.to_bytes(), Features(features.bits ^ low.bits).to_bytes()))
        handshake = HandshakeInitiator(self.secret, self._runtime.entropy(32), node_id)
        settled: asyncio.Future[None] = asyncio.Future()
        connection = self._connection = LightConnection(self, SwarmTraffic(), handshake, init, settled)
        await self._runtime.connect(address, lambda: connection)
        await settled

    def send(self, *messages: Message) -> None:
        """One write. Like a real one, it may be lost in part or in whole."""
        if self._connection is None or not messages:
            return
        choices, is_cut = self._choices, self.chooses_to_disconnect()
        if is_cut:
            messages = messages[: choices.random.randint(0, len(messages))]
        for message in messages:
            self._note(f"peer: {_describe(message)}")
        raws = [
            encode(message) + ODD_RECORD * choices.takes(Choice.APPEND_ODD_RECORD) for message in messages
        ]
        if not is_cut:  # nothing may come within a batch
            extras = {
                Choice.SEND_ODD_MESSAGE: ODD_MESSAGE,
                Choice.SEND_WARNING: encode(
                    bolt1.Warning(bolt1.ALL_CHANNELS, b"\0\xff for your information")
                ),
                Choice.ASK_LARGEST_PONG: encode(bolt1.Ping(LARGEST_PONG, b"")),
                Choice.PAD_WITH_PINGS: PADDING,
            }
            raws += [raw for choice, raw in extras.items() if choices.takes(choice)]
        self._connection.send(raws)
        if is_cut:
            self.disconnect()

    def chooses_to_disconnect(self) -> bool:
        is_chosen = self.disconnections_left > 0 and self._choices.takes(Choice.DISCONNECT)
        self.disconnections_left -= is_chosen
        return is_chosen

    def disconnect(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            self._note("peer: disconnects")
            connection.abort()

    # ConnectionHandler

    def received(self, raw: bytes) -> None:
        message = decode(raw)
        if isinstance(message, bolt1.Warning | bolt1.Error):
            self._on_reaction(f"sent {_describe(message)}", isinstance(message, bolt1.Error))
        elif isinstance(message, CHANNEL_MESSAGES):
            self._note(f"node: {_describe(message)}")
            self.inbox.append(message)
            self.changed.set()

    def lost(self) -> None:
        if self._connection is not None:
            self._connection = None
            self._on_reaction("disconnected", False)
        self.inbox.clear()
        self.changed.set()


def _describe(message: Message) -> str:
    fields = (
        f"{name}={value!r}" for name in SHOWN_FIELDS if (value := getattr(message, name, None)) is not None
    )
    return " ".join((type(message).__name__, *fields))
