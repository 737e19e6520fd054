"""A world is one deterministic simulation: a virtual-time loop, a network, a trace, a seed and processes."""

import asyncio
import os
import random
import shutil
import tempfile
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any

import psutil

from lnsim.scenario.stage import MAX_VIOLATIONS
from lnsim.stages.world.database import WorldStore
from lnsim.stages.world.loop import ScheduledCallback, VirtualLoop
from lnsim.stages.world.machine import DiskError
from lnsim.stages.world.network import WorldNetwork
from lnsim.stages.world.process import WorldProcess
from lnsim.stages.world.runtime import EPOCH_S, WorldRuntime
from lnsim.stages.world.trace import WorldTrace

MEMORY = Path("/dev/shm")  # noqa: S108 - where it exists files cost no disk
PREFIX = "lnsim-world-"


class World:
    """Made on the running `VirtualLoop`; `close` when done with it."""

    def __init__(self, seed: int, trace_file: Path | None = None) -> None:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, VirtualLoop), "use lnsim.stages.world.loop.run"
        self.loop = loop
        self.seed = seed
        self.directory = _make_directory()
        self.trace = WorldTrace(loop.time, trace_file)
        self.network = WorldNetwork(loop, self.trace, str(seed))
        self.complaints: list[str] = []  # what must not happen in any run
        self.before: Callable[[], str] = str  # what had happened before a violation, in words
        self._lives: dict[str, int] = {}
        # of every process, also a dead or stopped one: the garbage collector would end them at any moment
        self._unfinished_tasks: list[Collection[asyncio.Task[Any]]] = []
        loop.set_exception_handler(self._unhandled)

    def now(self) -> float:
        """Unix time in seconds."""
        return EPOCH_S + (self.loop.time() + self.loop.skipped_s)

    @property
    def names(self) -> Collection[str]:
        """Of all processes so far."""
        return self._lives.keys()

    def random(self, name: str) -> random.Random:
        return random.Random(f"{self.seed}/{name}")

    def process(self, name: str, on_end: Callable[[WorldProcess], None] | None = None) -> WorldRuntime:
        """Create a new instance of this process. `on_end` is called when it is killed or fails."""
        life = self._lives[name] = self._lives.get(name, 0) + 1
        self.trace.note(name, name, "start")
        process = WorldProcess(self.loop, self.network, name, life, self._ended(on_end))
        self._unfinished_tasks.append(process.tasks)
        return WorldRuntime(self.loop, self.network, self.trace, process, str(self.seed))

    def reader(self) -> WorldRuntime:
        """A runtime for read-only use of node code. It is not a simulated process, and is not traced."""
        nobody = WorldProcess(self.loop, self.network, "reader", 0, lambda _: None)
        return WorldRuntime(self.loop, self.network, self.trace, nobody, str(self.seed))

    def _ended(self, on_end: Callable[[WorldProcess], None] | None) -> Callable[[WorldProcess], None]:
        def ended(process: WorldProcess) -> None:
            self.trace.note(process.name, process.name, "end")
            failure = process.failure
            if not (failure is None or isinstance(failure, DiskError) or process.may_end_with(failure)):
                self.report_violation(f"{process.name}: {failure!r}")
            if on_end is not None:
                on_end(process)

        return ended

    def store(self, process: WorldProcess, path: Path) -> WorldStore:
        """Open a database for this process instance. It is closed when the instance ends."""
        store = WorldStore(path, self.trace, process.name)
        process.detach.append(store.close)
        return store

    def report_violation(self, text: str) -> None:
        if len(self.complaints) < MAX_VIOLATIONS:
            self.complaints.append(f"{self.loop.time():.3f} s: {text}{self.before()}")

    def _unhandled(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        turn = context.get("handle")
        if isinstance(turn, ScheduledCallback) and isinstance(turn.gate, WorldProcess) and turn.gate.is_over:
            return  # it was killed amid this
        error = context.get("exception")
        self.report_violation(f"{context.get('message')}: {error!r}")

    def close(self) -> None:
        self.trace.close()
        shutil.rmtree(self.directory, ignore_errors=True)


def _make_directory() -> Path:
    """Make a directory named by our pid. First remove those of killed processes: each is about 100 MB."""
    place = MEMORY if MEMORY.is_dir() else Path(tempfile.gettempdir())
    for old in place.glob(f"{PREFIX}*"):
        pid = old.name.removeprefix(PREFIX).partition("-")[0]
        if pid.isdigit() and not psutil.pid_exists(int(pid)):
            shutil.rmtree(old, ignore_errors=True)
    return Path(tempfile.mkdtemp(prefix=f"{PREFIX}{os.getpid()}-", dir=place))
