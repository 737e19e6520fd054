"""A worker thread that runs blocking jobs for an event loop, in order.

A `ThreadPoolExecutor` with one worker does the same, at three times the CPU for each hand-over; a forward waits for several.
"""

import asyncio
import threading
import weakref
from collections.abc import Callable
from contextlib import suppress
from queue import SimpleQueue
from typing import Any, TypeVar

END_TIMEOUT_S = 5.0  # a write to a stalled disk never ends

T = TypeVar("T")
Job = tuple[Callable[[], Any], asyncio.Future[Any]]


class WorkerThread:
    def __init__(self, name: str) -> None:
        self._jobs: SimpleQueue[Job | None] = SimpleQueue()  # bounded by the tasks that wait for them
        thread = threading.Thread(target=_serve, args=(self._jobs,), name=name, daemon=True)
        thread.start()
        weakref.finalize(self, _end, self._jobs, thread)  # also when the process exits

    def run(self, work: Callable[[], T]) -> asyncio.Future[T]:
        """Queue a job. One that is cancelled before it starts is skipped."""
        done: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        self._jobs.put((work, done))
        return done


def _serve(jobs: SimpleQueue[Job | None]) -> None:
    while (job := jobs.get()) is not None:
        _do(*job)
        del job  # it may hold the last reference to the worker


def _do(work: Callable[[], T], done: asyncio.Future[T]) -> None:
    if done.cancelled():
        return
    outcome: tuple[Callable[[Any], None], object]
    try:
        outcome = done.set_result, work()
    except BaseException as error:  # noqa: BLE001 - raised by whoever waits
        outcome = done.set_exception, error
    with suppress(RuntimeError):  # the loop is closed
        done.get_loop().call_soon_threadsafe(_finish, done, *outcome)


def _finish(done: asyncio.Future[Any], tell: Callable[[Any], None], outcome: object) -> None:
    if not done.cancelled():
        tell(outcome)


def _end(jobs: SimpleQueue[Job | None], thread: threading.Thread) -> None:
    """Stop the thread after its current jobs, since one may be a commit."""
    jobs.put(None)
    if thread is not threading.current_thread():
        thread.join(END_TIMEOUT_S)


def thread_lock() -> threading.Lock:
    """For what a worker uses and the event loop closes."""
    return threading.Lock()
