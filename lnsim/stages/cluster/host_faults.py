"""The faults of the hub's host that are in force, in a file that the hub's backend reads before each commit and RPC."""

import sys
from collections.abc import Callable, Collection, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from lnsim.process.clock import SharedClock
from node.schema.status import AlarmInfo

FAULTS, CLOCK_ERROR = "faults.json", "clock_error"


class HostFaults(Struct, frozen=True):
    commit_delay_s: float = 0.0
    is_database_away: bool = False
    is_database_frozen: bool = False
    disk: str = ""  # full or read_only
    bitcoind: str = ""  # down or frozen
    rpc_error_share: float = 0.0
    rpc_error_methods: tuple[str, ...] = ()  # empty: all


def read_faults(path: Path) -> HostFaults:
    try:
        return msgspec.json.decode(path.read_bytes(), type=HostFaults)
    except FileNotFoundError:
        return HostFaults()


def write_faults(path: Path, faults: HostFaults) -> None:
    draft = path.with_suffix(".new")
    draft.write_bytes(msgspec.json.encode(faults))
    draft.replace(path)


class ProcessFaults:
    """Implements `lnsim.scenario.stage.HostFaultControl` for the processes that `command` starts."""

    has_seen_jump = True

    def __init__(self, directory: Path, backend_may_exit: Callable[[], AbstractContextManager[None]]) -> None:
        """`backend_may_exit`: a block after which the backend is started again."""
        self.command = [sys.executable, "-P", "-m", "lnsim.stages.cluster.faulty_node", str(directory)]
        self._file, self._clock_error = directory / FAULTS, SharedClock(directory / CLOCK_ERROR)
        self._backend_may_exit = backend_may_exit

    def change(self, **changes: Any) -> None:
        write_faults(self._file, replace(read_faults(self._file), **changes))

    def rpc_errors(self, share: float, methods: Collection[str]) -> AbstractContextManager[None]:
        return self._during(rpc_error_share=share, rpc_error_methods=tuple(methods))

    def bitcoind_down(self, *, freezes: bool = False) -> AbstractContextManager[None]:
        return self._during(bitcoind="frozen" if freezes else "down")

    def database_frozen(self) -> AbstractContextManager[None]:
        return self._during(is_database_frozen=True)

    @contextmanager
    def disk_fault(self, how: str) -> Iterator[None]:
        with self._backend_may_exit(), self._during(disk=how):
            yield

    @contextmanager
    def clock_wrong(self, by_s: float) -> Iterator[None]:
        self._clock_error.advance(by_s)
        try:
            yield
        finally:
            self._clock_error.advance(-by_s)

    def alarms_without_backend(self) -> list[AlarmInfo]:
        """None, since the machine's own disk and clock are sound."""
        return []

    @contextmanager
    def _during(self, **faults: Any) -> Iterator[None]:
        self.change(**faults)
        try:
            yield
        finally:
            self.change(**{name: getattr(HostFaults(), name) for name in faults})
