"""The longest pause of the event loop, by a clock that the test moves."""

import asyncio

import pytest
from structlog.testing import capture_logs
from waiting import block_until, until

from node.runtime.batched_iteration import collect
from node.runtime.pauses import BEAT_S, NOT_RUNNING, WINDOW_S, PauseMonitor


class Clock:
    now_s = 0.0

    def __call__(self):
        return self.now_s


async def test_a_long_pause_is_logged_with_the_function_that_held_the_loop():
    monitor = PauseMonitor(clock := Clock())
    monitor.begin()
    running = asyncio.create_task(monitor.run())
    await asyncio.sleep(0)

    def slow():
        clock.now_s += 2 + BEAT_S
        yield block_until(lambda: monitor.place)

    with capture_logs() as lines:
        await collect(slow())
        await until(lambda: monitor.longest_s)
    running.cancel()
    assert [(line["event"], line["pause_s"], line["cause"]) for line in lines] == [
        ("long_pause", 2, "collect")
    ]


def test_the_longest_pause_is_kept_for_a_minute_and_only_a_longer_one_is_logged():
    monitor = PauseMonitor(clock := Clock())
    monitor.begin()

    def pause(seconds):
        clock.now_s += BEAT_S + seconds
        monitor.beat()
        return pytest.approx(monitor.longest_s)

    with capture_logs() as lines:
        assert [pause(each) for each in (0.1, 3, 1, 4, 2)] == [0.1, 3, 3, 4, 4]
        for _ in range(round((WINDOW_S - 1) / BEAT_S)):
            pause(0)
        assert pause(0) == 2
    assert [(line["pause_s"], line["cause"]) for line in lines] == [(3, NOT_RUNNING), (4, NOT_RUNNING)]
