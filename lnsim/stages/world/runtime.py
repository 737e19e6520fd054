"""The `Runtime` of a simulated process: virtual time, seeded randomness, in-memory sockets, slow disks."""

import asyncio
import math
import random
from collections.abc import Callable, Coroutine
from enum import Enum
from typing import Any, TypeVar

from lnsim.scenario.workloads import DATABASE
from lnsim.stages.world.loop import VirtualLoop
from lnsim.stages.world.machine import WorldMachine
from lnsim.stages.world.network import WorldListener, WorldNetwork
from lnsim.stages.world.process import WorldProcess
from lnsim.stages.world.trace import WorldTrace
from lnsim.stages.world.transport import NetworkPath
from node.runtime.diagnosis.clock import SteadyClock
from node.runtime.diagnosis.host import HostMonitor
from node.runtime.runtime import ProtocolFactory
from node.runtime.socks import SocksProxy
from node.runtime.tls.mutual import MutualTls

T = TypeVar("T")

EPOCH_S = 1_700_000_000.0  # Unix time when the world begins
DISK = "store"  # the lane in which a node commits
LANES_S = {DISK: (0.000_3, 0.006), "handshake": (0.000_3, 0.001)}  # how long work takes, least and most
DATABASE_LANES = (DISK, "lease")
FILE_LANES = ("watermark", "static backup", "settings", "backup")
DATABASE_TIMEOUT_S = 3.0  # after which the node gives up a call that gets no answer
FAULT_POLL_S = 0.25
OTHER_LANES_S = (0.000_1, 0.002)


class KillPoint(Enum):
    """The points at which a kill best exposes a missing write: something is decided, but not yet known to all."""

    BEFORE_COMMIT = 1
    AFTER_COMMIT = 2
    AMID_WRITES = 3
    AFTER_ANSWER = 4  # to a call that changed something


