"""Starts, measures, kills and restarts child processes, and leaves none behind."""

import asyncio
import contextlib
import os
import signal
import sys
import sysconfig
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from types import MappingProxyType
from typing import Any

import msgspec
import psutil
from msgspec import Struct

from lnsim import imports
from node.runtime.portable import watch_child, with_parent_death_signal

READY_TIMEOUT_S = 60.0  # a cold start of everything on a loaded machine
STOP_GRACE_S = 5.0  # from SIGTERM to SIGKILL
POLL_S = 0.05
ASK_EVERY_S = 0.1  # whether a program is ready
RESTART_PAUSE_S = 1.5  # what a service manager waits, long enough to see the gap
MAX_QUICK_EXITS = 5  # a process that ends this often without getting ready is given up
MAX_LINE_BYTES = 64 << 20  # the whole graph of a node travels as one line
LOG_TAIL_CHARACTERS = 2_000
MODULES = {"lnsim": "lnsim.commands.cli", "lnnode": "node.cli", "lntor": "tor.cli", "lnd-api": "lndapi.cli"}

Ready = dict[str, Any]


class ProcessFailed(Exception):  # noqa: N818 - a fact about another process
    """A process did not start."""


class ResourceUsage(Struct, frozen=True):
    """A process's usage, summed over its restarts. Memory is that of the current instance."""

    cpu_s: float = 0.0
    rss_mb: float = 0.0
    log_kb: float = 0.0


def command(name: str) -> list[str]:
    """How to run a command of this distribution with this interpreter."""
    script = Path(sysconfig.get_path("scripts")) / name
    if script.exists():
        return [sys.executable, str(script)]
    return [sys.executable, "-c", f"from {MODULES[name]} import main; main()"]


def child_environment() -> dict[str, str]:
    """The environment variables that our child processes inherit."""
    # These are for the user's own node, and would override the files that we write.
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("LNNODE_")}
    if imports.renamed() and "PYTHONPATH" in inherited:  # it may be how the application finds its `node`
        inherited["PYTHONPATH"] = f"{imports.ROOT}{os.pathsep}{inherited['PYTHONPATH']}"
    return inherited


