"""A running process's memory and file descriptors, and its CPU time to the microsecond."""

import time

import psutil

from lnsim.process.api_client import CallFailed


def footprint(pid: int | None) -> dict[str, float]:
    """Memory is the resident set without mapped files, which the kernel drops as it likes. Raises CallFailed."""
    try:
        process = psutil.Process(_running(pid))
        memory = process.memory_info()
        return {"memory_mb": (memory.rss - getattr(memory, "shared", 0)) / 1e6, "fds": process.num_fds()}
    except psutil.Error as error:
        raise CallFailed(f"process {pid}: {error}") from error


def cpu_s(pid: int | None) -> float:
    """The CPU time of all its threads. Raises CallFailed."""
    try:
        if psutil.LINUX:  # /proc counts in 10 ms; this is the id of clock_getcpuclockid(3)
            return time.clock_gettime(~_running(pid) << 3 | 2)
        return sum(psutil.Process(_running(pid)).cpu_times()[:2])
    except (OSError, psutil.Error) as error:
        raise CallFailed(f"process {pid}: {error}") from error


def _running(pid: int | None) -> int:
    if pid is None:
        raise CallFailed("a process of the node is not running")
    return pid
