"""LND sends `error` for troubles that pass, and keeps the channel."""

import pytest
from backend_bench import Bench
from road import Road

from node.backend.peers import link_resets
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.deadlines import CLOSE_FOR_FULFILLED_BLOCKS, CLOSE_FOR_OFFERED_BLOCKS
from node.channel.failing import TRANSIENT_ERRORS
from node.channel.model import ChannelLifecycle
from node.wire import bolt1, bolt2, codec

SECRET = b"a preimage".ljust(32)


@pytest.fixture
async def road(chain, tmp_path):
    bench = await Bench(tmp_path / "node", chain).start()
    yield await Road(bench).build()
    assert not bench.runtime.failures, "no task of the backend died"
    await bench.drop()


async def complain(road, peer, text=b"internal error"):
    peer.outbox.append(codec.encode(bolt1.Error(peer.channel.channel_id, text)))
    await road.bench.settle()


async def come_back(road, peer):
    await road.bench.connect(peer, road.bench.frontends[0])
    await road.bench.settle()


async def wait(road, seconds):
    road.bench.runtime.time_s += seconds
    road.bench.backend.switchboard.on_tick()
    await road.bench.settle()


@pytest.mark.parametrize("text", sorted(TRANSIENT_ERRORS))
async def test_a_channel_and_its_htlc_go_on_after_a_reconnection(road, text):
    await road.forward(SECRET)
    await complain(road, road.bob, text)
    assert road.bob.place is None, "we hung up"
    await come_back(road, road.bob)
    road.bob.do(road.bob.half, ev.Fulfill(0, SECRET))
    await road.bench.settle()
    assert road.channel(road.bob).is_usable
    assert road.alice.told(fx.HtlcFulfilled)


@pytest.mark.parametrize(
    "text",
    [
        b"unable to resume channel, recovery required",  # LND has lost its data, and waits for our close
        b"sync error",
        b"Internal error",  # Core Lightning has closed
    ],
)
async def test_other_errors_close_the_channel(road, text):
    await complain(road, road.bob, text)
    assert road.channel(road.bob).phase is ChannelLifecycle.FORCE_CLOSED


async def test_errors_that_go_on_are_retried_less_often_and_leave_other_channels_usable(road):
    bob, switchboard = road.bob, road.bench.backend.switchboard
    other = road.bench.record(bob)
    await road.bench.open_to(bob)
    await complain(road, bob)
    for pause_s in (5, 10, 20):
        assert not switchboard.link_resets.persistent
        await come_back(road, bob)
        await complain(road, bob)
        await wait(road, pause_s - 1)
        assert (other.channel.is_usable, road.channel(bob).is_usable) == (True, False)
        await wait(road, 1)
        assert bob.place is None
    assert any(bob.node_id.hex() in alarm["text"] for alarm in await road.ask("alarms"))

    await come_back(road, bob)
    await wait(road, link_resets.FORGET_AFTER_S)
    assert not switchboard.link_resets.persistent
    assert road.channel(bob).is_usable


async def test_an_offered_htlc_still_closes_the_channel_at_its_deadline(road):
    await road.forward(SECRET, ahead=20)
    await complain(road, road.bob)
    await come_back(road, road.bob)
    await complain(road, road.bob)
    await road.mine(20 + CLOSE_FOR_OFFERED_BLOCKS - 1)
    assert road.channel(road.bob).phase is ChannelLifecycle.NORMAL
    await road.mine(1)
    assert road.channel(road.bob).phase is ChannelLifecycle.FORCE_CLOSED


async def test_a_fulfilled_htlc_still_closes_the_channel_at_its_deadline(road):
    await road.forward(SECRET, ahead=20, delta=80)
    await complain(road, road.alice)
    road.bob.do(road.bob.half, ev.Fulfill(0, SECRET))
    await road.bench.settle()
    await road.mine(100 - CLOSE_FOR_FULFILLED_BLOCKS - 1)
    assert road.channel(road.alice).phase is ChannelLifecycle.NORMAL
    await road.mine(1)
    assert road.channel(road.alice).phase is ChannelLifecycle.FORCE_CLOSED


async def test_a_violation_is_warned_of_and_retried_less_often_until_an_htlc_is_due(road):
    await road.forward(SECRET)
    bob = road.bob
    for pause_s in (0, 5, 10, 20):
        assert not road.bench.backend.switchboard.link_resets.persistent
        bob.outbox.append(codec.encode(bolt2.UpdateFulfillHtlc(bob.channel.channel_id, 0, bytes(32))))
        await road.bench.settle()
        assert (bob.place is None) == (pause_s == 0)
        assert not road.channel(bob).is_usable
        await wait(road, pause_s)
        assert bob.place is None
        await come_back(road, bob)
        assert road.channel(bob).is_usable
    assert any("invalid messages" in each["text"] for each in await road.ask("alarms"))
    await road.mine(road.channel(bob).offered[0].cltv_expiry + 2 - road.height)
    assert road.channel(bob).phase is ChannelLifecycle.FORCE_CLOSED
