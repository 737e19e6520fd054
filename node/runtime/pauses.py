"""Measures for how long the event loop stands still, and logs what held it."""

import asyncio
import gc
import math
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from itertools import takewhile
from pathlib import Path
from traceback import walk_stack

from node.runtime import logs
from node.runtime.periodic_thread import PeriodicThread

BEAT_S = 0.05  # a pause is measured up to this much too short
LONG_PAUSE_S = 0.5
WINDOW_S = 60.0  # of the metric; within it, only a longer pause is logged again
MAX_FRAMES = 8
SOURCE = str(Path(__file__).parents[1])
NOT_RUNNING = "the process did not run: the host is overloaded, swaps, or was suspended"

log = logs.get("process")


class PauseMonitor:
    """The loop notes each beat. When one is late, a thread reads the loop's stack."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._thread_id = threading.get_ident()
        self._beat_s, self._cpu_s = math.inf, 0.0
        self._pauses: deque[tuple[float, float]] = deque()  # end and length, each longer than all later ones
        self._collection_began_s = self._collected_s = 0.0
        self.place = ""  # where the loop is held

    @property
    def longest_s(self) -> float:
        """Within the last WINDOW_S."""
        return self._pauses[0][1] if self._pauses else 0.0

    def begin(self) -> None:
        """Call it once the process is ready: loading holds the loop, and keeps nobody waiting."""
        self._beat_s, self._cpu_s, self.place = self._clock(), time.thread_time(), ""

    async def run(self) -> None:
        self._thread_id = threading.get_ident()
        thread = PeriodicThread("pauses", self._look)
        gc.callbacks.append(self._on_collection)
        try:
            while True:
                await asyncio.sleep(BEAT_S)
                self.beat()
        finally:
            self._beat_s = math.inf
            gc.callbacks.remove(self._on_collection)
            thread.stop(0)

    def beat(self) -> None:
        if self._beat_s == math.inf:
            return
        now_s, cpu_s, pauses = self._clock(), time.thread_time(), self._pauses
        pause_s, self._beat_s = max(0.0, now_s - self._beat_s - BEAT_S), now_s
        while pauses and pauses[0][0] < now_s - WINDOW_S:
            pauses.popleft()
        if pause_s > max(LONG_PAUSE_S, self.longest_s):
            used_s = cpu_s - self._cpu_s
            log.warning(
                "long_pause",
                pause_s=round(pause_s, 2),
                cpu_s=round(used_s, 2),
                cause=self._cause(pause_s, used_s),
            )
        while pauses and pauses[-1][1] <= pause_s:
            pauses.pop()
        pauses.append((now_s, pause_s))
        self._cpu_s, self._collected_s, self.place = cpu_s, 0.0, ""

    def _cause(self, pause_s: float, cpu_s: float) -> str:
        if self._collected_s > pause_s / 2:
            return "garbage collection"
        return self.place or (NOT_RUNNING if cpu_s < pause_s / 2 else "a call into a library")

    def _look(self) -> float:
        """Only names are taken from the stack: its variables may be secrets."""
        if not self.place and self._clock() - self._beat_s > LONG_PAUSE_S / 2:
            top = sys._current_frames().get(self._thread_id)  # noqa: SLF001 - the documented way
            codes = [frame.f_code for frame, _ in walk_stack(top)] if top else []
            of_callback = takewhile(lambda code: code.co_qualname != "Runner.run", codes)
            names = [code.co_qualname for code in of_callback if code.co_filename.startswith(SOURCE)]
            self.place = " > ".join(reversed(names[:MAX_FRAMES]))
        return LONG_PAUSE_S / 2

    def _on_collection(self, phase: str, _: object) -> None:
        if phase == "start":
            self._collection_began_s = self._clock()
        else:
            self._collected_s += self._clock() - self._collection_began_s
