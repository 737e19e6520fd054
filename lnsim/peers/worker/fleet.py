"""The interfaces to a run's workers, which are local processes or run on other machines."""

from collections.abc import Mapping, Sequence
from typing import Any, Protocol

from lnsim.peers.gauges import MeasuredProcess


class WorkerHandle(Protocol):
    """A worker, or a proxy for a remote one. Raises CallFailed."""

    async def call(self, target: str, name: str, arguments: Mapping[str, Any]) -> Any: ...


class WorkerHost(Protocol):
    """Starts and stops workers."""

    is_here: bool  # this machine
    is_durable: bool  # its nodes sync their databases, and have a worker each where there is room

    async def open(self) -> int:
        """Connect to the host, and return how many workers it has room for. Raises CallFailed."""
        ...

    async def start(self, count: int) -> Sequence[WorkerHandle]:
        """Start this many workers, and wait until they are ready. Raises ProcessFailed, CallFailed."""
        ...

    def measured(self) -> Sequence[MeasuredProcess]:
        """The workers' processes, for measuring CPU and memory."""
        ...

    async def stop(self) -> None: ...
