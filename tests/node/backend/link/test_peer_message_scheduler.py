"""Fair scheduling of peer messages: a flood delays no other peer, and no message is lost."""

import asyncio
from functools import partial

import pytest
from backend_bench import Bench

from node.backend.link import scheduler as module
from node.backend.link.scheduler import (
    AT_ONCE,
    AT_ONCE_PER_TURN,
    BATCH_AT_ONCE,
    BATCHED_PER_TURN,
    PER_TURN,
    MessageScheduler,
)
from node.backend.link.session import SessionState
from node.errors import MalformedMessage
from node.link import frames
from node.link import messages as lm
from node.wire import bolt1
from node.wire.codec import encode

WARNING = encode(bolt1.Warning(bytes(32), b"!"))
FLOOD = 500


async def test_in_order_and_one_of_each_session_after_the_other() -> None:
    done: list[tuple[int, int]] = []
    turns = MessageScheduler(lambda work: work())
    for number in range(FLOOD):
        turns.take(1, partial(done.append, (1, number)))
    assert len(done) == AT_ONCE
    turns.take(2, partial(done.append, (2, 0)))
    assert done[-1] == (2, 0), "who says little is heard at once"
    for number in range(1, AT_ONCE + 3):
        turns.take(2, partial(done.append, (2, number)))
    await asyncio.sleep(0)
    assert len(done) <= 2 * AT_ONCE + PER_TURN
    assert done[-1][0] == 1
    assert (2, AT_ONCE + 2) in done, "and it did not wait behind the flood"
    for _ in range(FLOOD // PER_TURN + 1):
        await asyncio.sleep(0)
    assert [number for session, number in done if session == 1] == list(range(FLOOD))
    assert [number for session, number in done if session == 2] == list(range(AT_ONCE + 3))


async def test_a_batch_of_updates_is_taken_whole() -> None:
    done: list[int] = []
    turns = MessageScheduler(lambda work: work())
    turns.know(1)
    for number in range(FLOOD):
        turns.take(1, partial(done.append, number))
    assert len(done) == BATCH_AT_ONCE
    turns.forget(1)
    for number in range(FLOOD):
        turns.take(1, partial(done.append, number))
    assert len(done) == BATCH_AT_ONCE, "the number is that of nobody we know now, and was heard enough of"


async def test_many_channels_buy_no_longer_turns() -> None:
    done: list[int] = []
    turns = MessageScheduler(lambda work: work())
    for session in range(50):
        turns.know(session)
        for _ in range(BATCH_AT_ONCE):
            turns.take(session, partial(done.append, session))
    assert len(done) == 50 * AT_ONCE + BATCHED_PER_TURN


async def test_thousands_of_sessions_that_speak_at_once_do_not_share_one_turn() -> None:
    done: list[int] = []
    turns = MessageScheduler(lambda work: work())
    for session in range(2_000):
        turns.take(session, partial(done.append, session))
    assert len(done) == AT_ONCE_PER_TURN
    for _ in range(2_000 // PER_TURN):
        await asyncio.sleep(0)
    assert done == list(range(2_000))


async def test_no_session_has_more_waiting_than_its_credit_allows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_WAITING", 3)
    turns = MessageScheduler(lambda work: work())
    for _ in range(AT_ONCE + 3):
        turns.take(1, lambda: None)
    with pytest.raises(MalformedMessage):
        turns.take(1, lambda: None)
    turns.forget(1)


async def test_what_waits_counts_as_not_received_and_a_session_ends_behind_it(chain, tmp_path) -> None:
    bench = await Bench(tmp_path / "node", chain).start()
    frontend, peer = bench.frontend(), bench.peer("alice")
    number = await bench.connect(peer, frontend)
    session = bench.backend.switchboard.session_of(peer.node_id)
    before = session.receive_window.sequence
    frontend.raw(
        b"".join(frames.peer(number, before + n, WARNING) for n in range(1, FLOOD + 1))
        + frames.control(lm.SessionEnded(number, "connection lost"))
    )
    assert session.receive_window.sequence == before + AT_ONCE
    assert session.state is SessionState.READY
    await bench.until(lambda: session.state is SessionState.ENDED)
    assert session.receive_window.sequence == before + FLOOD
    await bench.drop()
