"""Accepts or rejects a frontend's Hello, and builds the Welcome."""

from collections.abc import Collection
from typing import Protocol

from node.backend.features import through
from node.link.messages import (
    MAX_FRONTEND_ID,
    PROTOCOL_MAX,
    PROTOCOL_MIN,
    PROXIES,
    DialPolicy,
    Hello,
    SessionSettings,
    Welcome,
)
from node.runtime.tls.certificates import MemberIdentity
from node.wire.features import Features
from node.wire.ids import NodeId

HELLO_TIMEOUT_S = 10.0
MAX_FRONTENDS = 64  # far above any deployment; bounds what a leaked socket could make us hold


class BackendIdentity(Protocol):
    """What a Welcome says of the node."""

    epoch: int
    node_id: NodeId
    chain_hash: bytes
    features: bytes
    limits: SessionSettings
    dialling: DialPolicy

    @property
    def graph_sequence(self) -> int: ...
    def may_speak(self) -> bool:
        """Whether this backend leads, at this moment."""
        ...


class NewLink(Protocol):
    """A connection to the link port."""

    frontend_id: str

    def close(self) -> None: ...


class LinksAwaitingHello:
    """Mutable; those that have not said hello yet, oldest first."""

    def __init__(self) -> None:
        self._until_s: dict[NewLink, float] = {}

    def add(self, caller: NewLink, now_s: float) -> None:
        """Add a connection, and close the oldest if there are too many."""
        self._until_s[caller] = now_s + HELLO_TIMEOUT_S
        if len(self._until_s) > MAX_FRONTENDS:
            oldest = next(iter(self._until_s))
            oldest.close()
            del self._until_s[oldest]

    def on_tick(self, now_s: float) -> None:
        """Close the connections that sent no Hello in time."""
        for caller, until_s in list(self._until_s.items()):
            if caller.frontend_id or now_s > until_s:
                del self._until_s[caller]
                if not caller.frontend_id:
                    caller.close()


def name_of(hello: Hello) -> str:
    return hello.frontend_id[:MAX_FRONTEND_ID]


def protocol_of(hello: Hello) -> int:
    """The highest that both sides speak, if there is one."""
    return min(hello.protocol_max, PROTOCOL_MAX)


def rejection_reason(hello: Hello, identity: BackendIdentity, member: MemberIdentity | None) -> str | None:
    """Why this frontend is rejected, or None. `member` is the holder of its certificate."""
    name = name_of(hello)
    if protocol_of(hello) < max(hello.protocol_min, PROTOCOL_MIN):
        return (
            f"link protocol {hello.protocol_min}-{hello.protocol_max}, we speak {PROTOCOL_MIN}-{PROTOCOL_MAX}"
        )
    if hello.highest_epoch > identity.epoch:
        return f"epoch {identity.epoch} is over, {hello.highest_epoch} was seen"
    if not (name and name.isprintable()):
        return "a frontend needs a name, of characters that can be printed"
    if member is not None and not member.speaks_for(name):
        return f'the certificate is that of "{member.name}", not of "{name}"'
    if identity.dialling.only and PROXIES not in hello.capabilities:
        return "this node speaks through Tor alone (tor.only), which this release can't; upgrade it"
    return None


def welcome(
    identity: BackendIdentity, protocol: int, *, frontend_handshakes: bool, capabilities: Collection[str] = ()
) -> Welcome:
    return Welcome(
        protocol=protocol,
        epoch=identity.epoch,
        node_id=identity.node_id,
        chain_hash=identity.chain_hash,
        features=through(capabilities, Features.from_bytes(identity.features)).to_bytes(),
        graph_sequence=identity.graph_sequence,
        limits=identity.limits,
        frontend_handshakes=frontend_handshakes,
        dialling=identity.dialling,
    )
