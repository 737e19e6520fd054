"""When a payment searches again.

temporary_channel_failure may mean missing liquidity, full HTLC slots or a peer that is away, and the payer cannot tell
which. So a payment that has no route left pauses, and then tries the same channels again, until its deadline.
"""

FIRST_PAUSE_S = 0.5  # it doubles with each pause
LONGEST_PAUSE_S = (
    4.0  # or a tenth of the time left, so that a long timeout does not use up the payment's HTLCs
)
LAST_TRY_S = 1.0  # before the deadline
# Of the time left. A failure inside a blinded path may as well be final, and holds a slot while it is delayed.
BLINDED_PAUSE_SHARES = (1 / 30, 1 / 5, 2.0)

# A refusal of so little is rarely about liquidity, and a split would take more of the slots that are short.
SMALL_PAYMENT_MSAT = 50_000_000
UNSPLIT_PAUSES = 2  # a small payment that was refused waits so often before it is split,
UNSPLIT_PAUSES_IF_BUSY = 8  # or so often while other payments of ours are in the channel

# A part has probably arrived once it is this many times as old as its failed sibling became.
ARRIVAL_FACTOR = 2.0
LONGEST_ARRIVAL_S = 5.0


def has_time(now_s: float, deadline_s: float) -> bool:
    """Whether a pause leaves time for another try."""
    return deadline_s - now_s > LAST_TRY_S


def retry_at_s(
    now_s: float, deadline_s: float, pauses: int, payment_hash: bytes, *, is_blinded: bool
) -> float:
    """The end of the next pause. The hash varies it, so that the payments of a burst do not return together."""
    longest_s = max(LONGEST_PAUSE_S, (deadline_s - now_s) / 10)
    pause_s = min(FIRST_PAUSE_S * 2.0 ** min(pauses, 20), longest_s)
    if is_blinded:
        pause_s = (deadline_s - now_s) * BLINDED_PAUSE_SHARES[min(pauses, len(BLINDED_PAUSE_SHARES) - 1)]
    jitter = 0.5 + payment_hash[pauses % len(payment_hash)] / 510
    return min(now_s + pause_s * jitter, deadline_s - LAST_TRY_S)


def arrival_s(sent_s: float, failure_took_s: float) -> float:
    """When a part that has not failed counts as arrived. The payee says nothing until it has them all."""
    return sent_s + min(ARRIVAL_FACTOR * failure_took_s, LONGEST_ARRIVAL_S)
