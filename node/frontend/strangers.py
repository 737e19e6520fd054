"""Rate-limits the messages of strangers (peers without channels) to the backend, per session and address.

An honest stranger sends few messages: it opens a channel, or does nothing. One that sends more is paused for
a while, and disconnected if it continues. There is no budget for all strangers together, since flooders would
use it up and lock out the others; the backend sets that pace (`frontend.stranger_queue`). Peers with channels
have flow control instead (`node.link.flow`).
"""

from collections.abc import Callable

from node.frontend.admission import MAX_TRACKED, site
from node.runtime.token_bucket import TokenBucket
from node.wire.bolt2 import FundingCreated, OpenChannel, OpenChannel2, TxAddInput, TxAddOutput, TxComplete

# Messages per session: enough to open several channels at once, and to return 64 KiB of our peer storage.
BURST = 60.0 + 66.0
PER_S = 2.0
SITE_BURST, SITE_PER_S = 200.0, 10.0  # of one address, over all its sessions
MESSAGE_BYTES = 1_000  # a larger one counts as several
# For these the backend derives keys, builds transactions and signs: a millisecond or two.
DEAR = frozenset(kind.number.to_bytes(2, "big") for kind in (OpenChannel, OpenChannel2, FundingCreated))
DEAR_COST = 5  # in messages; a peer can still open its three channels
# A dual-funded open takes a message for each input and output, and each input brings its whole previous transaction.
# At this cost a burst holds 250 inputs with small ones, or 450 kB of large ones.
CONSTRUCTION = frozenset(kind.number.to_bytes(2, "big") for kind in (TxAddInput, TxAddOutput, TxComplete))
CONSTRUCTION_COST = 0.25


class StrangerRateLimiter:
    """The token buckets of strangers' sessions and addresses."""

    def __init__(self, now_s: float, is_exempt: Callable[[str], bool]) -> None:
        """`is_exempt`: whether an address is exempt from per-address limits, because many peers share it."""
        self._is_exempt = is_exempt
        self._sites: dict[str, TokenBucket] = {}

    def allowance(self, now_s: float) -> TokenBucket:
        """The token bucket for a new session."""
        return TokenBucket(BURST, now_s)

    def spend(self, allowance: TokenBucket, address: str, raw: bytes, now_s: float) -> bool:
        """Charge a message to its session and its address. False if the session has exceeded its limit."""
        allowance.refill(now_s, PER_S, BURST)
        allowance.level -= self.charge(address, raw, now_s)
        return allowance.level >= 0

    def charge(self, address: str, raw: bytes, now_s: float) -> float:
        """Charge a message to its address only, and return its cost."""
        cost: float = DEAR_COST if raw[:2] in DEAR else 1 + len(raw) // MESSAGE_BYTES
        if raw[:2] in CONSTRUCTION:
            cost *= CONSTRUCTION_COST
        if not self._is_exempt(address):
            self._of_site(address, now_s).level -= cost
        return cost

    def has_spare(self, allowance: TokenBucket, now_s: float) -> bool:
        """Whether a session can afford a low-value message, and still open its channels afterwards."""
        return allowance.refill(now_s, PER_S, BURST) > BURST / 2

    def may_resume(self, address: str, now_s: float) -> bool:
        """Whether reading may resume."""
        return (
            self._is_exempt(address)
            or self._of_site(address, now_s).refill(now_s, SITE_PER_S, SITE_BURST) > 0
        )

    def on_tick(self, now_s: float) -> None:
        """Forget idle addresses. Call it periodically."""
        for name, bucket in list(self._sites.items()):
            if bucket.refill(now_s, SITE_PER_S, SITE_BURST) >= SITE_BURST:
                del self._sites[name]

    def _of_site(self, address: str, now_s: float) -> TokenBucket:
        name = site(address)
        bucket = self._sites.get(name)
        if bucket is None:
            if len(self._sites) >= MAX_TRACKED:
                del self._sites[next(iter(self._sites))]
            bucket = self._sites[name] = TokenBucket(SITE_BURST, now_s)
        return bucket
