"""The bounds and defaults of arguments that come from the protocol.

They repeat constants of the core, which a client should not have to import. A test keeps the two equal.
"""

from typing import Annotated

from msgspec import Meta

MAX_SAT = 21_000_000 * 100_000_000
MAX_MSAT = MAX_SAT * 1_000  # also the bound of every other number
MAX_ACCEPTED_HTLCS = 483
MIN_DUST_LIMIT_SAT = 354
MAX_FEE = (1 << 32) - 1
MAX_EXPIRY_BLOCKS = 2_016
MAX_CLTV_EXPIRY = 500_000_000
KEYSEND_EXPIRY_DELTA = 40
BLOCK_MARGIN = 3

SignedSat = Annotated[int, Meta(ge=-MAX_SAT, le=MAX_SAT)]  # the only kind of argument that may be negative
