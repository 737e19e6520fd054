"""What a running process knows of its host: its disks and its clock."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

from node.config.model import BackendConfig, FrontendConfig
from node.config.tower import TowerConfig
from node.runtime.diagnosis.alarm import Alarm
from node.runtime.diagnosis.clock import SteadyClock
from node.runtime.diagnosis.disk import DISK_FAULTS, DiskSpace, disk_alarms, read_disks
from node.runtime.runtime import SystemRuntime

DISK_TIMEOUT_S = 1.0  # a network file system may never answer

DiskReader = Callable[[], Awaitable[Sequence[DiskSpace]]]


def directories_of(config: BackendConfig | FrontendConfig | TowerConfig) -> list[Path]:
    """Where a process writes. A frontend that has not joined with a token writes nowhere."""
    own = [] if isinstance(config, FrontendConfig) else [config.directory]
    return [*own, config.cluster.path] if config.cluster.is_managed else own


class HostMonitor:
    """Mutable. Without arguments it watches nothing, as suits a node inside another program."""

    def __init__(self, clock: SteadyClock | None = None, read: DiskReader | None = None) -> None:
        """`clock`: the one behind the process's `Runtime.now`."""
        self.clock = clock
        self.disks: Sequence[DiskSpace] = ()
        self._read = read
        self._reading: asyncio.Future[None] | None = None

    @classmethod
    def of(cls, runtime: SystemRuntime, config: BackendConfig | FrontendConfig) -> "HostMonitor":
        read = partial(read_disks, directories_of(config))
        return cls(runtime.clock, partial(runtime.run_blocking, "disks", read))

    def poll(self) -> None:
        """Begin to read the disks again, unless that is under way."""
        if self._read is not None and (self._reading is None or self._reading.done()):
            self._reading = asyncio.ensure_future(self._keep(self._read))

    async def refresh(self) -> None:
        """Read the disks now. If that hangs, the last figures stay."""
        self.poll()
        if self._reading is not None:
            await asyncio.wait((self._reading,), timeout=DISK_TIMEOUT_S)

    async def _keep(self, read: DiskReader) -> None:
        self.disks = await read()

    @property
    def disk_fault(self) -> str:
        """Why nothing can be written; empty if it can."""
        return next((alarm.text for alarm in disk_alarms(self.disks) if isinstance(alarm, DISK_FAULTS)), "")

    @property
    def jump_s(self) -> float:
        return 0.0 if self.clock is None else self.clock.jump_s

    def witness(self, time_s: float, error_s: float) -> None:
        if self.clock is not None:
            self.clock.witness(time_s, error_s)

    def alarms(self) -> Iterator[Alarm]:
        yield from disk_alarms(self.disks)
        if self.clock is not None:
            yield from self.clock.alarms()
