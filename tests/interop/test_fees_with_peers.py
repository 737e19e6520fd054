"""An operator's fees and balances, with LDK at the other ends."""

import pytest
from peer_channels import FEES, knows, opened_by_peer, opened_by_us
from waiting import until

pytestmark = pytest.mark.interop


async def test_ldk_pays_by_the_fees_that_a_channel_has_now(chain, ldk, cluster):
    node = await cluster(fees=FEES)
    alice, bob = await ldk("alice"), await ldk("bob")
    await opened_by_peer(chain, node, alice)
    second = await opened_by_us(chain, node, bob)
    await node.graph_of(2)
    await knows(alice, 2)
    assert (await alice.pay(await bob.invoice(10_000_000))).fee_msat == 1_000
    await node.setfees(channel_id=second["channel_id"], base_msat=7_000, inbound_discount_ppm=10)

    async def pays_more():
        """Until it has heard, it pays as before, and that is enough."""
        return (await alice.pay(await bob.invoice(10_000_000))).fee_msat == 7_000

    await until(pays_more, 60, "LDK goes by the new fees, and minds no discount that it doesn't know")


async def test_a_circular_rebalance_through_ldk(chain, ldk, cluster):
    """LDK pays back by that channel with us in which it has the least that suffices, whichever we name."""
    node, alice = await cluster(), await ldk("alice")
    for push_msat in (300_000_000, 600_000_000):
        await opened_by_peer(chain, node, alice, push_msat=push_msat)

    async def both():
        return sum(c["usable"] for c in await node.channels()) == 2

    await until(both, 60, "two usable channels")
    await node.graph_of(2)  # a usable channel's peer may not have told its fees yet
    full, empty = sorted(await node.channels(), key=lambda c: c["remote_msat"], reverse=True)
    ways = {"out_channel": full["channel_id"], "in_channel": empty["channel_id"]}
    moved = await node.rebalance(amount_msat=50_000_000, **ways)
    assert moved["status"] == "settled", moved
    assert moved["fee_msat"] > 0

    async def settled():
        after = {c["channel_id"]: c["local_msat"] for c in await node.channels()}
        return after == {
            full["channel_id"]: full["local_msat"] - 50_000_000 - moved["fee_msat"],
            empty["channel_id"]: empty["local_msat"] + 50_000_000,
        }

    await until(settled, 60, "the balance is in the other channel")
    back = await node.rebalance(
        amount_msat=50_000_000, out_channel=empty["channel_id"], in_channel=full["channel_id"]
    )
    assert (back["status"], "another of its channels" in back["reason"]) == ("failed", True), back
    await until(settled, 60, "nothing is paid for what would have moved nothing")
