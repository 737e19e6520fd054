"""Route searches on the event loop: one at a time, in slices, so that forwards go on between them."""

import asyncio
from collections import deque
from typing import TypeVar

from node.pathfinding.work import Work
from node.runtime.runtime import Runtime

SLICE_US = 2_000  # of estimated work; the step that passes this mark is the last before a pause

T = TypeVar("T")


class RouteSearchQueue:
    """Runs searches in order, so that each sees the HTLCs of the one before.

    The queue is as long as there are payments in flight and API calls, which have their own limits.
    """

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._queue: deque[Work[None]] = deque()

    def submit(self, work: Work[None]) -> None:
        """Queue a search. It starts at once if none is running, and on a small graph ends in this call."""
        self._queue.append(work)
        if len(self._queue) == 1:
            try:
                self._slice()
            finally:  # a search that raised must not hold up all later ones
                if self._queue:
                    self._runtime.spawn(self._go_on(), "route search")

    async def result(self, work: Work[T]) -> T:
        done: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        self.submit(_answering(work, done))
        return await done

    async def _go_on(self) -> None:
        while self._queue:
            await asyncio.sleep(0)
            self._slice()

    def _slice(self) -> None:
        spent_us = 0
        while self._queue and spent_us < SLICE_US:
            step_us = next(self._queue[0], None)
            if step_us is None:
                self._queue.popleft()
            spent_us += step_us or 1


def _answering(work: Work[T], done: asyncio.Future[T]) -> Work[None]:
    """Run the work, and pass its result or exception to the caller's future."""
    try:
        found = yield from work
    except Exception as error:  # noqa: BLE001 - it is raised where the search was asked for
        if not done.done():
            done.set_exception(error)
    else:
        if not done.done():
            done.set_result(found)
