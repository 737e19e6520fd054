"""Connected peers that do not answer: HTLCs that they never committed to are resolved without them."""

import asyncio

import pytest
from backend_bench import Bench
from road import Road

from node.channel import effects as fx
from node.channel import events as ev
from node.channel.model import ChannelLifecycle, UpdateState
from node.wire import bolt2, codec


@pytest.fixture
async def bench(chain, tmp_path):
    made = await Bench(tmp_path / "node", chain).start()
    yield made
    assert not made.runtime.failures, "no task of the backend died"
    await made.drop()


@pytest.fixture
async def road(bench):
    return await Road(bench).build()


class Mute:
    """A peer that takes this kind of message, and is connected, and never answers it."""

    def __init__(self, peer, kind) -> None:
        self._peer, self._kind, self._receive = peer, kind, peer.receive
        peer.receive = self

    def __call__(self, raw: bytes) -> None:
        if not isinstance(codec.decode(raw), self._kind):
            self._receive(raw)

    def end(self) -> None:
        self._peer.receive = self._receive


async def test_what_a_mute_peer_never_committed_to_is_failed_upstream(bench, road):
    """Bob owes one revocation, and everybody who forwards to him would have to close on us."""
    Mute(road.bob, bolt2.CommitmentSigned)
    bench.backend.channels.apply(bench.record(road.bob), ev.ProposeFeerate(2_000))
    await bench.settle()
    await road.forward(b"stuck")
    assert [h.state for h in road.channel(road.bob).offered.values()] == [UpdateState.ADD_SENT]

    await bench.backend.waits.on_tick()
    bench.runtime.time_s += 50
    await bench.backend.waits.on_tick()
    await bench.settle()
    assert road.alice.channel.offered, "he may still be slow"

    bench.runtime.time_s += 10
    await bench.backend.waits.on_tick()
    await bench.settle()
    assert len(road.alice.told(fx.HtlcFailed)) == 1
    assert bench.backend.switchboard.session_of(road.bob.node_id) is None
    assert road.channel(road.bob).phase is ChannelLifecycle.NORMAL


async def test_a_payment_through_a_mute_peer_ends(bench, road):
    Mute(road.bob, bolt2.CommitmentSigned)
    bench.backend.channels.apply(bench.record(road.bob), ev.ProposeFeerate(2_000))
    await bench.settle()
    paying = asyncio.ensure_future(
        bench.backend.commands.keysend(node_id=road.bob.node_id.hex(), amount_msat=1_000_000, timeout_s=30)
    )
    await bench.settle()
    for _ in range(2):
        await bench.backend.waits.on_tick()
        bench.runtime.time_s += 60
    await bench.backend.waits.on_tick()
    bench.backend.sending.on_tick()
    await bench.until(paying.done)

    assert paying.result()["status"] == "failed"


async def test_what_a_mute_peer_was_offered_goes_back_once_its_channel_is_closed_without_it(bench, road):
    """Signed for Bob and never acknowledged: it is not in our commitment, and nobody can claim it from there."""
    Mute(road.bob, bolt2.CommitmentSigned)
    await road.forward(b"half way", ahead=20)
    assert [h.state for h in road.channel(road.bob).offered.values()] == [UpdateState.ADD_SIGNED]
    await road.mine(22)
    assert road.channel(road.bob).phase is ChannelLifecycle.FORCE_CLOSED
    await road.mine(5)
    assert road.alice.channel.offered
    await road.mine(1)
    assert len(road.alice.told(fx.HtlcFailed)) == 1
    assert road.channel(road.alice).phase is ChannelLifecycle.NORMAL
