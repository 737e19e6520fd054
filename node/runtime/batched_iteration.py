"""Iterates over large collections in batches, so that the event loop is not blocked."""

import asyncio
import heapq
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextvars import ContextVar
from itertools import islice
from typing import Any, Generic, TypeVar

T = TypeVar("T")

CHUNK_SIZE = 200  # entries: about a millisecond
MAX_BATCH = 2_000  # entries that are only looked at, in a microsecond each

# What a task waits for between two batches, if its work is less urgent than that of others.
GIVE_WAY = ContextVar[Callable[[], Awaitable[None]] | None]("give_way", default=None)


async def pause() -> None:
    await asyncio.sleep(0)
    if (give_way := GIVE_WAY.get()) is not None:
        await give_way()


async def collect(entries: Iterable[T], a_turn: int = CHUNK_SIZE) -> list[T]:
    """Make a list of a lazy iterable, and yield to the event loop after each chunk."""
    made: list[T] = []
    rest, a_turn = iter(entries), min(a_turn, MAX_BATCH)
    while len(chunk := list(islice(rest, a_turn))) == a_turn:
        made += chunk
        await pause()
    return made + chunk


async def one_by_one(items: Iterable[T], a_turn: int = MAX_BATCH) -> AsyncGenerator[T]:
    """As `in_batches`, an item at a time."""
    a_turn = min(a_turn, MAX_BATCH)
    for number, item in enumerate(list(items)):
        if number and not number % a_turn:
            await pause()
        yield item


async def free_in_batches(items: list[T]) -> None:
    """Empty a list in batches: freeing 100,000 entries takes as long as a pause may."""
    while len(items) > MAX_BATCH:
        del items[-MAX_BATCH:]
        await pause()
    items.clear()


async def sort_in_batches(items: Iterable[T], key: Callable[[T], Any]) -> list[T]:
    """As `sorted`."""
    runs = [sorted(batch, key=key) async for batch in in_batches(items, MAX_BATCH)]
    return await collect(heapq.merge(*runs, key=key), MAX_BATCH)


async def in_batches(items: Iterable[T], a_turn: int) -> AsyncIterator[Sequence[T]]:
    """Yield the current items, a batch per loop iteration. Items that are removed meanwhile are included."""
    walk, a_turn = list(items), min(a_turn, MAX_BATCH)
    for start in range(0, len(walk), a_turn):
        if start:
            await pause()
        yield walk[start : start + a_turn]


class BatchCursor(Generic[T]):
    """Cycles through a collection, one batch per call."""

    def __init__(self, most: int) -> None:
        self._most = min(most, MAX_BATCH)
        self._left: list[T] = []  # in reverse order

    def next(self, items: Iterable[T]) -> list[T]:
        """The next batch of `items`, as they were when this round began."""
        if not self._left:
            self._left = list(items)[::-1]
        part = self._left[: -self._most - 1 : -1]
        del self._left[-self._most :]
        return part
