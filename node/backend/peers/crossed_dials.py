"""Chooses between two sessions of one peer that were dialled at the same time (decision 68).

If each side closed another one, none would be left. So only the node with the lower id closes one, the peer's dial.
The other keeps the second session as a spare, until the peer has closed one of them.
"""

from enum import Enum, auto

from msgspec import Struct, field

from node.backend.link.session import Session, SessionState
from node.wire.ids import NodeId

CROSSING_S = 5.0  # an inbound connection that begins later than this after ours is a reconnection
SPARE_S = 5.0  # for the peer to close one
MAX_SPARE_BYTES = 256 << 10  # a channel_reestablish for each of a thousand channels


class Survivor(Enum):
    NEW = auto()
    CURRENT = auto()
    PEERS_CHOICE = auto()


def survivor(own_id: bytes, current: Session, new: Session) -> Survivor:
    """Which of a peer's two ready sessions goes on."""
    if new.incoming and (current.incoming or new.since_s - current.since_s > CROSSING_S):
        return Survivor.NEW
    if new.incoming == current.incoming or own_id > new.node_id:
        return Survivor.PEERS_CHOICE
    return Survivor.CURRENT if new.incoming else Survivor.NEW


class Spare(Struct):
    session: Session
    until_s: float
    messages: list[bytes] = field(default_factory=list)  # from the peer, in case this session goes on
    size: int = 0


class SpareSessions:
    """At most one for each peer. Mutable; kept by the switchboard."""

    def __init__(self) -> None:
        self._spares: dict[NodeId, Spare] = {}

    def __contains__(self, node_id: NodeId) -> bool:
        return node_id in self._spares

    def keep(self, session: Session, now_s: float) -> None:
        self.close(session.node_id)
        self._spares[session.node_id] = Spare(session, now_s + SPARE_S)

    def message(self, session: Session, raw: bytes) -> None:
        spare = self._spares.get(session.node_id)
        if spare is None or spare.session is not session:
            return
        spare.messages.append(raw)
        spare.size += len(raw)
        if spare.size > MAX_SPARE_BYTES:
            self.close(session.node_id)

    def take(self, node_id: NodeId) -> Spare | None:
        """None also if the peer has closed it."""
        spare = self._spares.pop(node_id, None)
        return spare if spare is not None and spare.session.state is SessionState.READY else None

    def close(self, node_id: NodeId) -> None:
        if (spare := self.take(node_id)) is not None:
            spare.session.link.end_session(spare.session, "replaced")

    def expire(self, now_s: float) -> None:
        for node_id in [node_id for node_id, spare in self._spares.items() if now_s >= spare.until_s]:
            self.close(node_id)
