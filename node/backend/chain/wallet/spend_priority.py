"""A lock that puts the node's own spends before LSP channel sales, whose clients can stall for free."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager


class SpendPriorityLock:
    """Any number of own spends, or of sales, may run together, but never both kinds."""

    def __init__(self) -> None:
        self._own, self._sales = _ActiveCount(), _ActiveCount()

    @asynccontextmanager
    async def own(self) -> AsyncIterator[None]:
        """Waits for the sales that have begun, each of which has a short timeout. No other begins meanwhile."""
        with self._own.counted():
            await self._sales.none()
            yield

    @asynccontextmanager
    async def sale(self) -> AsyncIterator[None]:
        await self._own.none()
        with self._sales.counted():
            yield


class _ActiveCount:
    def __init__(self) -> None:
        self._count = 0
        self._ended = asyncio.Event()

    @contextmanager
    def counted(self) -> Iterator[None]:
        self._count += 1
        self._ended.clear()
        try:
            yield
        finally:
            self._count -= 1
            if not self._count:
                self._ended.set()

    async def none(self) -> None:
        while self._count:
            await self._ended.wait()
