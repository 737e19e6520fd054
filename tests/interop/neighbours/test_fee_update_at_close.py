"""An update_fee crosses a shutdown, and Core Lightning leaves it unfinished. The close is cooperative all the same."""

import asyncio

import pytest
from fault_pair import STEP_S, started_pair
from lossy_node import THEM, US, Step
from neighbour import needs

pytestmark = [pytest.mark.neighbours, pytest.mark.timeout(1_200), needs("core-lightning")]

TARGETS = (2, 6, 12, 100)  # of the estimates that the two ask for
RISEN_BTC_PER_KVB = "0.0004"


@pytest.mark.parametrize(("opener", "closer"), [(US, THEM), (THEM, US)])
async def test_one_side_closes_before_it_has_seen_the_others_fee_update(opener, closer):
    async with started_pair("core-lightning", "cut", embedded=True) as pair:
        node, friend, chain = pair.node, pair.friend, pair.chain
        txid = await pair.spare_channel(opener)
        node.lose_at(Step(opener, ("UpdateFee",)))
        for target in TARGETS:
            await chain.rpc.call("setfeeestimate", target, RISEN_BTC_PER_KVB)
        if opener == US:
            await chain.mine(1, node, friend)
        await asyncio.wait_for(node.lost.wait(), STEP_S)
        await pair.begin_close(closer, txid)

        async def has_crossed() -> bool:
            return {(opener, "CommitmentSigned"), (closer, "Shutdown")} <= node.lost_messages

        await pair.until(has_crossed, "the update is signed, and the shutdown sent")
        await pair.strike()
        await pair.closed(txid)
