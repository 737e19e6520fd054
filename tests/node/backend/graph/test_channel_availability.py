"""Route hints, blinded paths and channel_updates of a shop with private channels, while its peers come and go."""

from default_nodes import SAT, private, public, with_channels
from town import elapse

from node.channel.availability import GONE_AFTER_S
from node.payment.invoice import decode

BEHIND_A_RELAY = (public("payer", "relay"), private("relay", "shop"))
WALLETS = ("w1", "w2", "w3")


def names(network, node_ids):
    by_id = {node.backend.node_id: name for name, node in network.citizens.items()}
    return [by_id[node_id] for node_id in node_ids]


async def hinted(network, sat=1_000, **options):
    hints = decode(await network.invoice("shop", sat, **options)).route_hints
    return names(network, (hint[0].node_id for hint in hints))


@with_channels(*BEHIND_A_RELAY, *(private(name, "shop", 3_000_000) for name in WALLETS))
async def test_dead_ends_are_hinted_only_for_what_the_relay_cannot_carry(network):
    assert await hinted(network) == await hinted(network, private=True) == ["relay"]
    assert await network.pay("payer", await network.invoice("shop")) == "settled"
    first, *others = await hinted(network, 2_000_000)
    assert (first, sorted(others)) == ("relay", list(WALLETS))


@with_channels(*BEHIND_A_RELAY)
async def test_an_invoice_names_a_peer_that_is_back_soon_and_none_that_is_gone(network):
    await network["relay"].stop()
    await elapse(1)
    invoices = [await network.invoice("shop", private=is_private) for is_private in (False, True)]
    issued = network["shop"].backend.receiving.blinded_invoice(1_000 * SAT, 600, b"")
    assert names(network, (path.first_node_id for path in issued.paths)) == ["relay"]
    network.let_time_pass_for("shop", GONE_AFTER_S)
    assert await hinted(network) == await hinted(network, private=True) == []

    await network["relay"].start()
    await network.until_usable()
    assert await network.pay_at_once("payer", invoices) == {"settled": 2}


@with_channels(*BEHIND_A_RELAY)
async def test_a_private_channel_is_enabled_after_every_reconnection_however_long_the_absence(network):
    shop = network["shop"]
    for ppm, absence_s in enumerate((0, 0, 2 * GONE_AFTER_S, 0)):
        network.let_time_pass_for("relay", 2 * GONE_AFTER_S)
        await shop.stop()
        await elapse(1)
        network.let_time_pass_for("relay", absence_s)
        await network["relay"].ask("setfees", ppm=ppm)
        await shop.start()
        await network.until_usable()
        await elapse(1)
        (channel,) = await shop.ask("channeldetails")
        assert (channel["terms"]["remote"]["disabled"], channel["terms"]["remote"]["ppm"]) == (False, ppm)
