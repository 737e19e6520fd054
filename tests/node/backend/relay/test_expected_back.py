"""Forwards wait briefly for a peer whose frontend died, instead of failing."""

import pytest
from backend_bench import Bench
from forwards import PREIMAGE, forward

from node.backend.peers.peer import EXPECTED_S
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.model import ChannelLifecycle, PeerConnectivity
from node.crypto.hashes import sha256


@pytest.fixture
async def bench(chain, tmp_path):
    made = await Bench(tmp_path / "node", chain).start()
    for name in ("alice", "bob"):
        await made.connect(made.peer(name), made.frontend(f"with {name}"))
    await made.open_from(made.peers[0])
    await made.open_to(made.peers[1])
    yield made
    assert not made.runtime.failures
    await made.drop()


async def test_a_forward_waits_for_a_peer_that_lost_its_session(bench) -> None:
    alice, bob = bench.peers
    bob.answers[sha256(PREIMAGE)] = lambda htlc_id: ev.Fulfill(htlc_id, PREIMAGE)
    bench.frontends[1].lose()
    forward(bench, PREIMAGE)
    await bench.settle()
    assert not alice.told(fx.HtlcFailed)

    await bench.connect(bob, bench.frontends[0])
    await bench.settle()
    assert [each.preimage for each in alice.told(fx.HtlcFulfilled)] == [PREIMAGE]


@pytest.mark.parametrize("away_s", [0.0, EXPECTED_S])
async def test_the_wait_goes_on_until_the_channel_is_reestablished(bench, away_s) -> None:
    alice, bob = bench.peers
    bench.frontends[1].lose()
    forward(bench, PREIMAGE)
    await bench.settle()
    await bench.connect(bob, bench.frontends[0])
    assert bench.record(bob).channel.link is PeerConnectivity.SYNCING
    bench.runtime.time_s += away_s
    bench.backend.htlcs.on_tick()
    await bench.settle()
    assert bool(alice.told(fx.HtlcFailed)) == bool(away_s)


async def test_a_waiting_forward_fails_if_the_peer_stays_offline(bench) -> None:
    alice, _ = bench.peers
    bench.frontends[1].lose()
    forward(bench, PREIMAGE)
    await bench.settle()
    bench.runtime.time_s += EXPECTED_S
    bench.backend.htlcs.on_tick()
    await bench.settle()
    assert alice.told(fx.HtlcFailed)


async def test_one_that_has_been_away_for_long_is_not_waited_for(bench) -> None:
    alice, _ = bench.peers
    bench.frontends[1].lose()
    bench.runtime.time_s += EXPECTED_S
    forward(bench, PREIMAGE)
    await bench.settle()
    assert alice.told(fx.HtlcFailed)


async def test_what_the_chain_took_over_meanwhile_goes_on_to_nobody(bench) -> None:
    """The payer's channel ends while its HTLC waits: forwarding it now would pay for what may never be claimed."""
    alice, bob = bench.peers
    bench.frontends[1].lose()
    forward(bench, PREIMAGE)
    await bench.settle()
    bench.backend.channels.apply(bench.record(alice), ev.StartForceClose(1, "asked for"))
    assert bench.record(alice).channel.phase is ChannelLifecycle.FORCE_CLOSED

    await bench.connect(bob, bench.frontends[0])
    await bench.settle()
    assert not bob.receives


async def test_a_restart_does_not_fail_a_waiting_forward(bench) -> None:
    alice, bob = bench.peers
    bob.answers[sha256(PREIMAGE)] = lambda htlc_id: ev.Fulfill(htlc_id, PREIMAGE)
    bench.frontends[1].lose()
    forward(bench, PREIMAGE)
    await bench.settle()
    await bench.drop()
    await bench.start()
    assert not alice.told(fx.HtlcFailed)


async def test_no_session_goes_on_from_before_what_is_stored_with_a_forward(bench) -> None:
    """The payer has begun to add another HTLC when the first one, which waited, goes on. Killed then, its session could not go
    on from where its channel was quiet: it would say the second one again to a channel that has it.
    """
    alice, bob = bench.peers
    bench.frontends[1].lose()
    forward(bench, PREIMAGE)
    await bench.settle()
    bench.backend.checkpoints.on_tick()
    await bench.settle()
    assert sessions(bench) == [(alice.node_id,)]

    pump, alice.pump = alice.pump, lambda: False
    alice.do(alice.half, ev.Add(99, 20_000_000, bytes(32), bench.chain.chain.height + 50, bytes(1366)))
    frontend, number = alice.place
    frontend.message(number, alice.outbox.popleft())
    await bench.connect(bob, bench.frontends[0])
    await bench.until(lambda: bob.receives)
    assert (alice.node_id,) not in sessions(bench)
    alice.pump = pump


def sessions(bench) -> list:
    return bench.backend.store.rows("SELECT node_id FROM sessions")
