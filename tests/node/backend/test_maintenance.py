"""Stop means stop: disabling the default, and the maintenance switch under load."""

import asyncio
from collections import Counter
from contextlib import suppress
from itertools import permutations

import pytest
from default_nodes import SAT, private, public, with_channels
from in_process_cli import lnnode
from town import elapse
from wallets import rpc

from node.channel.model import UpdateState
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


@with_channels(
    public("payer", "relay", push_msat=300_000 * SAT), public("relay", "shop", push_msat=300_000 * SAT)
)
async def test_safe_is_final_under_payments_in_all_directions_with_a_crash_while_it_drains(network):
    payer, relay, shop = network["payer"], network["relay"], network["shop"]
    outcomes, holds, holding = Counter(), [], []
    for source, target in (("payer", "relay"), ("relay", "shop"), ("shop", "payer")):
        holds.append((target, await network[target].ask("invoice", amount_msat=1_000 * SAT, hold=True)))
        network[source].begin("pay", bolt11=holds[-1][1]["bolt11"])
        holding.append((source, holds[-1][1]["payment_hash"]))

    async def load(source, target):
        while True:
            try:
                paid = await source.ask("keysend", node_id=target.node_id, amount_msat=SAT, timeout_s=1)
                outcomes[source.name, target.name, paid["status"]] += 1
            except Refused:
                outcomes[source.name, target.name, "refused"] += 1
            await elapse(0.2)

    def start_load(*sources):
        return [
            asyncio.create_task(load(a, b)) for a, b in permutations((payer, relay, shop), 2) if a in sources
        ]

    def htlcs_of(*nodes):
        channels = [record.channel for node in nodes for record in node.backend.channels.by_id.values()]
        return [
            htlc for channel in channels for htlc in (*channel.offered.values(), *channel.received.values())
        ]

    def next_htlc_ids():
        """They grow with each HTLC that is added, however briefly."""
        channels = (record.channel for record in relay.backend.channels.by_id.values())
        return [(channel.next_offered_id, channel.next_received_id) for channel in channels]

    async def is_safe():
        return (await relay.ask("maintenance"))["safe"]

    others, own = start_load(payer, shop), start_load(relay)
    await elapse(1)
    assert len(outcomes) == 6
    assert {status for _, _, status in outcomes} == {"settled"}
    await relay.ask("setmaintenance", enabled=True)
    await elapse(0.1)
    for task in own:
        task.cancel()
    relay.kill()
    await relay.start()
    own = start_load(relay)
    await elapse(1)
    outcomes.clear()
    for target, invoice in holds:
        assert not await is_safe()
        await network[target].ask("settle", preimage=invoice["preimage"])
        await elapse(0.3)
    await network.until(is_safe, "it is safe")
    before = next_htlc_ids()
    assert htlcs_of(relay) == []
    await elapse(5)
    assert await is_safe()
    assert (next_htlc_ids(), htlcs_of(relay)) == (before, [])
    # a peer keeps only what it signed into the closing connection
    assert {htlc.state for htlc in htlcs_of(payer, shop)} <= {UpdateState.ADD_SIGNED}
    assert {source for source, _, _ in outcomes} == {"payer", "relay", "shop"}
    assert "settled" not in {status for _, _, status in outcomes}
    for source, payment_hash in holding:
        assert (await network[source].ask("payment", payment_hash=payment_hash))["status"] == "settled"
    for task in (*others, *own):
        task.cancel()
    await relay.ask("setmaintenance", enabled=False)
    await network.until_usable()
    await elapse(2)
    assert htlcs_of(payer, relay, shop) == []


@with_channels(public("peer", "relay"), public("peer", "relay"), public("stranger", "peer"))
async def test_neither_a_new_channel_nor_a_close_lets_a_peer_back_in(network):
    peer, relay, stranger = network["peer"], network["relay"], network["stranger"]

    async def is_safe():
        return (await relay.ask("maintenance"))["safe"]

    await relay.ask("setmaintenance", enabled=True)
    await network.until(is_safe, "it is safe")
    await stranger.ask("connect", node_id=relay.node_id, address=relay.address)
    for opener, other in ((stranger, relay), (relay, stranger)):
        with pytest.raises(Refused, match="in maintenance"):
            await opener.ask("open", node_id=other.node_id, funding_sat=100_000)
    await relay.ask("close", channel_id=(await relay.channels_with(peer))[0]["channel_id"])
    with suppress(Refused):
        await peer.ask("connect", node_id=relay.node_id, address=relay.address)
    for _ in range(100):
        await elapse(0.03)
        assert await is_safe()
    assert not rpc(network.chain.node, "getrawmempool")
    await relay.ask("setmaintenance", enabled=False)
    await elapse(5)
    assert rpc(network.chain.node, "getrawmempool")
