"""Runs blocking work in its own thread with a timeout, so a hung tor blocks neither the loop nor our exit."""

import asyncio
import threading
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")


async def run_in_thread(work: Callable[[], T], timeout_s: float) -> T:
    """Run `work` and return its result. Raises TimeoutError if it takes too long, and abandons the thread."""
    loop = asyncio.get_running_loop()
    answer: asyncio.Future[T] = loop.create_future()

    def deliver(value: T | None, error: BaseException | None) -> None:
        if answer.done():
            return
        if error is not None:
            answer.set_exception(error)
        else:
            answer.set_result(value)  # type: ignore[arg-type]  # no error: work's own value

    def run() -> None:
        value, error = None, None
        try:
            value = work()
        except Exception as raised:  # noqa: BLE001 - carried over to the caller, all of it
            error = raised
        if not loop.is_closed():
            loop.call_soon_threadsafe(deliver, value, error)

    threading.Thread(target=run, name="off loop", daemon=True).start()
    async with asyncio.timeout(timeout_s):
        return await answer
