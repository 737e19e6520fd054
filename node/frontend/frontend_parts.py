"""The interfaces through which a peer connection uses the rest of its frontend."""

from typing import Protocol, TypeVar

from node.frontend.onion_message_limiter import OnionMessageLimiter
from node.frontend.query_replies import QueryReplyQueue
from node.frontend.read_scheduler import ReadScheduler
from node.frontend.stranger_queue import StrangerQueue
from node.frontend.strangers import StrangerRateLimiter
from node.link.messages import SessionSettings
from node.peer.session import SessionParams
from node.runtime.runtime import Runtime

# `PeerConnection`, whose module imports this one
Connection_contra = TypeVar("Connection_contra", contravariant=True)


class BackendSender(Protocol[Connection_contra]):
    """The link to the backend, as a peer connection uses it."""

    @property
    def is_up(self) -> bool: ...

    @property
    def is_busy(self) -> bool: ...

    def ready(self, connection: Connection_contra, init: bytes) -> None: ...
    def message(self, connection: Connection_contra, raw: bytes) -> None: ...
    def onion_message(self, connection: Connection_contra, raw: bytes) -> None: ...
    def gather(self) -> None: ...
    def flush(self) -> None: ...
    def sent(self, connection: Connection_contra) -> None: ...


class HandshakeHandler(Protocol[Connection_contra]):
    """Processes BOLT 8 handshake acts: the backend, or this frontend if it has the node key."""

    def handshake_started(self, connection: Connection_contra, act: bytes) -> None: ...
    def act(self, connection: Connection_contra, act: bytes) -> None: ...


class GossipReceiver(Protocol[Connection_contra]):
    """Takes the BOLT 7 messages of a connection."""

    def receive(self, connection: Connection_contra, raw: bytes) -> None: ...


class ConnectionContext(Protocol[Connection_contra]):
    """The frontend that a connection belongs to."""

    runtime: Runtime
    rules: SessionParams
    limits: SessionSettings
    messages_in: int
    messages_out: int
    bytes_in: int
    bytes_out: int

    @property
    def uplink(self) -> BackendSender[Connection_contra]: ...

    @property
    def gossip(self) -> GossipReceiver[Connection_contra]: ...

    @property
    def acts(self) -> HandshakeHandler[Connection_contra]: ...

    @property
    def answers(self) -> QueryReplyQueue: ...

    @property
    def strangers(self) -> StrangerRateLimiter: ...

    @property
    def onions(self) -> OnionMessageLimiter: ...

    @property
    def queue(self) -> StrangerQueue: ...

    @property
    def turns(self) -> ReadScheduler: ...

    def opened(self, connection: Connection_contra) -> str:
        """Admit a new connection: "", or one word for why it is rejected."""
        ...

    def handshake_completed(self, connection: Connection_contra) -> None:
        """The connection has completed its handshake."""
        ...

    def closed(self, connection: Connection_contra, cause: str) -> None: ...
    def next_number(self) -> int: ...