class WorldRuntime:
    """A `node.runtime.runtime.Runtime` for one instance of a simulated process."""

    def __init__(
        self, loop: VirtualLoop, network: WorldNetwork, trace: WorldTrace, process: WorldProcess, seed: str
    ) -> None:
        self.process = process
        self.disk_delay_s = 0.0
        self.first_clock_error_s = 0.0
        self._machine: WorldMachine | None = None
        self._clock: SteadyClock | None = None
        self._loop = loop
        self._network = network
        self._trace = trace
        own = f"{seed}/{process.name}/{process.life}"
        self.random = random.Random(f"{own}/random")
        self._keys = random.Random(f"{own}/entropy")
        self._chance = random.Random(f"{own}/lanes")
        self._free_s: dict[str, float] = {}  # when each lane has done what it was given
        self._hung: dict[str, asyncio.Lock] = {}  # keeps the order of a lane that has hung
        self._fate: KillPoint | None = None
        self._fate_after = 0  # kill points to skip first

    def run_on(self, machine: WorldMachine) -> HostMonitor | None:
        """From now on this process has the machine's faults. Returns what watches them, if anything does."""
        self._machine, self.first_clock_error_s = machine, machine.clock_error_s
        if not machine.is_watched:
            return None
        self._clock = SteadyClock(lambda: EPOCH_S + self.monotonic() + machine.clock_error_s, self.monotonic)
        return HostMonitor(self._clock, machine.read_disks)

    def now(self) -> float:
        return EPOCH_S + self.monotonic() if self._clock is None else self._clock.now()

    def monotonic(self) -> float:
        return self._loop.time() + self._loop.skipped_s

    def entropy(self, size: int) -> bytes:
        return self._keys.randbytes(size)

    def spawn(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        return self.process.background(work, name)

    async def run_blocking(self, lane: str, work: Callable[[], T]) -> T:
        """The work runs at one moment and returns at a later one, so a kill can fall between the two."""
        if lane in DATABASE_LANES and self._machine is not None:
            await self._machine.thawed.wait()
        if self._hangs(lane) or lane in self._hung:
            await self._hang(lane)
        least_s, most_s = LANES_S.get(lane, OTHER_LANES_S)
        took_s = self._chance.uniform(least_s, most_s) + (self.disk_delay_s if lane == DISK else 0.0)
        begin_s = max(self._loop.time(), self._free_s.get(lane, 0.0))
        end_s = self._free_s[lane] = begin_s + took_s
        done: asyncio.Future[T] = self._loop.create_future()
        moment_s = begin_s + took_s * self._chance.random()
        self._loop.call_at(moment_s, self._work, lane, work, done, end_s, context=self.process.context)
        return await done

    def path_to(self, host: str) -> NetworkPath:
        return self._network.link(self.process.name, host)

    def _hangs(self, lane: str) -> bool:
        if (machine := self._machine) is None:
            return False
        if lane in DATABASE_LANES and not machine.has_database:
            return bool(self.path_to(DATABASE).dropped_to)
        return self.process.name in machine.hung_disks and lane in (*FILE_LANES, *DATABASE_LANES)

    async def _hang(self, lane: str) -> None:
        """A write to a disk waits for as long as the fault lasts, and a call to a server until its timeout."""
        assert self._machine is not None
        is_remote = lane in DATABASE_LANES and not self._machine.has_database
        async with self._hung.setdefault(lane, asyncio.Lock()):
            end_s = self._loop.time() + (DATABASE_TIMEOUT_S if is_remote else math.inf)
            while self._hangs(lane) and self._loop.time() < end_s:  # noqa: ASYNC110 - virtual time
                await asyncio.sleep(FAULT_POLL_S)

    def _work(self, lane: str, work: Callable[[], T], done: "asyncio.Future[T]", end_s: float) -> None:
        if done.cancelled():
            return
        if lane == DISK and self.is_due(KillPoint.BEFORE_COMMIT):
            self.process.kill()
            return
        try:
            if lane == "watermark" and self._machine is not None:
                self._machine.check_disk()
            result = work()
        except Exception as error:  # noqa: BLE001 - it is raised where the work was asked for
            self._loop.call_at(end_s, _fail, done, error, context=self.process.context)
            return
        if lane == DISK:
            self._trace.note(self.process.name, self.process.name, "disk")
            if self.is_due(KillPoint.AFTER_COMMIT):
                self.process.kill()
                return
        self._loop.call_at(end_s, _succeed, done, result, context=self.process.context)

    def kill_at(self, moment: "KillPoint", after: int) -> None:
        """Kill the process at this kind of kill point, after skipping this many."""
        if moment is KillPoint.AMID_WRITES:
            self.process.fuse = after
        else:
            self._fate, self._fate_after = moment, after

    def is_due(self, moment: "KillPoint") -> bool:
        """Count one kill point, and return whether it is the chosen one."""
        if self._fate is not moment:
            return False
        self._fate_after -= 1
        return self._fate_after < 0

    async def listen(
        self,
        address: str,
        factory: ProtocolFactory,
        *,
        share_port: bool = False,
        tls: MutualTls | None = None,
    ) -> WorldListener:
        assert tls is None, "nobody listens in a simulated network"
        self._still_there()
        return self._network.listen(self.process, address, factory, share_port=share_port)

    async def connect(
        self,
        address: str,
        factory: ProtocolFactory,
        *,
        tls: MutualTls | None = None,
        proxy: SocksProxy | None = None,
    ) -> asyncio.Protocol:
        assert tls is None, "nobody listens in a simulated network"
        assert proxy is None, "there is none in a simulated network"
        self._still_there()
        return await self._network.connect(self.process, address, factory)

    def _still_there(self) -> None:
        if self.process.is_over:
            raise asyncio.CancelledError


def _succeed(done: "asyncio.Future[T]", result: T) -> None:
    if not done.done():
        done.set_result(result)


def _fail(done: "asyncio.Future[Any]", error: Exception) -> None:
    if not done.done():
        done.set_exception(error)
