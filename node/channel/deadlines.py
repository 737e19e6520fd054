"""By how many blocks an HTLC has to be decided: everything that compares an expiry with a height takes it from here.

BOLT 2, cltv_expiry_delta selection, derives it from three assumptions. For an HTLC that is to be claimed:

    arrives (at least) ... claimed at the latest ... closed for, if the peer keeps it ... expiry
       36 blocks before        32 blocks before              30 blocks before

Between the first and the last a claim has to be committed by an honest peer, however fast blocks come: whoever sends an
HTLC chooses its expiry, and must not choose with it when a channel of others is closed.
"""

REORGANISATION_BLOCKS = 2  # R: the deepest that may undo what a claim rests on
GRACE_BLOCKS = 2  # G: for a peer that is merely slow, before its channel is closed
CONFIRMATION_BLOCKS = 12  # S: from publishing a transaction until it is in a block

# bolt2.deadlines.offered
CLOSE_FOR_OFFERED_BLOCKS = GRACE_BLOCKS  # after its expiry
CLOSE_BLOCKS = 2 * CONFIRMATION_BLOCKS  # a commitment, and then what takes an HTLC from it
# bolt2.deadlines.received
CLOSE_FOR_FULFILLED_BLOCKS = 2 * REORGANISATION_BLOCKS + GRACE_BLOCKS + CLOSE_BLOCKS  # before its expiry
# After a start, for peers to show where their channels stand: a machine that was put back to an older state does not
# know it. It leaves a claim the time to be confirmed, and no peer can have an HTLC time out by staying away.
DOUBT_BLOCKS = 2 * REORGANISATION_BLOCKS + GRACE_BLOCKS
LAST_CLAIM_BLOCKS = CLOSE_FOR_FULFILLED_BLOCKS + 2  # what is held so long before its expiry goes back
MIN_FINAL_BLOCKS = CLOSE_FOR_FULFILLED_BLOCKS + 6  # what our invoices ask for at least
# Core Lightning gives a keysend 22 blocks. One with less than MIN_FINAL_BLOCKS is fulfilled at once, and has a later
# deadline, or the next block would close its channel. If the peer stalls, the commitment and the claim share one
# confirmation window; at risk is that HTLC alone, since no other depends on it.
CLOSE_FOR_KEYSEND_BLOCKS = 2 * REORGANISATION_BLOCKS + CONFIRMATION_BLOCKS  # before its expiry
MIN_KEYSEND_BLOCKS = CLOSE_FOR_KEYSEND_BLOCKS + 2 * GRACE_BLOCKS

# A forward that no close will decide, being too small for one, is failed upstream before that expires too.
LAST_FAILURE_BLOCKS = 6
# ... and one whose close has not decided it by then: better an HTLC at risk than a second channel closed for it.
STUCK_FAILURE_BLOCKS = 3

# Between the expiries of a forward: the downstream channel is closed, and the preimage that this shows claimed upstream.
MIN_DELTA_BLOCKS = CLOSE_FOR_FULFILLED_BLOCKS + REORGANISATION_BLOCKS + GRACE_BLOCKS + CLOSE_BLOCKS
# Never offered nearer to its expiry, or a payer could have us force close on a peer that is away for an hour. Our claim
# upstream rests on the delta alone. Core Lightning's invoices on test networks ask for 10, and a payer may be blocks behind.
MIN_OFFERED_BLOCKS = 6
MAX_EXPIRY_BLOCKS = 2_016  # BOLT 4, max_htlc_cltv: two weeks; funds that are stuck for longer help nobody
