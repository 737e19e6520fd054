"""A peer that provokes a force close gets no commitment of ours that it could pin."""

import pytest
from abandoned_opens import send
from full_blocks import HTLC_SAT, claimed_in_time, deposit, full_blocks
from mempool_attacks import anyones_coin, fill_cluster, pin_by_count, spend_own_anchor
from wallets import ON_BUILTIN

from lnsim.chain.policy import CORE_POLICIES
from node.channel import events as ev
from node.channel.deadlines import CLOSE_FOR_FULFILLED_BLOCKS
from node.wire import bolt1

pytestmark = ON_BUILTIN
embedded_only = pytest.mark.parametrize("ledger", ["embedded"], indirect=True)
SECRET = b"s" * 32


async def provoked_close(rig, channel_per_kw, sat_per_vbyte):
    """While Bob holds Alice's forward. Returns its expiry."""
    if hasattr(rig.ledger, "node"):
        rig.ledger.node.chain.mempool.policy = CORE_POLICIES[31]
    await rig.bench.open_from(rig.alice, funding_sat=10_000_000, push_msat=0, feerate_per_kw=channel_per_kw)
    await rig.bench.open_from(rig.bob, funding_sat=9_000_000, push_msat=8_000_000_000)
    await rig.forward(SECRET, HTLC_SAT * 1_000, ahead=10)
    rig.ledger.sat_per_vbyte = sat_per_vbyte
    await send(rig, rig.alice, bolt1.Error(rig.alice.channel.channel_id, b"goodbye"))
    return rig.height + 90


async def bob_settles(rig):
    rig.bob.do(rig.bob.half, ev.Fulfill(0, SECRET))
    await rig.bench.settle()


@pytest.mark.parametrize(
    ("channel_per_kw", "pin", "small_sat"),
    [
        (1_000, pin_by_count, 1_000_000),
        (2_500, pin_by_count, 1_000_000),
        (253, fill_cluster, 10_000),
    ],
)
async def test_our_child_is_there_before_the_pin_and_is_replaced_within_its_size(
    rig, channel_per_kw, pin, small_sat
):
    await deposit(rig, small_sat, small_sat, 5_000_000)
    coin = anyones_coin(rig)
    expiry = await provoked_close(rig, channel_per_kw, 5)
    assert len(rig.ledger.rpc("getrawmempool")) == 2
    await rig.bench.until(lambda: rig.channel(rig.alice).spent)
    pin(rig, spend_own_anchor(rig, rig.alice, rig.channel(rig.alice).spent.tx, coin))
    rig.ledger.sat_per_vbyte = 60
    await bob_settles(rig)
    assert await claimed_in_time(rig, expiry)


@embedded_only
@pytest.mark.parametrize(("until", "count"), [("deposit", 2), ("deadline", 1), ("command", 1)])
async def test_without_a_utxo_the_commitment_waits(rig, until, count):
    expiry = await provoked_close(rig, 253, 5)
    await bob_settles(rig)
    await rig.restart()
    await full_blocks(rig, 2)
    assert rig.ledger.rpc("getrawmempool") == []

    if until == "deposit":
        await deposit(rig, 100_000)
    elif until == "command":
        await rig.ask("forceclose", channel_id=rig.id_of(rig.alice))
    else:
        await rig.mine(expiry - CLOSE_FOR_FULFILLED_BLOCKS - rig.height)
    await rig.seen()
    assert len(rig.ledger.rpc("getrawmempool")) == count


@embedded_only
async def test_a_cheap_first_child_rises_although_the_estimate_stays_low(rig):
    await deposit(rig, 5_000_000)
    expiry = await provoked_close(rig, 2_500, 1)
    await bob_settles(rig)
    await rig.blocks(expiry - 8 - rig.height, empty=True)
    assert max(rig.ledger.mempool_fees()) > 100_000
