"""The backend's in-memory state for a peer: its session, uptime and last errors."""

from node.backend.link.session import Session
from node.wire.ids import ChannelId, NodeId

EXPECTED_S = 5.0  # a peer whose session ended is back by then, or it may be long
MAX_ERRORS = 10  # that are remembered of one peer


class TrackedPeer:
    """Mutable; kept by the switchboard."""

    __slots__ = (
        "_online_s",
        "_since_s",
        "address",
        "dials_us",
        "errors",
        "flapped_s",
        "flaps",
        "left_s",
        "node_id",
        "opened",
        "session",
    )

    def __init__(self, node_id: NodeId) -> None:
        self.node_id = node_id
        self.session: Session | None = None
        self.address = ""
        self.dials_us = True
        self.left_s = -EXPECTED_S  # when its last session ended
        self.flaps = 0  # how often it came or went
        self.flapped_s = 0.0  # the last time
        self.errors: list[tuple[float, str]] = []  # the latest that it sent, and when
        self.opened: dict[ChannelId, tuple[float, float]] = {}  # since our start: when, and `online_s` then
        self._since_s: float | None = None  # while it is online; a held session counts
        self._online_s = 0.0

    def flap(self, now_s: float, *, is_online: bool) -> None:
        if is_online == (self._since_s is None):
            self._online_s, self._since_s = self.online_s(now_s), now_s if is_online else None
            self.flaps, self.flapped_s = self.flaps + 1, now_s

    def online_s(self, now_s: float) -> float:
        return self._online_s + (0.0 if self._since_s is None else now_s - self._since_s)

    def erred(self, now_s: float, text: str) -> None:
        self.errors = [*self.errors, (now_s, text)][-MAX_ERRORS:]

    def is_expected(self, now_s: float) -> bool:
        """Whether it has just disconnected, and will probably be back within seconds."""
        return self.session is None and now_s - self.left_s < EXPECTED_S
