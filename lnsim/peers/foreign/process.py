"""A program that is not ours as a process of a run: it does not say when it is ready, so it is asked."""

import asyncio
import contextlib
import os
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path

import psutil

from lnsim.peers.foreign.driver import Driver, Speaking
from lnsim.process.process import MAX_LINE_BYTES, STOP_GRACE_S, Child, Ready, die_with
from lnsim.process.waiting import wait_until

ASK_EVERY_S = 0.1


class Program(Child):
    """Its output is in a log in `directory`."""

    user: int | None = None  # whose it is, where not ours

    def __init__(
        self,
        name: str,
        argv: Sequence[str],
        directory: Path,
        is_ready: Callable[[], Awaitable[bool]],
        within_s: float,
    ) -> None:
        super().__init__(name, argv, directory)
        self.ready_timeout_s = within_s
        self._is_ready = is_ready
        self._environment: Mapping[str, str] = {}
        self._speaking: Speaking | None = None

    @staticmethod
    async def of(driver: Driver, directory: Path) -> "Program":
        """That which this one drives, not started yet."""
        program = Program(driver.name, await driver.command(), directory, driver.is_ready, driver.start_s)
        program._environment = driver.environment
        if isinstance(driver, Speaking):
            program._speaking = driver
            driver.say = program.write
        return program

    async def stop(self, grace_s: float = STOP_GRACE_S) -> None:
        """What it started itself ends with it."""
        below = self._below()
        await super().stop(grace_s)
        for process in below:
            with contextlib.suppress(psutil.Error):
                process.kill()

    def _below(self) -> list[psutil.Process]:
        try:
            return [] if self._measured is None else self._measured.children(recursive=True)
        except psutil.Error:
            return []

    async def _spawn(self) -> asyncio.subprocess.Process:
        parent = os.getpid()
        with self._log.open("ab") as log:
            return await asyncio.create_subprocess_exec(
                *self._argv,
                stdin=asyncio.subprocess.PIPE if self._speaking else asyncio.subprocess.DEVNULL,
                stdout=asyncio.subprocess.PIPE if self._speaking else log,
                stderr=log,
                limit=MAX_LINE_BYTES,
                user=self.user,
                start_new_session=True,
                preexec_fn=lambda: die_with(parent),
                env={**os.environ, **self._environment},
            )

    async def _follow(self, process: asyncio.subprocess.Process, came_up: asyncio.Future[Ready]) -> None:
        asking = asyncio.create_task(self._ask(came_up), name=f"ask {self.name}")
        try:
            if self._speaking is not None and process.stdout is not None:
                async for line in process.stdout:
                    self._speaking.heard(line)
                self._speaking.ended()
            status = await process.wait()
        finally:
            asking.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await asking
        self._ended(status, came_up)

    async def _ask(self, came_up: asyncio.Future[Ready]) -> None:
        await wait_until(self._is_ready, self.ready_timeout_s, f"{self.name} is ready", ASK_EVERY_S)
        if not came_up.done():
            came_up.set_result({})
