"""Full HTLC slots, a peer that is briefly away and a refused part do not end a payment."""

import asyncio

from default_nodes import SAT, private, public, with_channels
from msgspec.structs import replace
from town import elapse

from node.backend.chain.chain_health import RECONNECT_S
from node.channel.availability import GONE_AFTER_S
from node.channel.limits import MIN_UNRESERVED_SLOTS
from node.payment.invoice import decode

LINE = (public("payer", "relay"), public("relay", "shop"))
FEW_SLOTS = {"channels": {"max_accepted_htlcs": 4, "minimum_depth": 3}}
RELAYS = ("a", "b", "c", "d", "e")


def now_s():
    return asyncio.get_running_loop().time()


@with_channels(*LINE)
async def test_200_small_payments_at_once_through_one_relay_all_settle(network):
    invoices = [await network.invoice("shop") for _ in range(200)]
    assert await network.pay_at_once("payer", invoices) == {"settled": 200}


@with_channels(
    *(public("payer", relay) for relay in "ab"), *(private(relay, "shop") for relay in "ab"), shop=FEW_SLOTS
)
async def test_a_burst_over_two_relays_is_hardly_split_and_one_over_blinded_paths_settles(network):
    payer, shop = network["payer"], network["shop"]
    invoices = [await network.invoice("shop") for _ in range(16)]
    assert await network.pay_at_once("payer", invoices) == {"settled": 16}
    parts = [len(invoice["htlcs"]) for invoice in await shop.ask("invoices")]
    assert parts.count(1) >= 14, "one may be split once the others have left the channels"

    offer = (await shop.ask("createoffer", amount_msat=1_000 * SAT, description="tea"))["bolt12"]
    invoices = [(await payer.ask("fetchinvoice", offer=offer))["bolt12"] for _ in range(10)]
    assert await network.pay_at_once("payer", invoices) == {"settled": 10}


@with_channels(
    *LINE, public("jammer", "relay"), shop={"channels": {"max_accepted_htlcs": 16, "minimum_depth": 3}}
)
async def test_slots_that_others_hold_are_waited_for_until_the_timeout(network):
    shop = network["shop"]
    held = [
        await shop.ask("invoice", amount_msat=1_000 * SAT, hold=True) for _ in range(MIN_UNRESERVED_SLOTS)
    ]
    for invoice in held:
        network["jammer"].begin("pay", bolt11=invoice["bolt11"])
    await elapse(1)

    began_s = now_s()
    outcome = await network.pay("payer", await network.invoice("shop"), timeout_s=5)
    assert outcome.startswith("no_route: no route: a channel on the way"), "the reserve stands"
    assert 3.9 < now_s() - began_s < 6
    assert await network.pay("payer", await network.invoice("shop", 300_000)) == "settled", (
        "it is not for large HTLCs"
    )

    paying = asyncio.create_task(network.pay("payer", await network.invoice("shop")))
    await elapse(8)
    await shop.ask("settle", preimage=held[0]["preimage"])
    assert await paying == "settled"


@with_channels(*LINE, relay={"channels": {"max_htlc_value_in_flight_msat": 25_000_000, "minimum_depth": 3}})
async def test_a_payment_waits_for_our_own_channel_unless_it_is_gone_or_the_payee_is_offline(network):
    payer, relay = network["payer"], network["relay"]
    invoices = [await network.invoice("shop", 10_000) for _ in range(5)]
    assert await network.pay_at_once("payer", invoices) == {"settled": 5}, "two fit in flight"

    to_relay = await network.invoice("relay")
    await relay.stop()
    await elapse(1)
    began_s = now_s()
    assert await network.pay("payer", to_relay) == "no_route: no route: the payee is our peer, and is offline"
    assert now_s() - began_s < 1

    paying = asyncio.create_task(network.pay("payer", await network.invoice("shop")))
    await elapse(2)
    await payer.stop()  # the pause is stored
    paying.cancel()
    await payer.start()
    await relay.start()

    async def has_settled():
        return [payment["status"] for payment in await payer.ask("payments")].count("settled") == 6

    await network.until(has_settled, "the paused payment settles")
    await relay.stop()
    await elapse(1)
    network.let_time_pass_for("payer", GONE_AFTER_S)
    began_s = now_s()
    assert "1 of our peers is offline" in await network.pay("payer", await network.invoice("shop"))
    assert now_s() - began_s < 1


