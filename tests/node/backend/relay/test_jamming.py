"""Limits on slot jamming and dust exposure."""

import pytest
from backend_bench import CONFIG, Bench
from msgspec.structs import replace
from road import Road

from node.channel import effects as fx
from node.channel import events as ev
from node.channel import limits
from node.crypto.hashes import sha256
from node.wire import codec

SLOTS = 4
SMALL_MSAT, LARGE_MSAT = 20_000_000, 250_000_000  # a channel of 1,000,000 sat holds four of the large ones
SMALL, LARGE, LATER = ([sha256(b"%s %d" % (name, n)) for n in range(3)] for name in (b"s", b"l", b"t"))


@pytest.fixture
async def road(chain, tmp_path):
    made = await Road(await Bench(tmp_path / "node", chain).start()).build()
    record = made.bench.record(made.bob)
    record.channel = replace(record.channel, remote=replace(record.channel.remote, max_accepted_htlcs=SLOTS))
    yield made
    assert not made.bench.runtime.failures, "no task of the backend died"
    await made.bench.drop()


async def test_the_last_half_of_the_slots_takes_money_or_a_good_name(road, monkeypatch):
    monkeypatch.setattr(limits, "MIN_UNRESERVED_SLOTS", 1)
    alice, bob = road.alice, road.bob
    for secret in SMALL:
        await road.forward(secret, SMALL_MSAT)
    assert len(bob.receives) == 2
    assert [effect.htlc_id for effect in alice.told(fx.HtlcFailed)] == [2]
    await road.forward(LARGE[0], LARGE_MSAT)
    assert len(bob.receives) == 3

    for (htlc_id, _), secret in zip(list(bob.receives), (*SMALL[:2], LARGE[0]), strict=True):
        bob.do(bob.half, ev.Fulfill(htlc_id, secret))
    await road.bench.settle()
    for secret in LATER:
        await road.forward(secret, SMALL_MSAT)
    assert len(bob.receives) == 6
    assert len(alice.told(fx.HtlcFailed)) == 1

    earned_msat = road.bench.record(alice).earned_msat
    await road.bench.drop()
    await road.bench.start()
    assert road.bench.record(alice).earned_msat == earned_msat > 0


async def test_dust_is_counted_over_all_channels_of_a_peer(chain, tmp_path):
    config = replace(CONFIG, max_dust_exposure_msat=500_000)
    bench = await Bench(tmp_path / "node", chain, config).start()
    alice = bench.peer("alice")
    await bench.connect(alice, bench.frontend())
    for _ in range(2):
        await bench.open_from(alice)
    must_fail = []
    for half, record in zip(alice.halves, bench.backend.channels.of_peer(alice.node_id), strict=True):
        alice.do(half, ev.Add(99, 300_000, sha256(b"dust"), chain.chain.height + 100, bytes(1_366)))
        bench.backend.channels.apply(record, ev.MessageReceived(codec.decode(alice.outbox.pop())))
        must_fail.append(record.channel.received[0].must_fail)
    assert must_fail == [False, True]
    await bench.drop()
