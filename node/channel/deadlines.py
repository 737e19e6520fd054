"""HTLC deadlines in blocks. All code that compares a CLTV expiry with a height uses these.

BOLT 2, cltv_expiry_delta selection, derives it from three assumptions. For an HTLC that is to be claimed:

    arrives (at least) ... claimed at the latest ... closed for, if the peer keeps it ... expiry
       36 blocks before        32 blocks before              30 blocks before

Between the first and the last, an honest peer must have time to commit our fulfill, however fast blocks come.
The sender of an HTLC chooses its expiry, and must not be able to force close other nodes' channels with it.
"""

REORGANISATION_BLOCKS = 2  # R: the deepest reorg that we expect
GRACE_BLOCKS = 2  # G: grace for a slow peer before its channel is force-closed
CONFIRMATION_BLOCKS = 12  # S: from broadcasting a transaction until it confirms

# bolt2.deadlines.offered
CLOSE_FOR_OFFERED_BLOCKS = GRACE_BLOCKS  # after its expiry
CLOSE_BLOCKS = 2 * CONFIRMATION_BLOCKS  # a commitment, then its HTLC transaction
# bolt2.deadlines.received
CLOSE_FOR_FULFILLED_BLOCKS = 2 * REORGANISATION_BLOCKS + GRACE_BLOCKS + CLOSE_BLOCKS  # before its expiry
# How long after a start we wait for channel_reestablish before broadcasting a commitment: a machine restored
# from a snapshot cannot tell that its state is old. It leaves time to confirm a claim, so a peer cannot make
# an HTLC time out by staying offline.
DOUBT_BLOCKS = 2 * REORGANISATION_BLOCKS + GRACE_BLOCKS
# After downtime there may be no such time. With at most so many blocks left, that wait ends at its first block. With none,
# the HTLC is probably one of an old snapshot.
URGENT_CLOSE_BLOCKS = CONFIRMATION_BLOCKS
LAST_CLAIM_BLOCKS = CLOSE_FOR_FULFILLED_BLOCKS + 2  # a held HTLC is failed back this long before its expiry
MIN_FINAL_BLOCKS = CLOSE_FOR_FULFILLED_BLOCKS + 6  # the least min_final_cltv_expiry_delta of our invoices
# Core Lightning gives a keysend 22 blocks. One with less than MIN_FINAL_BLOCKS is fulfilled at once, and has a later
# deadline, or the next block would close its channel. If the peer stalls, the commitment and the claim share one
# confirmation window; at risk is that HTLC alone, since no other depends on it.
CLOSE_FOR_KEYSEND_BLOCKS = 2 * REORGANISATION_BLOCKS + CONFIRMATION_BLOCKS  # before its expiry
MIN_KEYSEND_BLOCKS = CLOSE_FOR_KEYSEND_BLOCKS + 2 * GRACE_BLOCKS

# A forward too small to justify a force close is failed upstream this long before the upstream HTLC expires.
LAST_FAILURE_BLOCKS = 6
# Likewise a forward that its force close has not resolved: we risk the HTLC rather than a second channel.
STUCK_FAILURE_BLOCKS = 3

# The least cltv_expiry_delta: time to force close downstream, learn the preimage, and claim upstream.
MIN_DELTA_BLOCKS = CLOSE_FOR_FULFILLED_BLOCKS + REORGANISATION_BLOCKS + GRACE_BLOCKS + CLOSE_BLOCKS
# No HTLC is offered nearer to its expiry, or a payer could make us force close on a peer that is offline for
# an hour. Our upstream claim depends on the delta alone. Core Lightning's invoices on test networks ask for
# 10, and a payer may be blocks behind.
MIN_OFFERED_BLOCKS = 6
MAX_EXPIRY_BLOCKS = 2_016  # BOLT 4, max_htlc_cltv: two weeks