class ChildProcess:
    """One process that we started. Its first line on stdout says that it is ready."""

    ready_timeout_s = READY_TIMEOUT_S
    stop_signal = signal.SIGTERM
    user: int | None = None  # whose it is, where not ours
    environment: Mapping[str, str] = MappingProxyType({})  # beside ours
    speaks = True  # on stdin and stdout; else its stdout goes to its log

    def __init__(self, name: str, argv: Sequence[str], directory: Path) -> None:
        self.name = name
        self.on_line: Callable[[bytes], None] | None = None
        self.on_spawn: Callable[[int], None] | None = None  # with its pid, before it is ready
        self.on_exit: list[
            Callable[[ChildProcess, int], None]
        ] = []  # with its status; `stopping`: it was asked to
        self.ready: Ready = {}
        self.stopping = False
        self.restarts = 0
        self.may_fail_until_s = 0.0  # while an injected fault ends it, and keeps it from starting
        self.is_up = False  # ready, and not exited since
        self._argv = list(argv)
        self._log = directory / f"{name}.log"
        self._process: asyncio.subprocess.Process | None = None
        self._measured: psutil.Process | None = None
        self._watch: asyncio.Task[None] | None = None
        self._usage = ResourceUsage()
        self._past_cpu_s = 0.0

    @property
    def pid(self) -> int | None:
        return self._process.pid if self._process and self._process.returncode is None else None

    async def start(self) -> Ready:
        """Start it and wait for its ready line. Raises ProcessFailed with the tail of its log."""
        spawning = asyncio.ensure_future(self._spawn())
        try:
            self._process = await asyncio.shield(spawning)
        except asyncio.CancelledError:
            self._process = await spawning  # it is there all the same, and `stop` has to know it
            raise
        if self.on_spawn is not None:
            self.on_spawn(self._process.pid)
        with contextlib.suppress(psutil.NoSuchProcess):
            self._measured = psutil.Process(self._process.pid)
        came_up: asyncio.Future[Ready] = asyncio.get_running_loop().create_future()
        self._watch = asyncio.create_task(self._follow(self._process, came_up), name=f"watch {self.name}")
        try:
            async with asyncio.timeout(self.ready_timeout_s):
                self.ready = await came_up
                self.is_up = self.pid is not None
        except TimeoutError as error:
            raise ProcessFailed(f"{self.name} is not ready after {self.ready_timeout_s:g} s") from error
        return self.ready

    async def _spawn(self) -> asyncio.subprocess.Process:
        environment = {**child_environment(), **self.environment}
        user: dict[str, Any] = {} if self.user is None else {"user": self.user}  # uvloop has no such option
        with self._log.open("ab") as log:
            process = await asyncio.create_subprocess_exec(
                *with_parent_death_signal(self._argv, environment.get("PATH")),
                stdin=asyncio.subprocess.PIPE if self.speaks else asyncio.subprocess.DEVNULL,
                stdout=asyncio.subprocess.PIPE if self.speaks else log,
                stderr=log,
                limit=MAX_LINE_BYTES,
                env=environment,
                start_new_session=True,  # Ctrl-C is for us: we stop them in order
                **user,
            )
        watch_child(process.pid)
        return process

    def write(self, line: bytes) -> None:
        """Send a line to its stdin; a process that is gone reads nothing."""
        if self._process and self._process.stdin and not self._process.stdin.is_closing():
            self._process.stdin.write(line + b"\n")

    def usage(self) -> ResourceUsage:
        """CPU time and memory, up to now or to its end."""
        if self._measured is not None:
            with contextlib.suppress(psutil.Error, FileNotFoundError):  # a worker makes its log itself
                with self._measured.oneshot():
                    times = self._measured.cpu_times()
                    rss_mb = self._measured.memory_info().rss / 1e6
                if rss_mb:  # zero once it is a zombie
                    log_kb = self._log.stat().st_size / 1e3
                    self._usage = ResourceUsage(self._past_cpu_s + times.user + times.system, rss_mb, log_kb)
        return self._usage

    def kill(self) -> None:
        """End it at once, as a crash would."""
        self.usage()
        self.is_up = False
        self._signal(signal.SIGKILL)

    async def pause(self, for_s: float) -> None:
        """Suspend it for this long."""
        process = self._process
        self._signal(signal.SIGSTOP)
        try:
            await asyncio.sleep(for_s)
        finally:
            if self._process is process:
                self._signal(signal.SIGCONT)

    async def stop(self, grace_s: float = STOP_GRACE_S) -> None:
        """SIGTERM, then SIGKILL after the grace; returns when it is gone."""
        self.stopping = True
        self.is_up = False
        if self._process is None:
            return
        self.usage()
        self._signal(self.stop_signal)
        try:
            async with asyncio.timeout(grace_s):
                await self._process.wait()
        except TimeoutError:
            self._signal(signal.SIGKILL)
            await self._process.wait()
        if self._watch is not None:
            await self._watch

    @property
    def may_fail(self) -> bool:
        return time.monotonic() < self.may_fail_until_s

    def exit_was_expected(self, status: int) -> bool:
        """Whether this exit is not the process's own fault."""
        return status == -signal.SIGKILL or self.may_fail

    def log_tail(self) -> str:
        with contextlib.suppress(OSError):
            return self._log.read_text(errors="replace")[-LOG_TAIL_CHARACTERS:]
        return ""

    def _signal(self, number: signal.Signals) -> None:
        if self._process is not None and self._process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                self._process.send_signal(number)

    async def _follow(self, process: asyncio.subprocess.Process, came_up: asyncio.Future[Ready]) -> None:
        if process.stdout is not None:
            with contextlib.suppress(ConnectionError):  # it ended with lines of ours unread
                async for line in process.stdout:
                    if line.endswith(b"\n"):  # else it was killed amid this one
                        self._heard(line, came_up)
        status = await process.wait()
        self.is_up = False
        self._past_cpu_s = self._usage.cpu_s
        if not came_up.done():
            came_up.set_exception(
                ProcessFailed(
                    f"{self.name} ended with status {status} before it was ready\n{self.log_tail()}"
                )
            )
        else:
            for told in self.on_exit:
                told(self, status)

    def _heard(self, line: bytes, came_up: asyncio.Future[Ready]) -> None:
        if not came_up.done():
            with contextlib.suppress(msgspec.DecodeError):
                came_up.set_result(msgspec.json.decode(line, type=Ready))
        elif self.on_line is not None:
            self.on_line(line)


class ExternalProgram(ChildProcess):
    """A program without a ready line, whose readiness is polled. Its own children end with it."""

    speaks = False

    def __init__(
        self,
        name: str,
        argv: Sequence[str],
        directory: Path,
        is_ready: Callable[[], Awaitable[bool]],
        within_s: float = READY_TIMEOUT_S,
    ) -> None:
        super().__init__(name, argv, directory)
        self.ready_timeout_s = within_s
        self._is_ready = is_ready

    async def stop(self, grace_s: float = STOP_GRACE_S) -> None:
        below: list[psutil.Process] = []
        with contextlib.suppress(psutil.Error):
            below = [] if self._measured is None else self._measured.children(recursive=True)
        await super().stop(grace_s)
        for process in below:
            with contextlib.suppress(psutil.Error):
                process.kill()

    async def _follow(self, process: asyncio.subprocess.Process, came_up: asyncio.Future[Ready]) -> None:
        asking = asyncio.create_task(self._ask(came_up), name=f"ask {self.name}")
        try:
            await super()._follow(process, came_up)
        finally:
            asking.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await asking

    async def _ask(self, came_up: asyncio.Future[Ready]) -> None:
        while not came_up.done():  # `start` cancels it when the time is up
            if await self._is_ready() and not came_up.done():
                came_up.set_result({})
            await asyncio.sleep(ASK_EVERY_S)

    def _heard(self, line: bytes, came_up: asyncio.Future[Ready]) -> None:
        if self.on_line is not None:
            self.on_line(line)


