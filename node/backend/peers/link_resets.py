"""Reconnections after a peer's transient error or protocol violation: the channel works again only on a new connection.

The first is immediate. While the errors go on, the pause doubles, so that the peer's other channels stay usable.
"""

from msgspec import Struct

from node.backend.link.session import Session
from node.wire.ids import NodeId

FIRST_PAUSE_S, MAX_PAUSE_S = 5.0, 300.0
FORGET_AFTER_S = 2 * MAX_PAUSE_S  # without another error the peer has recovered
PERSISTENT_ERRORS = 4  # in a row: more than a restart of the peer explains


class _ErrorBackoff(Struct):
    """Mutable; one for each peer, and only peers with channels have one."""

    count: int = 0  # of sessions with such an error
    pause_s: float = 0.0  # after the next one
    due_s: float = 0.0
    session: Session | None = None  # to be ended when it is due


class TransientErrorReconnects:
    """Mutable; kept by the switchboard."""

    def __init__(self) -> None:
        self._backoffs: dict[NodeId, _ErrorBackoff] = {}

    @property
    def persistent(self) -> list[NodeId]:
        """Peers whose errors go on, although we have reconnected several times."""
        return [node_id for node_id, each in self._backoffs.items() if each.count >= PERSISTENT_ERRORS]

    def plan(self, session: Session, now_s: float) -> None:
        """A channel waits for the end of this session."""
        backoff = self._backoffs.setdefault(session.node_id, _ErrorBackoff())
        if backoff.session is not session:
            backoff.count += 1
            backoff.session, backoff.due_s = session, now_s + backoff.pause_s
            backoff.pause_s = min(MAX_PAUSE_S, max(FIRST_PAUSE_S, 2 * backoff.pause_s))

    def take_due(self, now_s: float) -> list[Session]:
        """The sessions to end now; some may have ended by themselves."""
        due = []
        for node_id, backoff in list(self._backoffs.items()):
            if backoff.session is not None and now_s >= backoff.due_s:
                due.append(backoff.session)
                backoff.session = None
            elif now_s >= backoff.due_s + FORGET_AFTER_S:
                del self._backoffs[node_id]
        return due
