"""The tests' ways to wait for a condition: `until` on an event loop's clock, real or virtual, and `block_until` without a loop."""

import asyncio
import inspect
import math
import threading
import time

from lnsim.stages.world.loop import VirtualLoop

TIMEOUT_S = 60.0  # only a failing test waits for so long
POLL_S = 0.05
MAX_TURNS = 100_000
IDLE_S = 0.001  # the node pauses for less between the slices of one job
IDLE_TURNS = 10  # a real loop cannot tell that it is idle


async def until(condition, timeout_s=TIMEOUT_S, what="the condition", *, poll_s=POLL_S):
    """The first true value of `condition`, a function or coroutine function. Raises TimeoutError, naming `what`.

    With `poll_s=0` it looks after every turn of the loop, and so sees states that pass.
    """
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + timeout_s
    while True:
        value = condition()
        if value := await value if inspect.iscoroutine(value) else value:
            return value
        if loop.time() >= deadline_s:
            raise TimeoutError(f"{what}: not within {timeout_s:g} s")
        if poll_s == 0 and isinstance(loop, VirtualLoop):
            await _next_turn(loop, deadline_s)
        else:
            await asyncio.sleep(poll_s)


def block_until(condition, timeout_s=TIMEOUT_S, what="the condition", *, poll_s=POLL_S):
    """As `until`, on the real clock and outside a loop."""
    deadline_s = time.monotonic() + timeout_s
    while not (value := condition()):
        if time.monotonic() >= deadline_s:
            raise TimeoutError(f"{what}: not within {timeout_s:g} s")
        threading.Event().wait(poll_s)
    return value


async def until_idle(is_busy, must_stop):
    """Calls both after every turn of the loop. Returns if it must stop, or if nothing is busy and only later timers are left."""
    loop, idle_turns = asyncio.get_running_loop(), 0
    for _ in range(MAX_TURNS):
        await asyncio.sleep(0)
        idle_turns = 0 if is_busy() else idle_turns + 1
        if must_stop():
            return
        if not isinstance(loop, VirtualLoop):
            if idle_turns >= IDLE_TURNS:
                return
        elif not loop.has_ready_callbacks:
            if loop.next_timer_s() <= loop.time() + IDLE_S:
                await _next_turn(loop, math.inf)
            elif idle_turns:
                return
    raise AssertionError(f"not idle after {MAX_TURNS} turns")


async def _next_turn(loop, deadline_s):
    if loop.has_ready_callbacks:
        await asyncio.sleep(0)
        return
    due = asyncio.Event()
    timer = loop.call_at(min(loop.next_timer_s(), deadline_s), due.set)
    try:
        await due.wait()
    finally:
        timer.cancel()
