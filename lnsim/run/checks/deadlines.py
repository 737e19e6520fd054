"""The HTLC deadlines of the manual, in blocks. They are written out here so that a change of the node's shows."""

MIN_OFFERED_BLOCKS = 6  # that a forwarded HTLC has at least
MIN_DELTA_BLOCKS = 58
MIN_FINAL_BLOCKS = 36
MIN_KEYSEND_BLOCKS = 20
LAST_CLAIM_BLOCKS = 32  # before its expiry, a held HTLC is failed back
LAST_FAILURE_BLOCKS = 6  # the same for a forward that no force close will decide
CLOSE_FOR_OFFERED_BLOCKS = 2  # after its expiry
CLOSE_FOR_FULFILLED_BLOCKS, CLOSE_FOR_KEYSEND_BLOCKS = 30, 16  # before it
REORG_BLOCKS = 2  # by which a claim's deadline is ahead of the block in which it would be lost
SETTLED_BLOCKS = 6  # confirmations of a timeout, before its HTLC is failed upstream
