"""Iterates over large collections in batches, so that the event loop is not blocked."""

import asyncio
from collections.abc import AsyncIterator, Iterable, Sequence
from typing import Generic, TypeVar

T = TypeVar("T")

CHUNK_SIZE = 200  # entries: about a millisecond


async def collect(entries: Iterable[T]) -> list[T]:
    """Make a list of a lazy iterable, and yield to the event loop after each chunk."""
    made = []
    for entry in entries:
        made.append(entry)
        if len(made) % CHUNK_SIZE == 0:
            await asyncio.sleep(0)
    return made


async def in_batches(items: Iterable[T], a_turn: int) -> AsyncIterator[Sequence[T]]:
    """Yield the current items, a batch per loop iteration. Items that are removed meanwhile are included."""
    walk = list(items)
    for start in range(0, len(walk), a_turn):
        if start:
            await asyncio.sleep(0)
        yield walk[start : start + a_turn]


class BatchCursor(Generic[T]):
    """Cycles through a collection, one batch per call."""

    def __init__(self, most: int) -> None:
        self._most = most
        self._left: list[T] = []  # in reverse order

    def next(self, items: Iterable[T]) -> list[T]:
        """The next batch of `items`, as they were when this round began."""
        if not self._left:
            self._left = list(items)[::-1]
        part = self._left[: -self._most - 1 : -1]
        del self._left[-self._most :]
        return part
