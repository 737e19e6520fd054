"""CPFP feerates for our unconfirmed funding transaction when HTLC deadlines depend on it."""

from collections.abc import Callable, Iterator
from typing import NamedTuple

from node.channel.deadlines import CLOSE_FOR_FULFILLED_BLOCKS, CLOSE_FOR_OFFERED_BLOCKS, CONFIRMATION_BLOCKS
from node.channel.model import SAT, Channel, FulfillResolution
from node.feebump.claim_fees import MAX_FEERATE_PER_KW, STEP_FACTOR

FUNDING_BUDGET_PERCENT = 25  # of what is at stake; the force close has its own
DOUBLING_BLOCKS = 4


class UrgentHtlc(NamedTuple):
    """An HTLC that needs a force close soon, which cannot confirm before the funding does."""

    sat: int
    late_blocks: int  # for how long the funding has been urgent, and unconfirmed


def stakes(ch: Channel, height: int, is_forward: Callable[[int], bool]) -> Iterator[UrgentHtlc]:
    """The HTLCs whose force close is due within one confirmation window, or overdue."""
    closes = [
        (htlc, htlc.cltv_expiry + CLOSE_FOR_OFFERED_BLOCKS)
        for htlc in ch.offered.values()
        if is_forward(htlc.id) and not isinstance(htlc.resolution, FulfillResolution)
    ] + [
        (htlc, htlc.cltv_expiry - CLOSE_FOR_FULFILLED_BLOCKS)
        for htlc in ch.received.values()
        if isinstance(htlc.resolution, FulfillResolution)
    ]
    for htlc, close_height in closes:
        if (late_blocks := height + CONFIRMATION_BLOCKS - close_height) >= 0:
            yield UrgentHtlc(htlc.amount_msat // SAT, min(late_blocks, ch.unconfirmed_blocks))


def wanted_per_kw(next_block_per_kw: int, paid_per_kw: int, late_blocks: int) -> int:
    """The estimate, doubling while the funding stays unconfirmed. After downtime it rises in steps."""
    curve_per_kw = next_block_per_kw << max(0, late_blocks) // DOUBLING_BLOCKS
    return min(curve_per_kw, max(next_block_per_kw, STEP_FACTOR * paid_per_kw), MAX_FEERATE_PER_KW)
