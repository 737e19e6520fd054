"""A busy channel delays `commitment_signed` to batch updates, for a bounded time."""

import pytest
from backend_bench import Bench
from road import Road

from node.backend.channels.pacer import MAX_SIGNATURES
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.pacing import MAX_SIGNING_DELAY_S


@pytest.fixture
async def road(chain, tmp_path):
    bench = await Bench(tmp_path / "node", chain).start()
    yield await Road(bench).build()
    assert not bench.runtime.failures, "no task of the backend died"
    await bench.drop()


async def pay(road, secret: bytes, gap_s: float) -> None:
    """Alice has the preimage when this returns."""
    road.bench.runtime.time_s += gap_s
    secret = secret.ljust(32)
    await road.forward(secret, 1_000_000)
    road.bob.do(road.bob.half, ev.Fulfill(road.channel(road.bob).next_offered_id - 1, secret))
    await road.bench.settle()
    assert road.alice.told(fx.HtlcFulfilled)[-1].preimage == secret


def is_clear(road) -> bool:
    return not any(road.channel(p).offered or road.channel(p).received for p in (road.alice, road.bob))


async def test_a_steady_flow_shares_commitments_and_the_last_htlc_is_cleared_in_time(road):
    for number in range(MAX_SIGNATURES):
        await pay(road, b"%d" % number, 0.001)
    before = road.channel(road.bob).remote_commit.number

    for number in range(3):
        await pay(road, b"more %d" % number, 0.001)

    assert road.channel(road.bob).remote_commit.number == before + 3, "one for each payment, and not two"
    assert not is_clear(road)
    road.bench.runtime.time_s += MAX_SIGNING_DELAY_S
    await road.bench.until(lambda: is_clear(road))

    await pay(road, b"after a pause", 2.0)
    assert is_clear(road)


async def test_channels_beyond_those_of_one_transaction_sign_in_the_next(road, monkeypatch):
    monkeypatch.setattr("node.backend.channels.channels.MAX_SIGNING", 1)
    backend, peers, signed = road.bench.backend, (road.alice, road.bob), []
    await road.bench.settle()
    backend.journal.after_commit(
        lambda: signed.append([road.channel(p).remote_next is not None for p in peers])
    )
    for peer in peers:
        add = ev.Add(0, 1_000_000, bytes(32), road.height + 50, bytes(1_366))
        backend.channels.apply(road.bench.record(peer), add)

    await backend.journal.settled()

    assert signed[:2] == [[True, False], [True, True]]
