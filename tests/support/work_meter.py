"""Counts the work of one backend in a simulated world, so that no test has to be timed."""

import asyncio
import dis
import gc
import sys
from collections import Counter
from pathlib import Path

import node
from lnsim.stages.world.loop import GATE
from lnsim.stages.world.runtime import DISK, WorldRuntime

SOURCE = str(Path(node.__file__).parent)
FRONTEND = (f"{SOURCE}/frontend", f"{SOURCE}/gossip/queries")  # a process of its own on a large node
JUMPS_BACK = {number for name, number in dis.opmap.items() if "JUMP_BACKWARD" in name}


class WorkMeter:
    """A step is a round of a loop or a call, and counts for the function that makes it. Work inside C is not seen."""

    def __init__(self, citizen, ignored_tasks=()) -> None:
        self._ignored_tasks, self._is_ignored = ignored_tasks, False
        self.steps = Counter()
        # the most steps of one invocation in one callback of the loop, or in one job of the thread that commits
        self.unbroken = Counter()
        self._process, self._loop = citizen.runtime.process, citizen.town.world.loop
        self._turn, self._of_frames, self._is_in_thread = 0, Counter(), False

    def __enter__(self):
        self._tracer, self._collects = sys.gettrace(), gc.isenabled()
        gc.disable()  # finalizers of other tests' garbage would count for whichever function runs
        sys.settrace(self._on_call)
        return self

    def __exit__(self, *_):
        sys.settrace(self._tracer)
        if self._collects:
            gc.enable()
        self._end_turn()

    def _end_turn(self):
        for frame, steps in self._of_frames.items():
            if frame.f_code.co_filename.startswith(FRONTEND):
                continue
            name = frame.f_code.co_qualname.partition(".<locals>")[0]
            name = name if "." in name else f"{Path(frame.f_code.co_filename).stem}.{name}"
            self.steps[name] += steps
            if not self._is_in_thread and steps > self.unbroken[name]:
                self.unbroken[name] = steps
        self._turn, self._is_in_thread = self._loop.turns, False
        self._of_frames.clear()

    def _on_call(self, frame, _event, _argument):
        if GATE.get() is not self._process:
            return None
        if self._turn != self._loop.turns:
            self._end_turn()
            task = asyncio.current_task()
            self._is_ignored = task is not None and task.get_name().endswith(self._ignored_tasks)
        if self._is_ignored:
            return None
        if frame.f_code is WorldRuntime._work.__code__:
            self._is_in_thread = frame.f_locals["lane"] != DISK
        counts, last = self._of_frames, frame.f_lasti
        if frame.f_back.f_code.co_filename.startswith(SOURCE):
            counts[frame.f_back] += 1
        if not (frame.f_code.co_filename.startswith(SOURCE) and _has_loop(frame.f_code)):
            return None

        def on_line(frame, event, _argument):
            nonlocal last
            if event == "line" and frame.f_lasti <= last:
                counts[frame] += 1
            last = frame.f_lasti
            return on_line

        return on_line


def _has_loop(code) -> bool:
    return not JUMPS_BACK.isdisjoint(code.co_code[::2])
