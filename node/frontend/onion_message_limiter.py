"""Rate-limits onion messages at a frontend. They may be lost (BOLT 4), so they are dropped, never queued."""

from collections import Counter

from node.config.limits import LimitsConfig
from node.link.messages import LimitShares
from node.runtime.onion_budget import OnionMessageBudget

MAX_AHEAD_BYTES = 32 * 1024  # with more unsent bytes, to the backend or a peer, messages are dropped
CAUSES = ("peer_rate", "node_rate", "backend_busy", "peer_busy")


class OnionMessageLimiter:
    """Decides which inbound and outbound onion messages are dropped."""

    def __init__(self, now_s: float) -> None:
        usual = LimitsConfig()  # until the backend says otherwise
        self.budget = OnionMessageBudget(
            usual.onion_messages_per_s, usual.onion_messages_per_s_per_peer, now_s
        )
        self.passed = Counter({"in": 0, "out": 0})
        self.dropped = Counter(dict.fromkeys(CAUSES, 0))
        self._reported = (now_s, 0)

    def share(self, shares: LimitShares) -> None:
        if shares.onion_messages_per_s and shares.onion_messages_per_s_per_peer:
            self.budget.per_s = shares.onion_messages_per_s
            self.budget.peers.per_s = shares.onion_messages_per_s_per_peer

    def refusal(self, node_id: bytes, size: int, now_s: float, *, is_stranger: bool, is_busy: bool) -> str:
        """Why a peer's message is dropped, if it is. `is_busy`: the backend is disconnected or behind."""
        # bolt4.messages.strangers
        cause = self.budget.refusal(node_id, size, now_s, is_stranger=is_stranger)
        return self._count("in", cause or ("backend_busy" if is_busy else ""))

    def allows_outbound(self, ahead_bytes: int) -> bool:
        """`ahead_bytes` is the amount that the peer has not read yet."""
        return not self._count("out", "peer_busy" if ahead_bytes > MAX_AHEAD_BYTES else "")

    def demand_per_s(self, now_s: float) -> float:
        """The inbound rate since the last call. It determines this frontend's share of the node's limit."""
        before_s, asked = self._reported
        self._reported = (now_s, self.budget.asked)
        return (self.budget.asked - asked) / max(now_s - before_s, 0.001)

    def _count(self, direction: str, cause: str) -> str:
        if cause:
            self.dropped[cause] += 1
        else:
            self.passed[direction] += 1
        return cause
