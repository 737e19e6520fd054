"""Scales minimum_depth and to_self_delay with a channel's capacity."""

BLOCK_REWARD_SAT = 312_500_000  # a miner loses this for each reorged block, plus fees
SAFETY = 15  # reorging a funding must cost this many times the channel's capacity
TWO_WEEKS_BLOCKS = 2_016
LARGE_SAT = 1_000_000_000  # from this capacity on, to_self_delay is the most that peers accept


def scaled_minimum_depth(funding_sat: int, least: int) -> int:
    """Confirmations that the accepter of a channel asks for (BOLT 2, minimum_depth)."""
    return max(least, -(-SAFETY * funding_sat // BLOCK_REWARD_SAT))  # bolt2.accept_channel.our_depth


def scaled_to_self_delay(funding_sat: int, least: int) -> int:
    """Blocks that the peer must wait for its balance after it force closes (BOLT 2, to_self_delay)."""
    # bolt2.open_channel.our_delay
    return max(least, min(TWO_WEEKS_BLOCKS, TWO_WEEKS_BLOCKS * funding_sat // LARGE_SAT))
