"""An update_fee crosses a shutdown, and Core Lightning leaves it unfinished. The close is cooperative all the same."""

import asyncio

import pytest
from fault_pair import STEP_S, started_pair
from lossy_node import THEM, US, Step
from neighbour import needs

pytestmark = [pytest.mark.neighbours, pytest.mark.timeout(1_200), needs("core-lightning")]

RISEN_BTC_PER_KVB = "0.0004"


async def test_we_close_an_unused_channel_that_it_opened():
    """It holds its first update_fee back until something else happens, such as our shutdown."""
    async with started_pair("core-lightning", "cut", embedded=True) as pair:
        txid = await pair.spare_channel(THEM)
        await pair.begin_close(US, txid)
        await pair.closed(txid)
        assert (THEM, "UpdateFee") in pair.node.messages


async def test_it_closes_before_it_has_seen_our_fee_update():
    async with started_pair("core-lightning", "cut", embedded=True) as pair:
        node, chain = pair.node, pair.chain
        txid = await pair.spare_channel(US)
        node.lose_at(Step(US, ("UpdateFee",)))
        for target in (6, 100):
            await chain.rpc.call("setfeeestimate", target, RISEN_BTC_PER_KVB)
        await chain.mine(1, node, pair.friend)
        await asyncio.wait_for(node.lost.wait(), STEP_S)
        await pair.begin_close(THEM, txid)

        async def has_crossed() -> bool:
            return {(US, "CommitmentSigned"), (THEM, "Shutdown")} <= node.messages

        await pair.until(has_crossed, "the update is signed, and the shutdown sent")
        await pair.strike()
        await pair.closed(txid)
