"""No HTLC expiry that a payer chooses can force close a channel with an honest peer."""

import asyncio

import pytest
from backend_bench import Bench
from crash_story import onion
from road import Road

from node.channel import deadlines
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.model import ChannelLifecycle
from node.config.model import FeeConfig
from node.crypto.hashes import sha256
from node.wire.bolt4 import HopPayload


@pytest.fixture
async def bench(chain, tmp_path):
    fees = FeeConfig(cltv_delta=deadlines.MIN_DELTA_BLOCKS)
    made = await Bench(tmp_path / "node", chain, fees=fees).start()
    yield made
    assert not made.runtime.failures, "no task of the backend died"
    await made.drop()


@pytest.fixture
async def road(bench):
    return await Road(bench).build()


async def test_keysends_with_the_nearest_expiry_never_close_a_channel(bench):
    """A stranger sends them without end, and a message takes its time to travel: one is always being removed."""
    alice = bench.peer("alice")
    await bench.connect(alice, bench.frontend())
    await bench.open_from(alice)
    us, chain = bench.backend.node_id, bench.chain
    for number in range(120):
        preimage = sha256(b"%d" % number)
        expiry = chain.chain.height + deadlines.MIN_KEYSEND_BLOCKS - number % 8
        payload = HopPayload(amt_to_forward=1, outgoing_cltv_value=expiry, keysend_preimage=preimage)
        packet = onion(us, sha256(preimage), (us, payload))
        alice.do(alice.half, ev.Add(99, 1, sha256(preimage), expiry, packet))
        if number % 20 == 19:
            chain.mine(1)
        for _ in range(10):
            await asyncio.sleep(0)
        bench.moved()
    await bench.settle()

    assert bench.record(alice).channel.phase is ChannelLifecycle.NORMAL
    assert len(alice.told(fx.HtlcFulfilled)) == 120 // 8, "the others came too near to their expiry"


async def test_a_preimage_at_the_last_moment_closes_no_channel_upstream(bench, road):
    """Bob holds the HTLC until it expires and the grace after it, as he may; then a block comes in between."""
    secret = b"held".ljust(32)
    delta = deadlines.MIN_DELTA_BLOCKS
    await road.forward(secret, ahead=deadlines.MIN_OFFERED_BLOCKS, delta=delta)
    await road.mine(deadlines.MIN_OFFERED_BLOCKS + deadlines.CLOSE_FOR_OFFERED_BLOCKS - 1)
    pump, road.alice.pump = road.alice.pump, lambda: False
    road.bob.do(road.bob.half, ev.Fulfill(0, secret))
    await bench.settle()
    await road.mine(1)
    road.alice.pump = pump
    await bench.settle()

    assert [road.channel(peer).phase for peer in (road.alice, road.bob)] == [ChannelLifecycle.NORMAL] * 2
    assert road.alice.told(fx.HtlcFulfilled)


@pytest.mark.parametrize("behind", [0, 3])
async def test_a_final_cltv_of_ten_blocks_is_forwarded(bench, road, behind):
    """What Core Lightning's invoices ask for on test networks, from a payer who may not have seen the last blocks."""
    secret = b"soon".ljust(32)
    await road.forward(secret, ahead=10 - behind)
    road.bob.do(road.bob.half, ev.Fulfill(0, secret))
    await bench.settle()
    assert road.alice.told(fx.HtlcFulfilled)


async def test_a_payer_cannot_have_a_sleeping_peer_closed_on_within_the_hour(bench, road):
    await road.forward(b"soon", ahead=deadlines.MIN_OFFERED_BLOCKS - 1)
    assert not road.channel(road.bob).offered, "failed at once"
    assert len(road.alice.told(fx.HtlcFailed)) == 1

    await road.forward(b"later", ahead=deadlines.MIN_OFFERED_BLOCKS)
    bench.backend.switchboard.end_session(road.bob.node_id, "a phone that sleeps")
    await road.mine(deadlines.MIN_OFFERED_BLOCKS)
    assert road.channel(road.bob).phase is ChannelLifecycle.NORMAL


async def test_a_tiny_htlc_is_not_worth_a_channel(bench, road):
    """Bob is away for days. His channel stays, Alice gets her HTLC back in time, and he can do it once."""
    secret = b"a satoshi".ljust(32)
    await road.forward(secret, 500_000, ahead=20, delta=deadlines.MIN_DELTA_BLOCKS)
    bench.backend.switchboard.end_session(road.bob.node_id, "a phone that sleeps")
    await road.mine(20 + deadlines.MIN_DELTA_BLOCKS - deadlines.LAST_FAILURE_BLOCKS - 1)
    assert not road.alice.told(fx.HtlcFailed)
    await road.mine(1)
    assert len(road.alice.told(fx.HtlcFailed)) == 1
    assert road.channel(road.bob).phase is ChannelLifecycle.NORMAL

    await bench.connect(road.bob, bench.frontends[0])
    await bench.settle()
    road.bob.do(road.bob.half, ev.Fulfill(0, secret))
    await bench.settle()
    assert road.channel(road.bob).phase is ChannelLifecycle.FORCE_CLOSED
    assert road.channel(road.alice).phase is ChannelLifecycle.NORMAL


async def test_what_was_given_up_is_written_down_once_and_never_as_earned(bench, road):
    """Alice has not said yet that she heard of it when we restart, and then Bob takes it after all."""
    secret = b"a satoshi".ljust(32)
    await road.forward(secret, 500_000, ahead=20, delta=deadlines.MIN_DELTA_BLOCKS)
    bench.backend.switchboard.end_session(road.bob.node_id, "a phone that sleeps")
    pump, road.alice.pump = road.alice.pump, lambda: False
    await road.mine(20 + deadlines.MIN_DELTA_BLOCKS - deadlines.LAST_FAILURE_BLOCKS)
    await bench.drop()
    await bench.start()
    await bench.connect(road.bob, bench.frontend())
    await bench.settle()
    road.bob.do(road.bob.half, ev.Fulfill(0, secret))
    await bench.settle()
    (day,) = await road.ask("days")
    assert (day["not_forwarded"], day["forwarded"]) == (1, 0)
    road.alice.pump = pump


async def test_a_forward_with_the_hash_of_our_invoice_gets_no_preimage_on_chain(road):
    secret = b"of our invoice".ljust(32)
    await road.ask("invoice", amount_msat=500_000_000, preimage=secret.hex())
    await road.forward(secret)
    await road.ask("forceclose", channel_id=road.channel(road.alice).channel_id.hex())
    await road.mine(1)
    await road.bench.drop()
    await road.bench.start()
    await road.mine(1)
    assert road.channel(road.alice).received[0].resolution is None
