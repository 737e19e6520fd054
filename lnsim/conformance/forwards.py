"""BOLT 2, forwarding HTLCs, and BOLT 7, HTLC fees: what comes in by one channel against what goes out by another.

Looked at by payment hash. Where a node pays for itself nothing came in, and there is nothing to compare.
"""

from collections.abc import Callable

from msgspec import Struct

from lnsim.conformance.channel import Dialogue, Htlc, rule

MAX_HASHES = 100_000  # remembered; a run makes thousands


class Asked(Struct, frozen=True):
    """For a forward, by the node under test."""

    base_msat: int
    ppm: int
    cltv_delta: int


ByHash = dict[bytes, list[tuple[Dialogue, Htlc]]]


class Forwards:
    """Mutable; all HTLCs of one hash, each with the channel that it is in."""

    def __init__(self, asked: Asked, is_over: Callable[[bytes], bool]) -> None:
        """`is_over`: whether a channel, by its id, has ended on the chain: a peer that is gone is told nothing."""
        self._asked = asked
        self._is_over = is_over
        self._came: ByHash = {}
        self._went: ByHash = {}

    def came(self, dialogue: Dialogue, htlc: Htlc) -> None:
        if len(self._came) > MAX_HASHES:
            del self._came[next(iter(self._came))]
        _join(self._came, dialogue, htlc)

    def goes(self, dialogue: Dialogue, htlc: Htlc) -> None:
        """The node offers one. Raises BrokenRule."""
        if htlc.payment_hash not in self._came:
            return
        went = _join(self._went, dialogue, htlc)
        live = [(where, each) for where, each in self._came[htlc.payment_hash] if where.holds(each)]
        rule(bool(live), "an HTLC for one that is not there any more")
        if len(live) > 1 or len(went) > 1:  # parts, or another try: which is for which nobody can tell
            return
        ((upstream, other),) = live
        rule(upstream.is_committed(other), "an HTLC for one that is not irrevocably committed")
        fee_msat = self._asked.base_msat + htlc.amount_msat * self._asked.ppm // 1_000_000
        earned_msat = other.amount_msat - htlc.amount_msat
        rule(earned_msat >= fee_msat, f"a forward for {earned_msat} msat, and it asks for {fee_msat}")
        blocks, wanted = other.cltv_expiry - htlc.cltv_expiry, self._asked.cltv_delta
        rule(blocks >= wanted, f"a forward with {blocks} blocks between, and it wants {wanted}")

    def fails(self, htlc: Htlc) -> None:
        """The node gives one back that it may have forwarded. Raises BrokenRule."""
        came, went = self._came.get(htlc.payment_hash, []), self._went.get(htlc.payment_hash, [])
        if len(came) == len(went) == 1:
            where, other = went[0]
            is_open = where.is_open and not self._is_over(where.channel_id)
            # dust is given up when its channel ends, while its preimage may still wait in a held session
            is_paid = other.is_paid and (is_open or not where.may_be_dust(other))
            rule(not is_paid, f"a failure of HTLC {htlc.id}, and its forward was paid")
            is_there = is_open and where.holds(other) and where.is_signed(other)
            rule(not is_there, f"a failure of HTLC {htlc.id}, and its forward is still there")


def _join(htlcs: ByHash, dialogue: Dialogue, htlc: Htlc) -> list[tuple[Dialogue, Htlc]]:
    """All of this hash so far; one that is said again stands for itself."""
    known = [each for each in htlcs.get(htlc.payment_hash, ()) if not each[1].is_undone]
    htlcs[htlc.payment_hash] = [*known, (dialogue, htlc)]
    return htlcs[htlc.payment_hash]
