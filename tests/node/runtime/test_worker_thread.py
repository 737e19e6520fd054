"""A thread that works for the loop."""

import asyncio
import threading
from functools import partial

import pytest

from node.runtime.worker_thread import WorkerThread


async def test_work_is_done_in_order_and_off_the_loop():
    lane, done = WorkerThread("test"), []

    await asyncio.gather(*(lane.run(partial(done.append, number)) for number in range(20)))

    assert done == list(range(20))
    assert await lane.run(threading.current_thread) is not threading.current_thread()


async def test_an_error_reaches_whoever_waits_and_the_lane_goes_on():
    lane = WorkerThread("test")

    with pytest.raises(ValueError, match="invalid literal"):
        await lane.run(partial(int, "x"))
    assert await lane.run(partial(int, "7")) == 7


async def test_work_that_is_cancelled_before_its_turn_is_not_done():
    lane, gate, done = WorkerThread("test"), threading.Event(), []
    first = lane.run(gate.wait)

    lane.run(partial(done.append, "cancelled")).cancel()
    gate.set()
    await first
    await lane.run(partial(done.append, "kept"))

    assert done == ["kept"]


async def test_the_thread_ends_with_its_lane():
    lane = WorkerThread("test")
    thread = await lane.run(threading.current_thread)

    del lane

    assert not thread.is_alive()
