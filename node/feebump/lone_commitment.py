"""When our commitment may be broadcast without a CPFP child.

Once the peer has it, the peer can fill its cluster, and no child of ours fits any more. A child that is there
first can still be replaced.
"""

from msgspec.structs import replace

from node.channel.deadlines import CLOSE_FOR_FULFILLED_BLOCKS, MIN_DELTA_BLOCKS, REORGANISATION_BLOCKS
from node.channel.model import Channel
from node.channel.parameters import MIN_FEERATE_PER_KW
from node.feebump.planner.model import CommitmentFeeRequest, HtlcAtStake


def waits_for_child(channel: Channel, commitment: CommitmentFeeRequest, next_block_per_kw: int) -> bool:
    """Whether it waits for a child with confirmed inputs: until an HTLC worth claiming is due.

    The mempool would take the commitment, and then refuse a child whose other parent is pinned.
    """
    if (
        channel.spent is not None
        or channel.is_close_requested
        or not commitment.needs_child(next_block_per_kw)
    ):
        return False
    due = tuple(stake for stake in commitment.stakes if channel.height >= _close_height(stake))
    return not replace(commitment, stakes=due).needs_child(MIN_FEERATE_PER_KW)


def _close_height(stake: HtlcAtStake) -> int:
    blocks = MIN_DELTA_BLOCKS if stake.is_offered else CLOSE_FOR_FULFILLED_BLOCKS
    return stake.deadline_height + REORGANISATION_BLOCKS - blocks
