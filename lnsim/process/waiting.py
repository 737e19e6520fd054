"""Waiting for several tasks, or for a condition."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, TypeVar

from lnsim.process.api_client import CallFailed

T = TypeVar("T")
PAUSE_GROWTH = 1.25


async def all_of(*works: Coroutine[Any, Any, T]) -> list[T]:
    """Run concurrently, and return the results in order.

    On a failure or cancellation, the others end first.
    """
    tasks = [asyncio.create_task(work) for work in works]
    try:
        return await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def wait_until(
    ready: Callable[[], Awaitable[bool]],
    timeout_s: float,
    what: str,
    pause_s: float = 0.05,
    *,
    max_pause_s: float = 0.0,
) -> None:
    """Poll until `ready` is true. Raises CallFailed, naming `what`, after the timeout.

    With `max_pause_s`, the pause grows up to that.
    """
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + timeout_s
    while True:
        if await ready():
            return
        if loop.time() > deadline_s:
            raise CallFailed(f"{what}: not within {timeout_s:g} s")
        await asyncio.sleep(pause_s)
        pause_s = max(pause_s, min(max_pause_s, PAUSE_GROWTH * pause_s))
