"""The interfaces through which a peer connection uses the rest of its frontend."""

from typing import Protocol, TypeVar

from node.frontend.answers import Answers
from node.frontend.onion_gate import OnionGate
from node.frontend.queue import Queue
from node.frontend.strangers import Strangers
from node.frontend.turns import Turns
from node.link.messages import Limits
from node.peer.session import SessionRules
from node.runtime.runtime import Runtime

# `PeerConnection`, whose module imports this one
Connection_contra = TypeVar("Connection_contra", contravariant=True)


class Uplink(Protocol[Connection_contra]):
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


class Acts(Protocol[Connection_contra]):
    """Processes BOLT 8 handshake acts: the backend, or this frontend if it has the node key."""

    def handshake_started(self, connection: Connection_contra, act: bytes) -> None: ...
    def act(self, connection: Connection_contra, act: bytes) -> None: ...


class Gossip(Protocol[Connection_contra]):
    """Takes the BOLT 7 messages of a connection."""

    def receive(self, connection: Connection_contra, raw: bytes) -> None: ...


class FrontendParts(Protocol[Connection_contra]):
    """The frontend that a connection belongs to."""

    runtime: Runtime
    rules: SessionRules
    limits: Limits
    messages_in: int
    messages_out: int
    bytes_in: int
    bytes_out: int

    @property
    def uplink(self) -> Uplink[Connection_contra]: ...

    @property
    def gossip(self) -> Gossip[Connection_contra]: ...

    @property
    def acts(self) -> Acts[Connection_contra]: ...

    @property
    def answers(self) -> Answers: ...

    @property
    def strangers(self) -> Strangers: ...

    @property
    def onions(self) -> OnionGate: ...

    @property
    def queue(self) -> Queue: ...

    @property
    def turns(self) -> Turns: ...

    def opened(self, connection: Connection_contra) -> str:
        """Admit a new connection: "", or one word for why it is rejected."""
        ...

    def shaken(self, connection: Connection_contra) -> None:
        """The connection has completed its handshake."""
        ...

    def closed(self, connection: Connection_contra, cause: str) -> None: ...
    def next_number(self) -> int: ...
