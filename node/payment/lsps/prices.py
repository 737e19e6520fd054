"""The on-chain part of an LSP channel's price, and the funding fee at which a sale is cancelled."""

from node.channel.model import SAT
from node.feebump.claim_fees import fee_sat

FUNDING_WEIGHT = 612  # a P2WPKH input, the channel and change
RISE = 2  # times the cost that a price covers


def least_fee_msat(min_fee_msat: int, feerate_per_kw: int, chain_fee_percent: int) -> int:
    return max(min_fee_msat, fee_sat(feerate_per_kw, FUNDING_WEIGHT) * SAT * chain_fee_percent // 100)


def max_funding_fee_sat(fee_msat: int, chain_fee_percent: int) -> int | None:
    """For a channel that was sold for `fee_msat`. None: no limit. A price below cost gets as much room as any."""
    if not chain_fee_percent:
        return None
    return RISE * fee_msat * 100 // min(chain_fee_percent, 100) // SAT
