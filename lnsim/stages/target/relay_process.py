"""The processes of a node that somebody else started: what they have used so far."""

import re
from collections.abc import Iterable
from contextlib import suppress

import psutil

from node.errors import Refused
from node.runtime.addresses import split_address

SUBDAEMON = re.compile("lightning_")  # Core Lightning's: one of them has the port, the daemon is its parent


class RelayProcess:
    """A node on this machine, its children included."""

    def __init__(self, processes: Iterable[psutil.Process]) -> None:
        self._processes = list(processes)

    @staticmethod
    def of(address: str, pids: Iterable[int] = ()) -> "RelayProcess":
        """Named by their ids, or found by the port that one of them listens at. Raises Refused."""
        try:
            processes = [psutil.Process(pid) for pid in pids]
        except psutil.NoSuchProcess as error:
            raise Refused(f"--pid {error.pid}: there is no such process on this machine") from error
        return RelayProcess(processes or [_listening(address)])

    @property
    def name(self) -> str:
        return str(self._processes[0].name())

    def cpu_s(self) -> float:
        """User and system, of children that have ended too. Raises Refused where the node has ended."""
        try:
            return sum(map(_used_s, self._processes))
        except psutil.NoSuchProcess as error:
            raise Refused(f"process {error.pid} has ended: the node is gone") from error


def _used_s(process: psutil.Process) -> float:
    """With its children: those that have ended are in its own figures."""
    used_s = _own_s(process)
    for child in process.children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            used_s += _own_s(child)
    return used_s


def _own_s(process: psutil.Process) -> float:
    times = process.cpu_times()
    return float(times.user + times.system + times.children_user + times.children_system)


def _listening(address: str) -> psutil.Process:
    _, _, port = split_address(address)
    for process in psutil.process_iter():
        try:
            found = process.net_connections(kind="tcp")
        except (psutil.AccessDenied, psutil.NoSuchProcess):
            continue
        if any(each.status == psutil.CONN_LISTEN and each.laddr.port == port for each in found):
            parent = process.parent()
            return parent if parent is not None and SUBDAEMON.match(process.name()) else process
    raise Refused(
        f"{address}: no process that we may look at listens there; name the node's processes by --pid"
    )
