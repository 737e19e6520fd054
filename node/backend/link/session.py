"""A session as the backend sees it: one BOLT 8 connection of one peer, held by a frontend."""

from enum import Enum
from functools import partial
from typing import Protocol

from node.backend.features import through
from node.backend.store.journal import Journal
from node.channel.parameters import NegotiatedFeatures, negotiated
from node.link import frames
from node.link.flow import ReceiveWindow, SendWindow
from node.link.messages import SessionTraffic
from node.peer.handshake import HandshakeInitiator, HandshakeResponder
from node.peer.transport import MAX_MESSAGE_SIZE
from node.wire.codec import Message, Unknown, encode
from node.wire.features import Features
from node.wire.ids import NodeId


class SessionState(Enum):
    HANDSHAKE = "handshake"
    INIT = "init"  # the handshake ran; the frontend exchanges init messages
    READY = "ready"
    ENDED = "ended"


class SessionLink(Protocol):
    """The link that a session came through."""

    frontend_id: str
    silent: bool
    capabilities: tuple[str, ...]

    @property
    def queue_bytes(self) -> int: ...

    @property
    def draining(self) -> bool: ...

    @property
    def is_lost(self) -> bool: ...

    def write(self, frame: bytes) -> None: ...

    def gather(self, frame: bytes) -> None:
        """Buffer a frame, to be written with this transaction's other output."""
        ...

    def end_session(self, session: "Session", cause: str, message: bytes = b"") -> None: ...

    def know(self, session: "Session") -> None:
        """Tell the frontend that the peer has channels, which exempts it from some limits."""
        ...

    def freeze(self, session: "Session") -> None: ...


class SessionProgressListener(Protocol):
    """Is notified when a session's message counts change."""

    def moved(self, session: "Session") -> None: ...


class Session:
    """Mutable; owned by the link that carries it. Named (frontend_id, number), never reused.

    `decided` counts the messages queued for the peer, whether sent yet or not.
    """

    __slots__ = (
        "address",
        "decided",
        "features",
        "handshake",
        "incoming",
        "ledger",
        "link",
        "node_id",
        "number",
        "outgoing",
        "receive_window",
        "reestablished",
        "reestablished_s",
        "send_window",
        "since_s",
        "state",
        "traffic",
        "unknown_channel_messages",
    )

    def __init__(
        self, link: SessionLink, number: int, address: str, since_s: float, window_bytes: int
    ) -> None:
        self.link = link
        self.number = number
        self.address = address
        self.since_s = since_s
        self.state = SessionState.HANDSHAKE
        self.handshake: HandshakeResponder | HandshakeInitiator | None = None
        self.node_id = NodeId(b"")
        self.incoming = True
        self.features = Features()
        self.ledger: SessionProgressListener | None = None
        self.decided = 0
        self.reestablished: tuple[bytes, ...] = ()  # channels without an update since channel_reestablish
        self.reestablished_s = 0.0  # when the last channel_reestablish came
        self.unknown_channel_messages = 0  # messages about channels that we do not have
        self.traffic: SessionTraffic | None = None  # as its frontend last reported it
        self.send_window = SendWindow(window_bytes)
        self.receive_window = ReceiveWindow()

    def resume(self, received: int, decided: int) -> None:
        """Resume a held session at these message counts."""
        self.state = SessionState.READY
        self.receive_window = ReceiveWindow(received)
        self.send_window = SendWindow(self.send_window.limit, decided)
        self.decided = decided

    def negotiated(self, ours: Features) -> NegotiatedFeatures:
        """The channel features of this connection. Its frontend may not have offered all of `ours`."""
        return negotiated(through(self.link.capabilities, ours), self.features)

    @property
    def name(self) -> str:
        return f"{self.link.frontend_id}/{self.number}"

    @property
    def ignores_queries(self) -> bool:
        """Whether the peer has left our gossip query unanswered."""
        return self.traffic is not None and self.traffic.ignores_queries

    @property
    def is_settled(self) -> bool:
        """Whether every queued message has been handed to the frontend."""
        return self.decided == self.send_window.sequence

    def post(self, journal: Journal, message: Message | Unknown) -> None:
        """Send a message once the current transaction is durable."""
        self.decided += 1
        if self.ledger is not None:
            self.ledger.moved(self)
        journal.send(partial(self._send, message))

    def _send(self, message: Message | Unknown) -> None:
        """Hand a message to the frontend; a session that has ended carries nothing.

        Overflowing the window ends the session: dropping a message and going on is never an option.
        """
        if self.state is not SessionState.READY:
            return
        raw = message.raw if isinstance(message, Unknown) else encode(message)
        if len(raw) > MAX_MESSAGE_SIZE:  # the frontend would drop the link, with everybody's sessions on it
            self.link.end_session(self, "overflow")
            return
        self.link.gather(frames.peer(self.number, self.send_window.sent(len(raw)), raw))
        if self.send_window.unacked_bytes > 16 * self.send_window.limit:
            self.link.end_session(self, "overflow")
