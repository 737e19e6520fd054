"""Whoever reads too slowly costs a bounded memory, and is told of the gap: no event is left out in silence."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from lndapi.errors import GrpcCode, LndError
from lndapi.events import MAX_LISTENERS, MAX_UNREAD, EventFanout


class Backend:
    def __init__(self):
        self.events, self.readers = asyncio.Queue(), 0

    async def lines(self, name, **_):
        self.readers += 1
        try:
            yield {"kind": "missed", "events": 0}
            while True:
                yield await self.events.get()
                self.events.task_done()
        finally:
            self.readers -= 1


async def told_of_a_gap(listener) -> bool:
    with pytest.raises(LndError) as failed:
        await anext(listener)
    return failed.value.code is GrpcCode.UNAVAILABLE


async def test_a_slow_subscriber_is_dropped_and_others_continue():
    backend = Backend()
    news = EventFanout(backend)
    async with news.listen("block") as slow, news.listen("block", "peer") as quick:
        assert backend.readers == 1  # one connection for all
        for height in range(MAX_UNREAD + 1):
            backend.events.put_nowait({"kind": "block", "height": height})
            assert (await anext(quick))["height"] == height
        await backend.events.join()
        assert await told_of_a_gap(slow)
        backend.events.put_nowait({"kind": "peer"})
        assert (await anext(quick))["kind"] == "peer"


async def test_a_gap_ends_all_subscriptions_and_the_next_starts_a_new_stream():
    backend = Backend()
    news = EventFanout(backend)
    async with news.listen("block") as first:
        backend.events.put_nowait({"kind": "block", "height": 1})
        backend.events.put_nowait({"kind": "missed", "events": 3})
        assert await told_of_a_gap(first)
        async with news.listen("block") as second:
            backend.events.put_nowait({"kind": "block", "height": 2})
            assert (await anext(second))["height"] == 2


async def test_followers_of_one_hash_get_only_its_events_and_use_no_subscriber_slot():
    backend = Backend()
    news = EventFanout(backend)
    async with AsyncExitStack() as stack:
        hashes = [str(number) for number in range(MAX_LISTENERS + 1)]
        *_, last = [
            await stack.enter_async_context(news.listen("invoice", payment_hash=each)) for each in hashes
        ]
        everything = await stack.enter_async_context(news.listen("invoice"))
        for each in (hashes[0], hashes[-1]):
            backend.events.put_nowait({"kind": "invoice", "payment_hash": each})
        assert [(await anext(each))["payment_hash"] for each in (everything, last)] == [hashes[0], hashes[-1]]
