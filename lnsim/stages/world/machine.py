"""The disk, the clock and the database server that a simulated cluster's processes share, with their faults."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager

from node.errors import FatalError
from node.runtime.diagnosis.disk import DiskSpace

DISK_BYTES = 100 * 10**9


class DiskError(FatalError):
    """A write to a full or read-only disk, after which a real backend exits too."""


class WorldMachine:
    """Mutable. Each fault lasts as long as its block, and faults may overlap."""

    def __init__(self) -> None:
        self.is_watched = False  # its processes check their disk and clock: only where those have faults
        self.clock_error_s = 0.0
        self.thawed = asyncio.Event()
        self.thawed.set()
        self.has_database = True  # on the backend's own disk
        self.hung_disks: list[str] = []  # by backend
        self._freezes = 0
        self._disk_faults: list[str] = []

    @property
    def disks(self) -> list[DiskSpace]:
        free_bytes = 0 if "full" in self._disk_faults else DISK_BYTES // 2
        return [DiskSpace("data_dir", free_bytes, DISK_BYTES, is_read_only="read_only" in self._disk_faults)]

    async def read_disks(self) -> list[DiskSpace]:
        return self.disks

    def check_disk(self) -> None:
        """Before a write. Raises DiskError."""
        if self._disk_faults:
            raise DiskError(f"the disk is {self._disk_faults[0]}")

    @contextmanager
    def disk_fault(self, how: str) -> Iterator[None]:
        self._disk_faults.append(how)
        try:
            yield
        finally:
            self._disk_faults.remove(how)

    @contextmanager
    def disk_hung(self, backend: str) -> Iterator[None]:
        self.hung_disks.append(backend)
        try:
            yield
        finally:
            self.hung_disks.remove(backend)

    @contextmanager
    def clock_wrong(self, by_s: float) -> Iterator[None]:
        self.clock_error_s += by_s
        try:
            yield
        finally:
            self.clock_error_s -= by_s

    @contextmanager
    def frozen(self) -> Iterator[None]:
        self._freezes += 1
        self.thawed.clear()
        try:
            yield
        finally:
            self._freezes -= 1
            if not self._freezes:
                self.thawed.set()
