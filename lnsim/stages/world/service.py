"""Supervises a simulated process: starts, kills, restarts and stops it."""

import asyncio
import contextlib
import random
from collections.abc import Callable, Iterator
from contextvars import Context
from typing import Protocol

from lnsim.process.api_client import CallFailed
from lnsim.stages.world.process import WorldProcess
from lnsim.stages.world.runtime import KillPoint, WorldRuntime
from lnsim.stages.world.world import World
from node.backend.store.store import StoreUnavailable

RESTART_PAUSE_S = 1.5  # after a kill, as the supervisor of real processes waits
BOOT_S = (0.2, 0.7)  # an interpreter loading the node's code
MIN_WAIT_S = 0.001  # a timer may fire a rounding error early
START_TIMEOUT_S = 60.0
MAX_MOMENT_S = 1.0  # the longest that a kill waits for its kill point
# The most commits or writes that are skipped before a kill. One forward takes about this many, so over some
# seeds a kill falls between any two of them.
MAX_PASSED = 8
STOP_TIMEOUT_S = 10.0  # then it is killed


class WorldProgram(Protocol):
    """The code that a simulated process runs."""

    async def start(self) -> None:
        """Returns once it is ready."""
        ...

    async def stop(self) -> None: ...


class WorldService:
    """A named process, across its restarts."""

    def __init__(self, world: World, name: str, make: Callable[[WorldRuntime], WorldProgram]) -> None:
        self.name = name
        self.runtime: WorldRuntime | None = None
        self.up = asyncio.Event()
        self._world = world
        self._make = make
        self._program: WorldProgram | None = None
        # one stop per instance, however many callers ask
        self._stopping: asyncio.Task[None] | None = None
        self._wanted = False
        self._holds = 0
        self._not_before_s = 0.0
        self._chance = world.random(f"{name} lives")

    async def start(self) -> None:
        """Returns once it is ready. Raises CallFailed."""
        self._wanted = True
        self._begin()
        try:
            async with asyncio.timeout(START_TIMEOUT_S):
                await self.up.wait()
        except TimeoutError:
            raise CallFailed(f"{self.name} was not up within {START_TIMEOUT_S:g} s") from None

    async def stop(self) -> None:
        """Stop it gracefully if possible, and else kill it."""
        self._wanted = False
        if self.runtime is None:
            return
        process = self.runtime.process
        if self._program is not None:
            task = self._stopping = self._stopping or process.spawn(self._program.stop(), "stop")
            await asyncio.wait([task], timeout=STOP_TIMEOUT_S)
            if task.done() and not task.cancelled() and (error := task.exception()) is not None:
                process.failure = error
        process.kill()

    async def restart(self) -> None:
        """Returns once it is back."""
        await self.stop()
        await self.start()

    async def kill(self) -> None:
        if self.runtime is not None:
            await kill_sometime(self.runtime, self._chance)

    def keep_down(self, for_s: float) -> None:
        """Kill it at once if it runs, and do not restart it for `for_s`."""
        self._not_before_s = self._world.loop.time() + for_s
        if self.runtime is not None:
            self.runtime.process.kill()

    @contextlib.contextmanager
    def held_down(self) -> Iterator[None]:
        """Kill it at once, and start it again after the block."""
        self._holds += 1
        if self.runtime is not None:
            self.runtime.process.kill()
        try:
            yield
        finally:
            self._holds -= 1
            self._world.loop.call_soon(self._begin, context=Context())

    async def pause(self, for_s: float) -> None:
        if self.runtime is None:
            return
        process = self.runtime.process
        process.pause()
        await asyncio.sleep(for_s)
        process.go_on()

    def _begin(self) -> None:
        if not self._wanted or self._holds or self.runtime is not None:
            return
        if (wait_s := self._not_before_s - self._world.loop.time()) > 0:
            self._world.loop.call_later(max(wait_s, MIN_WAIT_S), self._begin, context=Context())
            return
        self.runtime = self._world.process(self.name, self._over)
        self.runtime.process.background(self._live(self.runtime), "main")

    async def _live(self, runtime: WorldRuntime) -> None:
        await asyncio.sleep(self._chance.uniform(*BOOT_S))
        try:
            program = self._make(runtime)
            await program.start()
        except StoreUnavailable:  # a real backend exits too, and is restarted
            runtime.process.kill()
            return
        self._program = program
        self.up.set()

    def _over(self, process: WorldProcess) -> None:
        self.runtime = self._program = self._stopping = None
        self.up.clear()
        if self._wanted:
            self._world.loop.call_later(RESTART_PAUSE_S, self._begin, context=Context())


async def kill_sometime(runtime: WorldRuntime, chance: random.Random) -> None:
    """Kill at once, or within a bounded time at a `KillPoint`."""
    moment = chance.choice((None, *KillPoint))
    if moment is not None:
        ended = asyncio.Event()
        runtime.process.detach.append(ended.set)
        runtime.kill_at(moment, 0 if moment is KillPoint.AFTER_ANSWER else chance.randrange(MAX_PASSED))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(MAX_MOMENT_S):
                await ended.wait()
    runtime.process.kill()
