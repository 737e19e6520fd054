"""A node is off until payers have pruned its channel. Then it returns."""

import pytest
from town import Town, elapse

from lnsim.stages.world import runtime, world
from lnsim.stages.world.loop import run
from node.gossip import missed_gossip

NAMES = ("payer", "hub", "shop")
DAY_S = 86_400


async def open_channel(town, opener, peer) -> None:
    await opener.ask("connect", node_id=peer.node_id, address=peer.address)
    await opener.ask("open", node_id=peer.node_id, funding_sat=1_000_000)
    town.mine(6)
    await elapse(3)


# A margin below zero makes the hub relay the updates alone, as other implementations do.
@pytest.mark.parametrize(
    ("margin_s", "within_s"), [(3_600, 20), (-99 * DAY_S, 20 + missed_gossip.UNKNOWN_PAUSE_S)]
)
def test_a_pruned_node_can_be_paid_soon_after_it_returns(monkeypatch, margin_s, within_s):
    monkeypatch.setattr("node.gossip.zombie_channels.CLOCK_MARGIN_S", margin_s)
    monkeypatch.setattr("node.gossip.dedupe.ACCEPTED_FOR_S", 5)  # the weeks pass on the wall clock alone

    async def story(town) -> None:
        payer, hub, shop = map(town.__getitem__, NAMES)
        town.chain.endow(dict.fromkeys(NAMES, (2, 10_000_000)))
        await town.start()
        await open_channel(town, payer, hub)
        await open_channel(town, hub, shop)
        await shop.stop()
        for _ in range(2):
            later_s = runtime.EPOCH_S + 8 * DAY_S
            monkeypatch.setattr(runtime, "EPOCH_S", later_s)
            monkeypatch.setattr(world, "EPOCH_S", later_s)
            await elapse(12)
            town.mine(1)
            await elapse(2)
        assert len((await payer.ask("graph"))["channels"]) == 1
        await shop.start()
        await elapse(within_s)
        made = await shop.ask("invoice", amount_msat=1_000_000)
        assert (await payer.ask("pay", bolt11=made["bolt11"], timeout_s=5))["status"] == "settled"
        assert (await payer.ask("graphnode", node_id=shop.node_id))["alias"] == "shop"

    async def whole() -> None:
        town = Town(NAMES, 1)
        try:
            await story(town)
        finally:
            town.close()

    run(whole())
