"""A payment waits for an HTLC slot only in a channel that would give it a route."""

import asyncio

from hub_town import in_a_hub_town
from town import elapse
from work_meter import WorkMeter

from node.crypto.keys import public_key

SLOTS = 2
SETTINGS = {"shop": {"channels": {"max_accepted_htlcs": SLOTS}}}


async def fill_slots(town):
    held = [await town["shop"].ask("invoice", amount_msat=1_000_000, hold=True) for _ in range(SLOTS)]
    for made in held:
        town["hub"].begin("pay", bolt11=made["bolt11"])
    await elapse(1)
    assert len((await town["hub"].ask("htlcs"))["htlcs"]) == SLOTS
    return held


def test_a_payment_that_no_slot_would_help_fails_at_once():
    async def story(town, hub):
        await fill_slots(town)
        async with asyncio.timeout(1):
            for node_id, amount_msat in (
                (public_key(b"\7" * 32).hex(), 1_000),
                (town["shop"].node_id, 10**10),
            ):
                assert (await hub.ask("keysend", node_id=node_id, amount_msat=amount_msat))[
                    "status"
                ] == "failed"

    in_a_hub_town(story, SETTINGS)


def test_a_waiting_payment_searches_again_when_its_channel_has_a_slot_and_not_at_each_commit():
    async def story(town, hub):
        held = await fill_slots(town)
        paying = asyncio.create_task(hub.ask("keysend", node_id=town["shop"].node_id, amount_msat=5_000))
        await elapse(0.1)
        with WorkMeter(hub) as meter:
            for _ in range(3):
                await town["payer"].ask("keysend", node_id=hub.node_id, amount_msat=5_000)
        assert meter.steps["Journal.run"]
        assert not meter.steps["RouteFinder.search"]
        await town["shop"].ask("cancel", payment_hash=held[0]["payment_hash"])
        assert (await asyncio.wait_for(paying, 0.4))["status"] == "settled"

    in_a_hub_town(story, SETTINGS)


def test_a_waiting_payment_takes_a_route_that_opens_elsewhere():
    async def story(town, hub):
        await fill_slots(town)
        paying = asyncio.create_task(hub.ask("keysend", node_id=town["shop"].node_id, amount_msat=5_000))
        await hub.ask("open", node_id=town["shop"].node_id, funding_sat=400_000)
        town.mine(6)
        assert (await asyncio.wait_for(paying, 20))["status"] == "settled"

    in_a_hub_town(story, SETTINGS)
