"""Freezes a network's processes for a snapshot, and ends those that a killed run has left."""

import os
import time
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

from lnsim.devnet.directory import MARKER, Running
from node.errors import Refused

TIMEOUT_S = 20.0
POLL_S = 0.01
AT_REST = (psutil.STATUS_STOPPED, psutil.STATUS_ZOMBIE)


def members(sessions: Collection[int], directory: Path) -> list[psutil.Process]:
    """The processes of these sessions. A session's number may have been reused, so the environment must agree."""
    processes = []
    for pid in psutil.pids():
        with suppress(OSError, psutil.Error):
            if os.getsid(pid) in sessions and (process := psutil.Process(pid)).environ().get(MARKER) == str(
                directory
            ):
                processes.append(process)
    return processes


def memory_mb(running: Running, directory: Path) -> int:
    """Of all its processes. On Linux that is their PSS, which counts a shared page once; elsewhere their private pages."""
    total_bytes = 0
    for pid in (running.pid, *(process.pid for process in members(running.sessions, directory))):
        with suppress(psutil.Error):
            memory = psutil.Process(pid).memory_full_info()
            total_bytes += getattr(memory, "pss", memory.uss)
    return round(total_bytes / 1e6)


def kill_sessions(sessions: Collection[int], directory: Path) -> int:
    """Returns once they are gone, with their number. Raises Refused."""
    processes = members(sessions, directory)
    for process in processes:
        with suppress(psutil.Error):
            process.kill()
    _wait_for(processes, (psutil.STATUS_ZOMBIE,))
    return len(processes)


@contextmanager
def frozen(sessions: Collection[int], directory: Path) -> Iterator[None]:
    """Meanwhile, the files are as a crash of all processes at one instant would leave them. Raises Refused."""
    stopped: list[psutil.Process] = []
    try:
        # again, for what was forked meanwhile
        while running := [process for process in members(sessions, directory) if not _is(process, AT_REST)]:
            stopped += running
            for process in running:
                with suppress(psutil.Error):
                    process.suspend()
            _wait_for(running, AT_REST)
        yield
    finally:
        for process in stopped:
            with suppress(psutil.Error):
                process.resume()


def _is(process: psutil.Process, statuses: Collection[str]) -> bool:
    """Also true once it is gone."""
    try:
        status = process.status()
        # On Linux the first thread is a zombie while the others still hold the ports.
        return status in statuses and (status != psutil.STATUS_ZOMBIE or process.num_threads() <= 1)
    except psutil.NoSuchProcess:
        return True


def _wait_for(processes: Collection[psutil.Process], statuses: Collection[str]) -> None:
    deadline_s = time.monotonic() + TIMEOUT_S
    for process in processes:
        while not _is(process, statuses):
            if time.monotonic() > deadline_s:
                raise Refused(f"process {process.pid} does not react to a signal; end it, and try again")
            time.sleep(POLL_S)
