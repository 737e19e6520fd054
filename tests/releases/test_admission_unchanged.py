"""A node that 0.4.0 stored accepts the channels that it accepted before."""

import pytest
from kept import kept
from town import elapse

from lnsim.stages.world.loop import run


@pytest.mark.parametrize("name", ["uma", "tom"], ids=["with stored settings", "without"])
def test_a_stranger_opens_the_smallest_private_channel(name):
    async def story():
        town = await kept("0.4.0").town(seed=2)
        try:
            node, stranger = town[name], town["alice"]
            await node.start()
            await stranger.start()
            await elapse(1)
            assert await node.channels_with(stranger) == []
            await stranger.ask("connect", node_id=node.node_id, address=node.address)
            await stranger.ask("open", node_id=node.node_id, funding_sat=10_000, announce=False)
            (channel,) = await node.channels_with(stranger)
            assert (channel["capacity_sat"], channel["announce"]) == (10_000, False)
            history = (await node.ask("getconfig"))["history"]
            assert not [key for change in history for key in change["values"] if key.startswith("admission")]
            assert not (await node.ask("maintenance"))["enabled"]
        finally:
            town.close()

    run(story())
