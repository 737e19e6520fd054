"""Stop means stop: disabling the default, and the maintenance switch under load."""

import asyncio

import pytest
from default_nodes import SAT, private, public, with_channels
from in_process_cli import lnnode
from town import elapse

from node.errors import Invalid, Refused
from node.operations import routing

LINE = (public("payer", "relay", push_msat=300_000 * SAT), private("relay", "shop"))


async def is_forwarded(network):
    await network["payer"].ask("resetpairs")
    return await network.pay("payer", await network.invoice("shop"), timeout_s=3) == "settled"


@with_channels(*LINE)
async def test_disabling_a_wider_scope_stops_what_was_enabled_before_but_not_after(network):
    relay, peer = network["relay"], {"node_id": network["shop"].node_id}
    channel = {"channel_id": (await relay.channels_with(network["shop"]))[0]["channel_id"]}
    for narrow, wide in ((channel, {}), (peer, {}), (channel, peer)):
        await relay.ask("setfees", **narrow, ppm=77, disabled=False)
        await relay.ask("setfees", **wide, disabled=True)
        assert not await is_forwarded(network)
        await relay.ask("setfees", **narrow, disabled=False)
        assert await is_forwarded(network)
    shown = " ".join((await lnnode(relay.ask, routing.fees)).split())
    assert "enabled by channel; channel: ppm" in shown
    assert "disabled by default" in shown


@with_channels(*LINE)
async def test_once_it_is_safe_no_htlc_is_pending_or_accepted_also_after_a_restart(network):
    payer, relay, shop = network["payer"], network["relay"], network["shop"]
    channel_id = (await relay.channels_with(shop))[0]["channel_id"]
    await relay.ask("setfees", channel_id=channel_id, disabled=False)
    held = await shop.ask("invoice", amount_msat=1_000 * SAT, hold=True)
    holding = asyncio.create_task(network.pay("payer", held["bolt11"]))
    own = await network.invoice("shop")
    outcomes = []

    async def load(payee):
        while True:
            order = (
                {"node_id": relay.node_id, "amount_msat": SAT}
                if payee is relay
                else {"bolt11": await network.invoice("shop", 1)}
            )
            outcomes.append(
                (await payer.ask("keysend" if payee is relay else "pay", timeout_s=1, **order))["status"]
            )
            await elapse(0.3)

    async def is_safe():
        return (await relay.ask("maintenance"))["safe"]

    async def stays_safe():
        for _ in range(100):
            await elapse(0.03)
            assert await is_safe()
            assert (await relay.ask("htlcs"))["htlcs"] == []

    loads = [asyncio.create_task(load(payee)) for payee in (relay, shop)]
    await elapse(1)
    assert set(outcomes) == {"settled"}
    assert "not safe to stop yet" in await lnnode(relay.ask, routing.maintenance, "on")
    await elapse(1)
    outcomes.clear()
    assert "disabled by maintenance" in " ".join((await lnnode(relay.ask, routing.fees)).split())
    with pytest.raises(Refused, match="in maintenance"):
        await network.pay("relay", own)
    await elapse(1)
    assert not await is_safe()

    await shop.ask("settle", preimage=held["preimage"])
    assert await holding == "settled"
    await network.until(is_safe, "it is safe")
    await stays_safe()
    await relay.stop()
    await relay.start()
    await stays_safe()
    assert "it is safe to stop" in await lnnode(relay.ask, routing.maintenance, wait=True)
    assert any("in maintenance" in alarm["text"] for alarm in await relay.ask("alarms"))
    assert set(outcomes) == {"failed"}
    for task in loads:
        task.cancel()

    with pytest.raises(Invalid, match="neither on nor off"):
        await lnnode(relay.ask, routing.maintenance, "of")
    assert "is off" in await lnnode(relay.ask, routing.maintenance, "off")
    await network.until_usable()
    await elapse(2)
    assert await is_forwarded(network)
