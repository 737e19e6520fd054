"""Payments to ourselves: out by one channel, and back by another."""

import pytest
from backend_bench import Bench
from road import Road

from node.errors import Refused
from node.wire.bolt7 import ChannelUpdate


async def test_what_comes_back_by_a_channel_does_not_leave_by_it(chain, tmp_path):
    """It would move nothing, and the peer would be paid for that; the way is the shortest, and so the cheapest."""
    bench = await Bench(tmp_path / "node", chain).start()
    road = await Road(bench).build()
    record = bench.record(road.bob)
    terms = ChannelUpdate(
        signature=bytes(64),
        chain_hash=record.channel.chain_hash,
        short_channel_id=record.channel.short_channel_id,
        timestamp=1,
        message_flags=1,
        channel_flags=0,
        cltv_expiry_delta=40,
        htlc_minimum_msat=1,
        fee_base_msat=1_000,
        fee_proportional_millionths=0,
        htlc_maximum_msat=10**9,
    )
    bench.backend.announcer.learn_peer_policy(record, terms)
    with pytest.raises(Refused, match="no route"):
        await road.ask(
            "routes",
            node_id=bench.backend.node_id.hex(),
            amount_msat=100_000,
            in_channel=record.channel.channel_id.hex(),
        )
    assert not bench.runtime.failures
    await bench.drop()
