"""Strangers take turns at the backend, which sets the pace; peers with channels don't stand in that queue."""

import asyncio

from noise_client import Site

from node.frontend.stranger_queue import MAX_UNDER_WAY, StrangerQueue
from node.link.messages import PeerHasChannels
from node.wire import bolt2
from node.wire.codec import encode


class Stranger:
    def __init__(self, heard: list[bytes]) -> None:
        self._heard = heard
        self.was_heard = asyncio.Event()

    def hand_over(self, raw: bytes) -> None:
        self._heard.append(raw)
        self.was_heard.set()


def test_a_chatty_stranger_waits_and_delays_nobody_else() -> None:
    queue, heard = StrangerQueue(lambda: 0.0), []
    talker, honest = Stranger(heard), Stranger(heard)
    for number in range(100):
        queue.put(talker, b"talk %d" % number)
    queue.put(honest, b"open")
    assert heard == [b"talk 0", b"open"]
    queue.on_acknowledged(talker)
    assert heard == [b"talk 0", b"open", b"talk 1"]


def test_few_messages_of_strangers_are_in_flight_at_once() -> None:
    queue, heard = StrangerQueue(lambda: 0.0), []
    crowd = [Stranger(heard) for _ in range(100)]
    for stranger in crowd:
        queue.put(stranger, b"talk")
        queue.put(stranger, b"more")
    assert len(heard) == MAX_UNDER_WAY
    honest = Stranger(heard)
    queue.put(honest, b"open")
    for stranger in crowd:
        queue.on_acknowledged(stranger)
    assert heard.index(b"open") == len(crowd), "one of each was before it"


def test_a_disconnected_stranger_frees_its_slot_and_its_queue() -> None:
    queue, heard = StrangerQueue(lambda: 0.0), []
    crowd = [Stranger(heard) for _ in range(MAX_UNDER_WAY + 1)]
    for stranger in crowd:
        queue.put(stranger, b"talk")
    queue.put(crowd[0], b"never heard")
    assert list(queue.leave(crowd[0])) == [b"never heard"]
    assert heard == [b"talk"] * len(crowd)


async def test_the_backend_gets_as_much_time_for_others_as_a_stranger_took() -> None:
    now_s = 0.0
    queue, heard = StrangerQueue(lambda: now_s), []
    crowd = [Stranger(heard) for _ in range(2 * MAX_UNDER_WAY)]
    for stranger in crowd:
        queue.put(stranger, b"offer")
    now_s = 0.01
    for stranger in crowd[:MAX_UNDER_WAY]:
        queue.on_acknowledged(stranger)
    assert len(heard) == MAX_UNDER_WAY
    async with asyncio.timeout(30):
        for stranger in crowd:
            await stranger.was_heard.wait()


async def test_a_peer_found_to_have_channels_skips_the_queue(site: Site) -> None:
    """Its first messages may be here before the backend says so; their order is kept."""
    site.backend.acking = False
    await site.open()
    client, ready = await site.peer("ann")
    said = [encode(bolt2.Shutdown(bytes([number]) * 32, b"")) for number in range(10)]
    client.send(*said[:5])
    await client.pinged()
    site.backend.send(PeerHasChannels(ready.session))
    await client.pinged()
    client.send(*said[5:])
    heard = await site.backend.messages(ready.session, 10)
    assert [frame.raw for frame in heard] == said
