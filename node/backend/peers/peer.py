"""The backend's in-memory state for a peer: its session and last errors."""

from node.backend.link.session import Session
from node.wire.ids import NodeId

EXPECTED_S = 5.0  # a peer whose session ended is back by then, or it may be long
MAX_ERRORS = 10  # that are remembered of one peer


class TrackedPeer:
    """Mutable; kept by the switchboard."""

    __slots__ = ("address", "dials_us", "errors", "left_s", "node_id", "session")

    def __init__(self, node_id: NodeId) -> None:
        self.node_id = node_id
        self.session: Session | None = None
        self.address = ""
        self.dials_us = True
        self.left_s = -EXPECTED_S  # when its last session ended
        self.errors: list[tuple[float, str]] = []  # the latest that it sent, and when

    def erred(self, now_s: float, text: str) -> None:
        self.errors = [*self.errors, (now_s, text)][-MAX_ERRORS:]

    def is_expected(self, now_s: float) -> bool:
        """Whether it has just disconnected, and will probably be back within seconds."""
        return self.session is None and self.has_just_left(now_s)

    def has_just_left(self, now_s: float) -> bool:
        return now_s - self.left_s < EXPECTED_S
