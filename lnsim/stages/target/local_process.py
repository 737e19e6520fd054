"""The process of a running node that happens to be on this machine, for its CPU and memory."""

import re
from collections.abc import Mapping
from contextlib import suppress

import psutil

from lnsim.process.process import ResourceUsage
from lnsim.scenario.model import NodeSpec

LOCAL_PORT = re.compile(r"(?:https?://)?(?:localhost|127\.[0-9.]+|\[::1\]):([0-9]+)/?")
# The process names of each implementation. Any other listener forwards the port, as Docker and SSH do.
PROGRAMS = {"lnd": "lnd|litd", "cln": "lightningd|cln-.*", "eclair": "java", "lnsim": "lnnode|[Pp]ython.*"}
GONE = (psutil.NoSuchProcess, psutil.AccessDenied)


class LocalProcess:
    """Implements `lnsim.peers.gauges.MeasuredProcess`, children included."""

    def __init__(self, process: psutil.Process) -> None:
        self._process = process
        self._usage = ResourceUsage()

    @staticmethod
    def of(nodes: Mapping[str, NodeSpec]) -> "dict[str, LocalProcess]":
        """The processes by node name, of the nodes whose API is served by a local process that we can inspect."""
        found = {}
        for name, spec in nodes.items():
            port = LOCAL_PORT.fullmatch(spec.address)
            if port or spec.address.startswith("unix:"):
                place = int(port[1]) if port else spec.address.removeprefix("unix:")
                if process := _listening(PROGRAMS[spec.implementation], place):
                    found[name] = LocalProcess(process)
        return found

    @property
    def pid(self) -> int | None:
        return self._process.pid if self._process.is_running() else None

    def usage(self) -> ResourceUsage:
        """As of the last `measure`."""
        return self._usage

    def measure(self) -> None:
        cpu_s, rss, family = 0.0, 0, []
        with suppress(*GONE):
            family = [self._process, *self._process.children(recursive=True)]
        for each in family:
            with suppress(*GONE):
                times = each.cpu_times()
                cpu_s += times.user + times.system + times.children_user + times.children_system
                rss += each.memory_info().rss
        self._usage = ResourceUsage(cpu_s=cpu_s, rss_mb=rss / 1e6)


def _listening(programs: str, place: int | str) -> psutil.Process | None:
    for process in psutil.process_iter():
        with suppress(*GONE):
            if re.fullmatch(programs, process.name()) and _listens(process, place):
                return process.parent() if process.name().startswith("cln-") else process  # a plugin's daemon
    return None


def _listens(process: psutil.Process, place: int | str) -> bool:
    if isinstance(place, str):
        return any(str(each.laddr) == place for each in process.net_connections("unix"))
    listening = (each for each in process.net_connections("tcp") if each.status == psutil.CONN_LISTEN)
    return any(each.laddr and each.laddr.port == place for each in listening)
