"""Invoices, policies and arguments at their extremes: each payment ends, and the node goes on."""

from contextlib import suppress

import pytest
from default_nodes import SAT, private, public, with_channels
from msgspec.structs import replace
from town import elapse

from node.crypto.hashes import sha256
from node.crypto.keys import public_key
from node.errors import Refused
from node.payment import invoice as bolt11
from node.payment.invoice_fields import Bolt11RouteHintHop

LINE = (public("payer", "relay"), private("relay", "shop"))
SECRET, MOST = sha256(b"a payee that does not exist"), 0xFFFF_FFFF


@with_channels(*LINE)
async def test_odd_route_hints_fail_only_their_payment(network):
    real = bolt11.decode(await network.invoice("shop"))
    ((to_shop,),), nobody = real.route_hints, public_key(SECRET)
    payer, relay, shop = (network[name].backend.node_id for name in ("payer", "relay", "shop"))

    def hop(node_id, short_channel_id=7, base_msat=0, ppm=0, delta=40):
        return Bolt11RouteHintHop(node_id, short_channel_id, base_msat, ppm, delta)

    hints = {
        "a failure deep inside": (to_shop, hop(shop), hop(public_key(sha256(b"other")), 8)),
        "a circle": (to_shop, hop(shop), to_shop, hop(shop)),
        "a loop": (hop(relay), hop(relay)),
        "from the payee": (hop(nobody),),
        "through the payer": (hop(relay), hop(payer, 8)),
        "the largest fees": tuple(hop(relay, n, MOST, MOST, 0xFFFF) for n in range(12)),
        "the largest id": (hop(relay, (1 << 64) - 1),),
        "id zero": (hop(relay, 0),),
    }
    for name, hint in hints.items():
        odd = replace(real, node_id=nobody, payment_hash=sha256(name.encode()), route_hints=(hint,))
        assert (await network.pay("payer", bolt11.encode(odd, SECRET))).startswith("no_route"), name
    many = replace(real, node_id=nobody, route_hints=(hints["the largest fees"],) * 5)
    assert bolt11.decode(bolt11.encode(many, SECRET)).route_hints == many.route_hints
    no_point = replace(real, node_id=nobody, route_hints=((hop(bytes(33)),),))
    with pytest.raises(Refused, match="no valid node id"):
        await network.pay("payer", bolt11.encode(no_point, SECRET))
    assert await network.pay("payer", await network.invoice("shop")) == "settled"


@with_channels(*LINE)
async def test_limits_and_amounts_at_their_extremes(network):
    payer, relay, shop = network["payer"], network["relay"], network["shop"]
    any_amount = (await relay.ask("invoice", amount_msat=None))["bolt11"]
    for call, arguments in (
        ("pay", {"bolt11": any_amount, "amount_msat": 0}),
        ("pay", {"bolt11": any_amount}),
        ("pay", {"bolt11": any_amount, "amount_msat": SAT, "max_fee_msat": -1}),
        ("keysend", {"node_id": relay.node_id, "amount_msat": 0}),
    ):
        with suppress(Refused):
            assert (await payer.ask(call, **arguments))["status"] == "failed"
    sent = await payer.ask(
        "keysend", node_id=relay.node_id, amount_msat=SAT, custom_records={"34349334": "61" * 1_000}
    )
    assert sent["status"] == "settled"

    await relay.ask("setfees", base_msat=MOST, ppm=1_000_000)
    await elapse(60)
    assert (await network.pay("payer", await network.invoice("shop"))).startswith("no_route")
    assert [each["usable"] for each in await shop.ask("channels")] == [True]
