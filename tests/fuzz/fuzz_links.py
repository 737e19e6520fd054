"""What a frontend says that was taken over: see fuzz.py."""

import asyncio

import atheris
from link_bench import HELLO, NODE_ID, Bench

from node.link import frames
from node.link import messages as m

MOST = 40  # frames of one run
LOOP = asyncio.new_event_loop()
INIT = bytes.fromhex("00100000000102")


def links(data: bytes) -> None:
    """Control messages and frames of peers, in any order and with any numbers, cut anywhere."""
    LOOP.run_until_complete(_told(atheris.FuzzedDataProvider(data)))


async def _told(draw: atheris.FuzzedDataProvider) -> None:
    bench = Bench(None if draw.ConsumeIntInRange(0, 9) == 0 else HELLO, elsewhere=True)
    said = b"".join(_frame(draw) for _ in range(draw.ConsumeIntInRange(1, MOST)))
    cut = draw.ConsumeIntInRange(0, len(said))
    for part in (said[:cut], said[cut:]):
        bench.link.data_received(part)
        await asyncio.sleep(0)
        await bench.runtime.quiet()
    bench.link.beat()
    for session in bench.link.sessions.values():
        assert session.link is bench.link
        assert session.number in bench.link.sessions
    bench.link.connection_lost(None)
    assert not bench.link.sessions


def _frame(draw: atheris.FuzzedDataProvider) -> bytes:
    number, count = draw.ConsumeIntInRange(-1, 3), draw.ConsumeIntInRange(0, 5)
    kind = draw.ConsumeIntInRange(0, 15)
    if kind == 3:
        return frames.onion(max(0, number), b"\2\1" * (count > 0) + draw.ConsumeBytes(40))
    if kind < 3:
        return frames.peer(max(0, number), count, draw.ConsumeBytes(40))
    if kind == 4:
        return frames.offer(count, max(0, number), draw.ConsumeBytes(40))
    if kind == 5:
        return draw.ConsumeBytes(20)
    held = m.HeldSession(number, NODE_ID, INIT, "1.2.3.4:5", count, count, draw.ConsumeIntInRange(0, 5))
    messages: tuple[m.ControlMessage, ...] = (
        HELLO,
        m.Heartbeat(number, count),
        m.SessionAcks(((number, count), (number, draw.ConsumeInt(8)))),
        m.HandshakeStarted(number, "1.2.3.4:5", draw.ConsumeBytes(50)),
        m.LocalHandshakeDone(number, "1.2.3.4:5", NODE_ID if count else draw.ConsumeBytes(33)),
        m.HandshakeAct(number, draw.ConsumeBytes(66), count or None),
        m.SessionReady(number, INIT, "1.2.3.4:5"),
        m.SessionEnded(number, draw.ConsumeUnicodeNoSurrogates(400)),
        m.HeldSessions((held, held)[: count % 3], last=bool(count & 1)),
        m.GraphRequest(draw.ConsumeInt(8)),
    )
    return frames.control(messages[kind - 6])
