"""Finds the block from which to scan for the coins of a seed whose creation time is known."""

from node.backend.chain.bitcoind.chain_client import ChainClient

MARGIN_S = 86_400  # block timestamps are not in order, and the clock that dated the seed may be ahead


async def height_before(client: ChainClient, birthday_s: int, tip_height: int) -> int:
    """A height below every block that was mined since this time. Raises Refused."""
    low, high = 0, tip_height
    while low < high:
        middle = (low + high + 1) // 2
        (time_s,) = await client.block_times([middle])
        if time_s is not None and time_s < birthday_s - MARGIN_S:
            low = middle
        else:
            high = middle - 1
    return low
