"""A node that comes back shortly before an HTLC expires does not spend those blocks waiting for its peer."""

import pytest
from chain_rig import Rig
from full_blocks import HTLC_SAT, claimed_in_time

from node.channel import events as ev
from node.channel.deadlines import DOUBT_BLOCKS
from node.channel.model import ChannelLifecycle

SECRET = b"s" * 32


@pytest.fixture
async def rig(embedded_ledger, tmp_path):
    started = await Rig.start(embedded_ledger, tmp_path / "node")
    started.ledger.give(2_000_000, 2_000_000)
    await started.bench.open_from(started.alice, funding_sat=10_000_000)
    await started.bench.open_from(started.bob, funding_sat=9_000_000, push_msat=8_000_000_000)
    yield started
    await started.bench.drop()
    assert not started.bench.runtime.failures


async def is_down_until(rig, height):
    await rig.bench.drop()
    rig.ledger.mine(height - rig.height)
    await rig.bench.start()
    await rig.seen()


@pytest.mark.parametrize("left_blocks", [7, 3])
async def test_a_fulfilled_htlc_is_claimed(rig, left_blocks):
    expiry = await rig.owed_by_alice(1, HTLC_SAT)
    await is_down_until(rig, expiry - left_blocks)
    assert rig.channel(rig.alice).phase is ChannelLifecycle.NORMAL, "she has one block to reconnect"
    assert await claimed_in_time(rig, expiry)


async def test_a_forward_is_timed_out_before_its_payer_is_refunded(rig):
    await rig.forward(SECRET, HTLC_SAT * 1_000, ahead=10)
    expiry = rig.height + 90
    await is_down_until(rig, expiry - 7)
    await rig.meet(rig.alice)
    assert await claimed_in_time(rig, expiry - 3)


async def test_a_preimage_that_comes_after_the_start_is_used(rig):
    await rig.forward(SECRET, HTLC_SAT * 1_000, ahead=10)
    expiry = rig.height + 90
    await is_down_until(rig, expiry - 7)
    await rig.meet(rig.bob)
    rig.bob.do(rig.bob.half, ev.Fulfill(0, SECRET))
    await rig.bench.settle()
    assert await claimed_in_time(rig, expiry)


@pytest.mark.parametrize("left_blocks", [20, -10])
async def test_the_wait_stays_whole_where_haste_gains_nothing(rig, left_blocks):
    await is_down_until(rig, await rig.owed_by_alice(1, HTLC_SAT) - left_blocks)
    await rig.blocks(DOUBT_BLOCKS - 1)
    assert rig.channel(rig.alice).phase is ChannelLifecycle.NORMAL


async def test_a_database_that_is_known_to_be_old_broadcasts_nothing(rig):
    await is_down_until(rig, await rig.owed_by_alice(1, HTLC_SAT) - 7)
    rig.bench.backend.channels.mark_database_stale()
    await rig.blocks(3)
    assert rig.channel(rig.alice).phase is ChannelLifecycle.NORMAL
