"""Killed at any store or send boundary, the backend comes back: every channel reestablishes, nothing is
paid twice, nothing is lost.

Alice forwards three payments through us to Bob (he settles one, fails one, cannot read one) and pays us; we pay Bob.
The run is repeated with the power cut before and after each commit, and before and after each message that leaves.
"""

import asyncio
import shutil

import msgspec
import pytest
from backend_bench import Bench
from crash_story import (
    MOMENTS,
    SETTLED,
    DoomedStore,
    DoomedWire,
    Story,
    told,
)

from node.channel import effects as fx
from node.channel import events as ev

pytestmark = pytest.mark.exploration


@pytest.fixture(scope="module")
def start(chain, tmp_path_factory):
    """Two channels, ready: the files and the peers' halves that each run begins with."""
    directory = tmp_path_factory.mktemp("start") / "node"

    async def make():
        bench = await Bench(directory, chain).start()
        alice, bob = bench.peer("alice"), bench.peer("bob")
        frontend = bench.frontend()
        for peer in (alice, bob):
            await bench.connect(peer, frontend)
        await bench.open_from(alice)
        await bench.open_to(bob)
        await bench.drop()
        return alice.snapshot(), bob.snapshot()

    return directory, asyncio.run(make())


async def run(chain, start, directory, moment: str | None, count: int) -> bool:
    """Whether the power was cut: otherwise the story has fewer such moments."""
    shutil.copytree(start[0], directory)
    bench = Bench(directory, chain)
    store = DoomedStore(directory / "db.sqlite")
    await bench.start(store)
    story = Story(bench, start[1])
    await story.connect()
    if moment is not None and "commit" in moment:
        store.left, store.before = count, moment.startswith("before")
    elif moment is not None:
        bench.frontends[0].wire.__class__ = DoomedWire
        bench.frontends[0].wire.left, bench.frontends[0].wire.before = count, moment.startswith("before")
    return await told(bench, story, bench.start)


async def test_undisturbed_every_payment_ends_as_it_should(chain, start, tmp_path):
    assert not await run(chain, start, tmp_path / "n", None, 0)


@pytest.mark.parametrize("moment", MOMENTS)
async def test_killed_at_any_moment_nothing_is_lost_or_paid_twice(chain, start, tmp_path, moment):
    count = 1
    while await run(chain, start, tmp_path / str(count), moment, count):
        count += 1
    assert count > 5, "the story has that many moments"


async def test_a_preimage_is_kept_even_where_upstream_can_not_take_it_now(chain, start, tmp_path):
    """Stored first of all, then settles upstream, whatever else fails, across restarts."""
    shutil.copytree(start[0], tmp_path / "n")
    bench = await Bench(tmp_path / "n", chain).start()
    story = Story(bench, start[1])
    await story.connect()
    before_msat = story.ours_msat()
    apply = bench.backend.channels.apply

    def faulty(record, event):
        assert not isinstance(event, ev.Fulfill), "a fault of ours"
        return apply(record, event)

    bench.backend.channels.apply = faulty
    story.begin()
    await bench.settle()
    story.paying.cancel()
    assert not story.alice.told(fx.HtlcFulfilled)
    await bench.drop()
    await bench.start()
    await story.connect()
    assert not bench.runtime.failures
    assert story.ids[SETTLED] in {effect.htlc_id for effect in story.alice.told(fx.HtlcFulfilled)}
    story.check(before_msat)
    await bench.drop()


async def test_an_htlc_that_is_asked_about_again_is_not_forwarded_again(chain, start, tmp_path):
    shutil.copytree(start[0], tmp_path / "n")
    bench = await Bench(tmp_path / "n", chain).start()
    story = Story(bench, start[1])
    await story.connect()
    story.bob.answers.clear()
    story.begin()
    await bench.settle()
    record = bench.record(story.alice)
    for htlc in record.channel.received.values():
        onion = next(effect.onion for effect in story.adds if effect.payment_hash == htlc.payment_hash)
        again = fx.HtlcLockedIn(msgspec.structs.replace(htlc, onion=onion))
        bench.backend.htlcs.htlc_ready(record, again)
    await bench.settle()
    received = [payment_hash for _, payment_hash in story.bob.receives]
    assert len(received) == len(set(received)) == 4
    story.paying.cancel()
    await bench.drop()
