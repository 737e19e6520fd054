"""A bound on what a world may cost the real machine: code that never lets go can't be stopped by the world's own time."""

import contextlib
import math
import signal
import threading
from collections.abc import Iterator
from types import FrameType

from lnsim.stages.world.loop import VirtualLoop
from lnsim.stages.world.waiting import stack, told

LOOK_S = 30.0  # of the processor's time, in which some time of the world has to pass; a large graph takes ten to load


@contextlib.contextmanager
def patience(loop: VirtualLoop, most_s: float = math.inf) -> Iterator[None]:
    """`most_s` of the processor's time for all of it: another's load on the machine doesn't count.

    Whatever runs is interrupted, again and again, until the loop ends with Stuck. In the main thread only, which is where
    worlds live.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    step_s = min(LOOK_S, most_s)
    spent_s, seen_s = 0.0, -1.0

    def look(_signal: int, frame: FrameType | None) -> None:
        nonlocal spent_s, seen_s
        spent_s += step_s
        before_s, seen_s = seen_s, loop.time()
        if spent_s >= most_s or before_s == seen_s:
            raise loop.give_up(f"not over after {spent_s:.0f} s of computing, now in {told(stack(frame))}")

    before = signal.signal(signal.SIGVTALRM, look)
    signal.setitimer(signal.ITIMER_VIRTUAL, step_s, step_s)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, before)
