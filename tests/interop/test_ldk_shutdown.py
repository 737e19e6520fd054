"""After a reconnection LDK retransmits its shutdown before the HTLC that it had signed earlier."""

import asyncio

import pytest
from lossy_node import THEM, LossyNode, Step
from waiting import until

pytestmark = pytest.mark.interop


async def test_the_htlc_is_failed_back_and_the_close_is_cooperative(chain, ldk):
    peer = await ldk()
    async with LossyNode(chain.rpc) as node:
        await node.connect_to(peer)
        opened = await node.open(node_id=peer.node_id, funding_sat=1_000_000, push_msat=400_000_000)
        await chain.mempool()
        await chain.mine(6, node, peer)
        await node.channel_with(peer.node_id)

        node.lose_at(Step(THEM, ("UpdateAddHtlc",)), is_one_way=True)
        paying = asyncio.ensure_future(peer.pay((await node.invoice(amount_msat=5_000_000))["bolt11"]))
        await asyncio.wait_for(node.lost.wait(), 60)
        await node.close(channel_id=opened["channel_id"])
        await until(lambda: (THEM, "Shutdown") in node.messages, 60, "LDK answers our shutdown")
        node.cut()
        node.is_cut = False

        (txid,) = await chain.mempool()
        await asyncio.gather(paying, return_exceptions=True)

        async def closing():
            return [each for each in await node.channels() if each["closing_txid"] == txid]

        (channel,) = await until(closing, 60, "we know the close")
        assert (channel["phase"], channel["local_msat"]) == ("closing", 600_000_000)
