"""What peers without channels may say to the backend: a budget of each session, and of each address.

An honest stranger says a handful of things: it opens a channel, or nothing. Who says more is not read for a while, and
who goes on ends. How much all of them say together is up to the backend (`frontend.queue`): a budget for that would be
used up by those who flood, and lock out the others. Peers with channels have credit instead (`node.link.flow`).
"""

from collections.abc import Callable

from node.frontend.admission import MAX_TRACKED, site
from node.runtime.bucket import Bucket
from node.wire.bolt2 import FundingCreated, OpenChannel

# Messages of one session: several channels opened at once, and 64 KiB that it may have kept for us, who lost everything.
BURST = 60.0 + 66.0
PER_S = 2.0
SITE_BURST, SITE_PER_S = 200.0, 10.0  # of one address, over all its sessions
MESSAGE_BYTES = 1_000  # a larger one counts as several
# For these the backend derives keys, builds transactions and signs: a millisecond or two.
DEAR = frozenset(kind.number.to_bytes(2, "big") for kind in (OpenChannel, FundingCreated))
DEAR_COST = 5  # as many messages; who opens the three channels that it may has enough


class Strangers:
    """Mutable; one for the life of a frontend."""

    def __init__(self, now_s: float, is_exempt: Callable[[str], bool]) -> None:
        """`is_exempt`: addresses behind which many peers are."""
        self._is_exempt = is_exempt
        self._sites: dict[str, Bucket] = {}

    def allowance(self, now_s: float) -> Bucket:
        """Of a new session."""
        return Bucket(BURST, now_s)

    def spend(self, allowance: Bucket, address: str, raw: bytes, now_s: float) -> bool:
        """Account for a message to the backend; False if the session has used up what it may."""
        allowance.refill(now_s, PER_S, BURST)
        allowance.level -= self.charge(address, raw, now_s)
        return allowance.level >= 0

    def charge(self, address: str, raw: bytes, now_s: float) -> int:
        """Account for a message to its address alone; its cost."""
        cost = DEAR_COST if raw[:2] in DEAR else 1 + len(raw) // MESSAGE_BYTES
        if not self._is_exempt(address):
            self._of_site(address, now_s).level -= cost
        return cost

    def has_spare(self, allowance: Bucket, now_s: float) -> bool:
        """Whether a session may spend on what is hardly worth it, and still open its channels after."""
        return allowance.refill(now_s, PER_S, BURST) > BURST / 2

    def may_go_on(self, address: str, now_s: float) -> bool:
        """Whether to read on."""
        return (
            self._is_exempt(address)
            or self._of_site(address, now_s).refill(now_s, SITE_PER_S, SITE_BURST) > 0
        )

    def sweep(self, now_s: float) -> None:
        """Now and then: addresses that have been quiet are forgotten."""
        for name, bucket in list(self._sites.items()):
            if bucket.refill(now_s, SITE_PER_S, SITE_BURST) >= SITE_BURST:
                del self._sites[name]

    def _of_site(self, address: str, now_s: float) -> Bucket:
        name = site(address)
        bucket = self._sites.get(name)
        if bucket is None:
            if len(self._sites) >= MAX_TRACKED:
                del self._sites[next(iter(self._sites))]
            bucket = self._sites[name] = Bucket(SITE_BURST, now_s)
        return bucket
