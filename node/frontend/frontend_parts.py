"""What a connection needs of the frontend that it belongs to."""

from typing import TYPE_CHECKING, Protocol

from node.frontend.answers import Answers
from node.frontend.onion_gate import OnionGate
from node.frontend.queue import Queue
from node.frontend.strangers import Strangers
from node.frontend.turns import Turns
from node.link.messages import Limits
from node.peer.session import SessionRules
from node.runtime.runtime import Runtime

if TYPE_CHECKING:
    from node.frontend.connection import PeerConnection


class Uplink(Protocol):
    """What a connection needs of the backend."""

    @property
    def is_up(self) -> bool: ...

    @property
    def is_busy(self) -> bool: ...

    def ready(self, connection: "PeerConnection", init: bytes) -> None: ...
    def message(self, connection: "PeerConnection", raw: bytes) -> None: ...
    def onion_message(self, connection: "PeerConnection", raw: bytes) -> None: ...
    def gather(self) -> None: ...
    def flush(self) -> None: ...
    def sent(self, connection: "PeerConnection") -> None: ...


class Acts(Protocol):
    """Who runs handshakes: the backend, or this frontend where it has the key."""

    def handshake_started(self, connection: "PeerConnection", act: bytes) -> None: ...
    def act(self, connection: "PeerConnection", act: bytes) -> None: ...


class Gossip(Protocol):
    """Who deals with BOLT 7."""

    def receive(self, connection: "PeerConnection", raw: bytes) -> None: ...


class FrontendParts(Protocol):
    """The frontend that a connection belongs to."""

    runtime: Runtime
    rules: SessionRules
    limits: Limits
    messages_in: int
    messages_out: int
    bytes_in: int
    bytes_out: int

    @property
    def uplink(self) -> Uplink: ...

    @property
    def gossip(self) -> Gossip: ...

    @property
    def acts(self) -> Acts: ...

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

    def opened(self, connection: "PeerConnection") -> str:
        """One word for why there is no room for it, or nothing."""
        ...

    def shaken(self, connection: "PeerConnection") -> None:
        """Its handshake is through."""
        ...

    def closed(self, connection: "PeerConnection", cause: str) -> None: ...
    def next_number(self) -> int: ...
