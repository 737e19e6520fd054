"""Indexes paused payments by the channel that they wait for, so that they go on as soon as it has room."""

from collections.abc import Iterable

from node.pathfinding.pair_history import Pair
from node.payment.retries import SMALL_PAYMENT_MSAT
from node.payment.send import MAX_SENT_PARTS, OutgoingPayment

MAX_EARLY_PARTS = MAX_SENT_PARTS // 2  # a payment's other HTLCs are left for the ends of its pauses


class PausedPayments:
    """Payment hashes by the two nodes of a channel, the longest wait first. Each is of a running payment."""

    def __init__(self) -> None:
        self._by_pair: dict[Pair, dict[bytes, None]] = {}
        self._pairs: dict[bytes, tuple[Pair, ...]] = {}

    def update(self, payment: OutgoingPayment) -> None:
        """Call it when a pause has begun or ended."""
        for pair in self._pairs.pop(payment.payment_hash, ()):
            del self._by_pair[pair][payment.payment_hash]
            if not self._by_pair[pair]:
                del self._by_pair[pair]
        if pairs := tuple(dict.fromkeys(_awaited_pairs(payment))):
            self._pairs[payment.payment_hash] = pairs
            for pair in pairs:
                self._by_pair.setdefault(pair, {})[payment.payment_hash] = None

    def waiting_for(self, pair: Pair) -> Iterable[bytes]:
        return self._by_pair.get(pair, ())


def _awaited_pairs(payment: OutgoingPayment) -> Iterable[Pair]:
    if payment.retry_s is None or payment.stuck is None or payment.sent_parts >= MAX_EARLY_PARTS:
        return
    yield from ((payment.source, peer) for peer in payment.stuck.awaited_peers)
    if payment.shortfalls and payment.attempts and payment.missing_msat <= SMALL_PAYMENT_MSAT:
        route, failure = payment.attempts[-1].route, payment.attempts[-1].failure
        if failure is not None and 0 < failure.hop < len(route):
            yield route[failure.hop - 1].node_id, route[failure.hop].node_id
