"""A node of release 0.2.0, with everything under way, moves to the built-in wallet and keeps its channels."""

import pytest
from comeback import GO_ON, LONG_S, Return
from kept import kept
from town import elapse

from lnsim.stages.world.loop import run

pytestmark = pytest.mark.exploration

MAX_BLOCKS = 20


async def open_channels(back):
    channels = await back.alice.ask("channels")
    return {each["channel_id"] for each in channels if back.town_name(each["node_id"]) in GO_ON}


async def migrate():
    town = await kept("0.2.0").town(seed=2)
    try:
        back = Return(town)
        alice = back.alice
        await back.start(None)
        node_id, channels, old = alice.node_id, await open_channels(back), alice.backend.wallets.bitcoind
        before_sat = await old.wallet_balance()
        assert (await alice.ask("migratewallet"))["state"] == "funding_reserve"
        await back.decide()
        await back.bury()
        for _ in range(MAX_BLOCKS):
            alice.kill()
            await alice.start()
            await elapse(2.0)
            shown = (await alice.ask("walletstatus"))["migration"]
            if shown["state"] == "watching" and not shown["left_sat"] and not shown["needed_by"]:
                break
            town.mine(1)
            await elapse(2.0)
        await alice.ask("finishmigration")

        async def usable():
            return channels <= {each["channel_id"] for each in await alice.ask("channels") if each["usable"]}

        await town.until(usable, "the channels are back", LONG_S)
        await back.pay()
        await back.check()
        assert (alice.node_id, len(channels) >= len(GO_ON)) == (node_id, True)
        assert (await alice.ask("walletstatus"))["kind"] == "builtin"
        assert await alice.backend.wallets.bitcoind.wallet_coins() == []
        assert (await alice.ask("wallet"))["confirmed_sat"] > before_sat, "with what the closes have paid"
        assert town.world.complaints == []
    finally:
        town.close()


def test_with_htlcs_closes_and_fundings_under_way_and_a_kill_at_each_block():
    run(migrate())
