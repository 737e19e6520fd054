"""Zero-fee channels that are spliced or dual-funded, and force-closed amid a splice."""

import pytest
from splice_town import CAPACITY_SAT, LOCK_BLOCKS, NAMES, in_a_splice_town
from town import elapse

from node.errors import Refused

ZERO_FEE = "zero_fee_commitments"


def everyone(**features):
    return {name: {"features": {"splicing": True, ZERO_FEE: True} | features} for name in NAMES}


async def spliced_and_closed(town):
    assert [each.channel.dual is not None for each in town.alice.backend.channels.by_id.values()] == [True]
    await town.splice(town.alice, 300_000)
    await town.pay_both_ways()
    await town.blocks(LOCK_BLOCKS)
    await town.splice(town.bob, -100_000)
    await town.blocks(LOCK_BLOCKS)
    await town.pay_both_ways()
    channel = await town.channel()
    assert (channel["type"], channel["commitment"]["fee_sat"]) == (ZERO_FEE, 0)
    assert channel["capacity_sat"] == pytest.approx(CAPACITY_SAT + 200_000, abs=2_000)
    await town.alice.ask("forceclose", channel_id=town.channel_id)
    await elapse(3)
    for count in (1, 1, 144, 1):
        await town.blocks(count)
    (close,) = (await town.alice.ask("closes"))["closes"]
    assert (close["depth"] > 144, close["claims"]) == (True, [])
    for node in (town.alice, town.bob):
        assert not [row for row in await town.reconciled(node) if row["what"] == "lost"]


def test_a_zero_fee_channel_is_dual_funded_spliced_in_and_out_and_force_closed():
    in_a_splice_town(spliced_and_closed, **everyone(dual_funding=True))


async def closed_amid_a_slow_splice(town):
    invoice = await town.alice.ask("invoice", amount_msat=200_000_000, hold=True)
    town.bob.begin("pay", bolt11=invoice["bolt11"])
    await elapse(1)
    splice = await town.splice(town.bob, 300_000, feerate_per_kw=500)
    town.bob.kill()
    town.rpc("setblockmintxfee", "0.0002")
    town.rpc("setfeeestimate", 1, "0.0003")
    await town.blocks(1)
    assert town.rpc("getrawmempool") == [splice["txid"]]
    await town.alice.ask("settle", preimage=invoice["preimage"])
    await town.alice.ask("forceclose", channel_id=town.channel_id)
    await elapse(3)
    assert splice["txid"] not in town.rpc("getrawmempool")
    for _ in range(2):
        await town.blocks(1)
    (close,) = (await town.alice.ask("closes"))["closes"]
    assert [each["what"] for each in close["claims"]] == ["to_local", "htlc_delayed"]


def test_the_commitment_and_its_child_replace_a_splice_that_no_block_takes():
    in_a_splice_town(closed_amid_a_slow_splice, **everyone())


async def only_bob_has_it(town):
    assert (await town.channel())["type"] == "anchors"
    for node, peer, why in (
        (town.alice, town.bob, "needs features.zero_fee_commitments"),
        (town.bob, town.alice, "the peer does not support zero_fee_commitments"),
    ):
        with pytest.raises(Refused, match=why):
            await node.ask("open", node_id=peer.node_id, funding_sat=100_000, channel_type=ZERO_FEE)


def test_it_is_off_by_default_and_needs_both_sides():
    in_a_splice_town(only_bob_has_it, bob=everyone()["bob"])
