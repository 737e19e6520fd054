"""A backlog of offered gossip delays neither other messages nor other frontends."""

import pytest
from backend_bench import Bench

from lnsim.scenario.graph_generator import TIMESTAMP, generate, message_of
from node.backend.graph import offer_queue
from node.gossip.validation import GossipVerdict
from node.link import frames
from node.link import messages as lm

BACKLOG = 10 * offer_queue.SLICE


@pytest.fixture
async def bench(chain, tmp_path):
    made = await Bench(tmp_path / "node", chain).start()
    made.runtime.time_s = float(TIMESTAMP)
    yield made
    assert not made.runtime.failures
    await made.drop()


def offers(count):
    _, update, *_ = generate(3, channels=30, nodes=8)
    return b"".join(frames.offer(number, 1, message_of(update)) for number in range(count))


def validated(bench):
    return bench.backend.graph_service.verdicts.get(GossipVerdict.UNKNOWN_CHANNEL, 0)


async def test_what_follows_a_backlog_on_the_link_does_not_wait_for_it(bench):
    frontend = bench.frontend()
    frontend.raw(offers(BACKLOG) + frames.control(lm.FrontendStatus(77, 0, 0, 0, 0, 0)))
    (link,) = bench.backend.switchboard.links.values()
    assert link.status.sessions == 77
    assert validated(bench) <= offer_queue.SLICE
    await bench.until(lambda: validated(bench) == BACKLOG)


async def test_frontends_take_turns(bench):
    flooding, other = bench.frontend("flooding"), bench.frontend("other")
    flooding.raw(offers(BACKLOG))
    other.raw(offers(1))
    await bench.until(lambda: validated(bench) > offer_queue.SLICE)
    await bench.until(lambda: validated(bench) > 2 * offer_queue.SLICE)
    assert validated(bench) < BACKLOG
    assert other.last(lm.GossipVerdicts).verdicts == ((0, GossipVerdict.UNKNOWN_CHANNEL),)


async def test_offers_beyond_the_limit_are_answered_as_busy(bench, monkeypatch):
    monkeypatch.setattr(offer_queue, "MAX_LINK_BYTES", 1)
    frontend = bench.frontend()
    frontend.raw(offers(3))
    await bench.settle()
    assert dict(frontend.last(lm.GossipVerdicts).verdicts) == {
        0: GossipVerdict.UNKNOWN_CHANNEL,
        1: GossipVerdict.BUSY,
        2: GossipVerdict.BUSY,
    }


async def test_the_backlog_of_a_lost_link_is_dropped(bench):
    bench.frontend().raw(offers(BACKLOG))
    (link,) = bench.backend.switchboard.links.values()
    link.connection_lost(None)
    await bench.settle()
    assert validated(bench) == 0
