"""Rate limits on onion messages: per peer, across reconnections, and in total."""

from node.runtime.token_bucket import TokenBucket

# A larger message counts as several. Most invoices need BOLT 4's 32 kB packet, which takes under twice the CPU time.
MESSAGE_BYTES = 16_500
PEER_BURST_S = 4.0
TOTAL_BURST_S = 2.0
MIN_TOTAL_BURST = 8.0
MAX_TRACKED = 100_000  # peers; beyond, the oldest is forgotten


def cost(size: int) -> int:
    return 1 + size // MESSAGE_BYTES


class PeerTokenBuckets:
    """A token bucket for each peer that has used some of its rate."""

    def __init__(self, per_s: float) -> None:
        self.per_s = per_s
        self._buckets: dict[bytes, TokenBucket] = {}

    def spend(self, node_id: bytes, size: int, now_s: float) -> float | None:
        """Charge a message. Returns the fraction of its burst that the peer had before, or None if over the limit."""
        burst = self.per_s * PEER_BURST_S
        bucket = self._buckets.get(node_id)
        if bucket is None:
            if len(self._buckets) >= MAX_TRACKED:
                del self._buckets[next(iter(self._buckets))]
            bucket = self._buckets[node_id] = TokenBucket(burst, now_s)
        level = bucket.refill(now_s, self.per_s, burst)
        if level < 1:
            return None
        bucket.level -= cost(size)
        return level / burst

    def on_tick(self, now_s: float) -> None:
        burst = self.per_s * PEER_BURST_S
        for node_id, bucket in list(self._buckets.items()):
            if bucket.refill(now_s, self.per_s, burst) >= burst:
                del self._buckets[node_id]


class OnionMessageBudget:
    """Applies both limits. The last tokens are kept for quiet peers and those with channels."""

    def __init__(self, per_s: float, per_s_per_peer: float, now_s: float) -> None:
        self.per_s = per_s
        self.peers = PeerTokenBuckets(per_s_per_peer)
        self.asked = 0  # demand on the total limit, granted or not
        self._total = TokenBucket(self._burst, now_s)

    @property
    def _burst(self) -> float:
        return max(MIN_TOTAL_BURST, self.per_s * TOTAL_BURST_S)

    def refusal(self, node_id: bytes, size: int, now_s: float, *, is_stranger: bool) -> str:
        """The limit that a message exceeds. If there is none, the message is counted."""
        left = self.peers.spend(node_id, size, now_s)
        if left is None:
            return "peer_rate"
        self.asked += cost(size)
        burst = self._burst
        reserved = burst / 2 * (left < 1 / 2) + burst / 4 * is_stranger
        if self._total.refill(now_s, self.per_s, burst) < reserved + 1:
            return "node_rate"
        self._total.level -= cost(size)
        return ""