@with_channels(
    *(public("payer", relay) for relay in RELAYS), *(private(relay, "shop", 200_000) for relay in RELAYS)
)
async def test_a_default_invoice_for_most_of_what_five_private_channels_can_receive_is_paid(network):
    assert len(decode(await network.invoice("shop")).route_hints) == 3
    offer = await network["shop"].ask("createoffer", amount_msat=800_000 * SAT, description="rent")
    blinded = await network["payer"].ask("fetchinvoice", offer=offer["bolt12"])
    assert len(blinded["introduction_nodes"]) == 5
    assert await network.pay("payer", await network.invoice("shop", 800_000)) == "settled"


@with_channels(public("payer", "relay"), private("relay", "shop"), public("stranger", "shop"))
async def test_a_public_channel_of_a_dead_end_leaves_a_private_shop_payable(network):
    assert await network.pay("payer", await network.invoice("shop")) == "settled"
    offer = (await network["shop"].ask("createoffer", amount_msat=1_000 * SAT, description="tea"))["bolt12"]
    invoice = (await network["payer"].ask("fetchinvoice", offer=offer))["bolt12"]
    assert await network.pay("payer", invoice) == "settled"


@with_channels(public("hub", "shop"))
async def test_after_a_network_outage_the_peer_may_fail_our_expired_payment(network):
    payer, shop = network["hub"], network["shop"]
    for is_peer_back, phase in ((True, "normal"), (False, "force_closed")):
        invoice = await shop.ask(
            "invoice", amount_msat=100_000 * SAT, hold=True, min_final_cltv_expiry_delta=40
        )
        payer.begin("pay", bolt11=invoice["bolt11"])
        await elapse(2)
        (htlc,) = (await payer.ask("htlcs"))["htlcs"]
        network.world.network.cut("hub", "shop")
        with network.chain.bitcoind.down(freezes=True):
            await shop.ask("cancel", payment_hash=invoice["payment_hash"])
            network.mine(htlc["blocks_left"] + 10)
            await elapse(130)
        await elapse(10)
        if is_peer_back:
            network.world.network.mend("hub", "shop")
        await elapse(100 if is_peer_back else RECONNECT_S)
        network.mine(1)
        await elapse(2)
        assert [each["phase"] for each in await payer.ask("channels")] == [phase]


@with_channels(*LINE)
async def test_an_inbound_discount_counts_for_the_fee_limit_and_an_outdated_one_fails_no_payment(network):
    payer, relay = network["payer"], network["relay"]
    await relay.ask(
        "setfees", base_msat=1_000, ppm=0, inbound_discount_base_msat=300, inbound_discount_ppm=100
    )
    await elapse(60)
    paid = await payer.ask("pay", bolt11=await network.invoice("shop"), max_fee_msat=600)
    assert (paid["status"], paid["fee_msat"]) == ("settled", 600)

    graph = payer.backend.graph
    for key, channel in graph.channels.items():  # as if it had missed the end of a larger discount
        updates = (
            raw.replace((-300).to_bytes(4, signed=True), (-900).to_bytes(4, signed=True))
            for raw in (channel.update_1, channel.update_2)
        )
        graph.channels[key] = replace(channel, update_1=next(updates), update_2=next(updates))
    paid = await payer.ask("pay", bolt11=await network.invoice("shop"))
    assert (paid["status"], paid["fee_msat"]) == ("settled", 1_000)
