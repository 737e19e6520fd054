"""Limits and helpers for the forwards that the LSP holds for a client.

Nothing is stored: a held HTLC is an unresolved received HTLC, which is decided again after a restart.
"""

from node.backend.payments.interceptor import HeldForward
from node.channel.deadlines import CONFIRMATION_BLOCKS

MAX_HELD = 2_000  # of each kind, some 3 KB each
# Before the outgoing HTLC would expire. The incoming one expires a cltv_expiry_delta later.
RELEASE_BLOCKS = CONFIRMATION_BLOCKS


def is_near_expiry(held: HeldForward, height: int) -> bool:
    return height + RELEASE_BLOCKS >= (held.opened.payload.outgoing_cltv_value or 0)


def amount_msat(held: HeldForward) -> int:
    """What the payer asks us to forward."""
    return held.opened.payload.amt_to_forward or 0
