"""The bounds and defaults of arguments that come from the protocol.

They repeat constants of the core, which a client should not have to import. A test keeps the two equal.
"""

MAX_SAT = 21_000_000 * 100_000_000
MAX_MSAT = MAX_SAT * 1_000  # also the bound of every other number
MAX_ACCEPTED_HTLCS = 483
MIN_DUST_LIMIT_SAT = 354
MAX_FEE = (1 << 32) - 1
MAX_EXPIRY_BLOCKS = 2_016
MAX_CLTV_EXPIRY = 500_000_000
KEYSEND_EXPIRY_DELTA = 40
BLOCK_MARGIN = 3
