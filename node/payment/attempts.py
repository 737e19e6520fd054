"""The record of a payment's resolved HTLCs: which route each took, and how it ended."""

from msgspec import Struct

from node.pathfinding.pair_history import PairHistory
from node.payment.route import Route
from node.wire import bolt4

MAX_FAILED_ATTEMPTS = 20  # kept of one payment, the newest; its row is rewritten at every change
MAX_FAILURE_BYTES = 256  # of a failure message: BOLT 4's longest fits, with its channel_update
MAX_MISSES = 5  # consecutive unknown_next_peer failures before a payment treats a node as offline
UNREADABLE = "unreadable"  # no hop's HMAC matches the failure

# These ask for another fee, delta or amount, which the next route will offer. The channel is not to blame.
POLICY_FAILURES = frozenset(
    each.name for each in (bolt4.FeeInsufficient, bolt4.IncorrectCltvExpiry, bolt4.AmountBelowMinimum)
)


class AttemptFailure(Struct, frozen=True):
    name: str  # BOLT 4's, "unknown", or UNREADABLE
    hop: int  # the position of its sender in the route; 0 is this node
    message: bytes = b""  # as that node wrote it


class PaymentAttempt(Struct, frozen=True):
    """One HTLC. Its expiries count from `height`."""

    part_id: int
    route: Route
    height: int
    begun_s: float
    ended_s: float
    failure: AttemptFailure | None = None  # None: settled
    hold_times_ms: tuple[int, ...] = ()  # as the first nodes of the route reported them (BOLT 4)


def with_attempt(attempts: tuple[PaymentAttempt, ...], attempt: PaymentAttempt) -> tuple[PaymentAttempt, ...]:
    """Append an attempt, dropping the oldest failed one if there are too many."""
    failed = [each for each in attempts if each.failure is not None]
    is_full = attempt.failure is not None and len(failed) >= MAX_FAILED_ATTEMPTS
    return (*(each for each in attempts if not is_full or each is not failed[0]), attempt)


def offline_node(attempts: tuple[PaymentAttempt, ...]) -> bytes | None:
    """The node that the newest attempt could not reach, if it has been missed MAX_MISSES times in a row."""
    node_id, misses = _unreachable_node(attempts[-1]), 0
    for attempt in reversed(attempts if node_id else ()):
        reached = attempt.route if attempt.failure is None else attempt.route[: attempt.failure.hop]
        if any(hop.node_id == node_id for hop in reached):
            break
        misses += _unreachable_node(attempt) == node_id
    return node_id if misses >= MAX_MISSES else None


def _unreachable_node(attempt: PaymentAttempt) -> bytes | None:
    failure = attempt.failure
    if (
        failure is None
        or failure.name != bolt4.UnknownNextPeer.name
        or not 0 < failure.hop < len(attempt.route)
    ):
        return None
    return attempt.route[failure.hop].node_id


def update_pair_history(history: PairHistory, source: bytes, attempt: PaymentAttempt) -> None:
    """Record a success for each node pair before the failing hop, and a failure for the pair after it."""
    failure, route = attempt.failure, attempt.route
    senders = (source, *(hop.node_id for hop in route))
    passed = len(route) if failure is None else failure.hop
    for sender, hop in zip(senders, route[:passed], strict=False):
        history.succeeded((sender, hop.node_id), hop.amount_msat, attempt.ended_s)
    if failure is not None and 0 < passed < len(route) and failure.name not in POLICY_FAILURES:
        lacks_balance = failure.name == bolt4.TemporaryChannelFailure.name
        hop = route[passed]
        history.failed(
            (senders[passed], hop.node_id), hop.amount_msat if lacks_balance else 0, attempt.ended_s
        )