class Supervisor:
    """Keeps processes running: restarts those that should be up, and ends all of them at the end."""

    def __init__(self, directory: Path, report: Callable[[str, str], None]) -> None:
        self.children: dict[str, ChildProcess] = {}
        self.given_up: list[str] = []
        self.directory = directory
        self._report = report  # (kind, text): what a person should see
        self.spared: list[psutil.Process] = []  # not ours, nor is what they start
        self._restarts: set[asyncio.Task[None]] = set()
        self._every_pid: list[psutil.Process] = []
        self._others = set(psutil.Process().children(recursive=True))  # there before us: not ours to end

    async def start(self, name: str, argv: Sequence[str], *, restart: bool = False) -> ChildProcess:
        child = ChildProcess(name, argv, self.directory)
        await self.supervise(child, restart=restart)
        return child

    async def supervise(self, child: ChildProcess, *, restart: bool = False) -> None:
        """Start it, watch or restart it from now on, and stop it at the end."""
        self.children[child.name] = child
        child.on_exit.append(self._restart if restart else self._lost)
        await child.start()
        self._remember(child)

    async def restart(self, name: str) -> None:
        """Stop a process gracefully, start it again, and wait until it is ready. Raises ProcessFailed."""
        child = self.children[name]
        if child.is_up:  # else it was killed, and somebody is starting it already
            await child.stop()
            await self.start_again(name)
        await self._until_up(name)

    async def start_again(self, name: str) -> None:
        """Start one that was stopped; returns when it is ready. Raises ProcessFailed if it does not come up."""
        child = self.children[name]
        child.stopping = False
        await self._bring_up(child, pause_s=0.0)
        await self._until_up(name)

    async def _until_up(self, name: str) -> None:
        while not self.children[name].is_up:
            if name in self.given_up:
                raise ProcessFailed(f"{name} did not come up again")
            await asyncio.sleep(POLL_S)

    async def stop(self, names: Sequence[str] | None = None) -> None:
        """Stop these processes, or all, concurrently.

        For an ordered shutdown, call it once for each group.
        """
        chosen = [self.children[name] for name in (names if names is not None else list(self.children))]
        for child in chosen:
            child.stopping = True
        if names is None:
            for task in self._restarts:
                task.cancel()
            await asyncio.gather(*self._restarts, return_exceptions=True)
        await asyncio.gather(*(child.stop() for child in chosen))

    def left_over(self) -> int:
        """How many processes of ours, or children of theirs, are still there."""
        own = [p for p in self._every_pid if p.is_running() and p.status() != psutil.STATUS_ZOMBIE]
        below = set(psutil.Process().children(recursive=True)) - self._others
        for process in self.spared:
            with contextlib.suppress(psutil.NoSuchProcess):
                below -= {process, *process.children(recursive=True)}
        return len({p.pid for p in (*own, *below)})

    def _remember(self, child: ChildProcess) -> None:
        if child.pid is not None:
            with contextlib.suppress(psutil.NoSuchProcess):
                self._every_pid.append(psutil.Process(child.pid))

    def _lost(self, child: ChildProcess, status: int) -> None:
        if child.stopping:
            return
        self.given_up.append(child.name)
        self._report("bad", f"{child.name} ended with status {status}")

    def _restart(self, child: ChildProcess, status: int) -> None:
        if child.stopping:
            return
        if not child.exit_was_expected(status):
            self._report("bad", f"{child.name} ended with status {status}")
        task = asyncio.create_task(self._bring_up(child, RESTART_PAUSE_S), name=f"restart {child.name}")
        self._restarts.add(task)
        task.add_done_callback(self._restarts.discard)

    async def _bring_up(self, child: ChildProcess, pause_s: float) -> None:
        failures = 0
        while failures < MAX_QUICK_EXITS:
            await asyncio.sleep(pause_s)
            if child.stopping or await self._comes_back(child):
                return
            failures += not child.may_fail
            pause_s = RESTART_PAUSE_S
        self.given_up.append(child.name)
        self._report("bad", f"{child.name} is given up after {MAX_QUICK_EXITS} starts")

    async def _comes_back(self, child: ChildProcess) -> bool:
        child.restarts += 1
        try:
            await child.start()
        except ProcessFailed as failure:
            if not (child.stopping or child.may_fail):  # or the run has ended meanwhile
                self._report("bad", str(failure).splitlines()[0])
            return False
        self._remember(child)
        self._report("good", f"{child.name} up again, pid {child.pid}")
        return True
