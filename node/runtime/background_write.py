"""Repeats a blocking write without waiting for it, since a stalled disk may never answer."""

import asyncio
import threading
from collections.abc import Callable
from functools import cache
from pathlib import Path

from node.errors import Refused
from node.runtime.runtime import Runtime


@cache
def lock_of(_path: Path) -> threading.Lock:
    """One for the whole process: a write that hangs may outlast whoever began it."""
    return threading.Lock()


class BackgroundWrite:
    """One write at a time. Of those that wait, only the newest is kept."""

    def __init__(self, runtime: Runtime, lane: str) -> None:
        self._runtime = runtime
        self._lane = lane
        self._next: Callable[[], object] | None = None
        self._task: asyncio.Task[None] | None = None
        self._began_s = 0.0
        self._error: Refused | None = None

    @property
    def waiting_s(self) -> float:
        """For how long the write that is under way has been so."""
        return 0.0 if self._task is None else self._runtime.monotonic() - self._began_s

    def submit(self, write: Callable[[], object]) -> None:
        self._next = write
        if self._task is None:
            self._began_s = self._runtime.monotonic()
            self._task = self._runtime.spawn(self._run(), self._lane)

    def check(self) -> None:
        """Raises the Refused of a write that has failed."""
        if self._error is not None:
            raise self._error

    async def flush(self, timeout_s: float | None) -> None:
        """Wait for what was submitted, until a write has taken this long. Raises as `check`."""
        if self._task is not None:
            left_s = None if timeout_s is None else max(0.0, timeout_s - self.waiting_s)
            await asyncio.wait([self._task], timeout=left_s)
        self.check()

    async def _run(self) -> None:
        try:
            while (write := self._next) is not None:
                self._next, self._began_s = None, self._runtime.monotonic()
                await self._runtime.run_blocking(self._lane, write)
        except Refused as error:
            self._error = error
        finally:
            self._task = None
