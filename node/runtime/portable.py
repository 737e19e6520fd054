"""The system calls that differ between Linux and macOS, each with its fallback."""

import contextlib
import ctypes
import errno
import fcntl
import functools
import os
import shutil
import signal
import socket
import struct
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

CREDENTIALS = struct.Struct("3i")  # pid, uid, gid: unix(7), SO_PEERCRED
LOCKS = Path("/proc/locks")
PR_SET_PDEATHSIG = 1  # <linux/prctl.h>
# In the background: while the child lives, kill it once the parent is gone.
WATCHDOG = '(while kill -0 "$2"; do kill -0 "$1" || { kill -9 "$2"; exit; }; sleep 1; done) &'
# No signal comes if the parent ended before the signal was set.
EXEC_UNLESS_ORPHANED = '[ "$PPID" = "$1" ] && shift && exec "$@"'


def sync(handle: int) -> None:
    """Fsync. On macOS that alone leaves the data in the drive's cache."""
    if (full := getattr(fcntl, "F_FULLFSYNC", None)) is not None:
        with contextlib.suppress(OSError):  # some file systems lack it
            fcntl.fcntl(handle, full)
            return
    os.fsync(handle)


def sync_data(handle: int) -> None:
    """fdatasync, as SQLite calls it where there is one."""
    getattr(os, "fdatasync", sync)(handle)


def peer_pid(connection: socket.socket) -> int:
    """The process at the other end of a Unix socket; 0 where the kernel does not say."""
    if (option := getattr(socket, "SO_PEERCRED", None)) is None:
        return 0
    pid: int = CREDENTIALS.unpack(connection.getsockopt(socket.SOL_SOCKET, option, CREDENTIALS.size))[0]
    return pid


def open_pidfd(pid: int) -> int | None:
    """A handle that becomes readable when the process ends; None if it is gone, or the kernel has no such handles."""
    try:
        return os.pidfd_open(pid)
    except (AttributeError, OSError):
        return None


def lock_holder(path: Path) -> int:
    """The process that has locked the file; 0 where the kernel does not say.

    It does not open the file: in the process that holds the lock, closing it again would release the lock.
    """
    try:
        inode = str(path.stat().st_ino)
        lines = [line.split() for line in LOCKS.read_text().splitlines()]
    except OSError:
        return 0
    pids = [line[4] for line in lines if len(line) > 5 and line[5].rpartition(":")[2] == inode]
    return int(pids[0]) if pids and pids[0].isdigit() else 0


def _has_prctl() -> bool:
    return sys.platform == "linux" and hasattr(ctypes.CDLL(None), "prctl")


@functools.cache
def _setpriv() -> tuple[str, ...]:
    """The command that sets a parent-death signal; empty if there is none. BusyBox's lacks the option."""
    if not _has_prctl() or (program := shutil.which("setpriv")) is None:
        return ()
    prefix = (program, "--pdeathsig", "KILL")
    trial = subprocess.run([*prefix, "/bin/sh", "-c", ":"], capture_output=True, check=False)  # noqa: S603 - constants
    return () if trial.returncode else prefix


def with_parent_death_signal(argv: Sequence[str], search_path: str | None) -> list[str]:
    """The command, wrapped so that the kernel kills it when we end. Also call `watch_child`.

    A `preexec_fn` would run the fork handlers of all loaded libraries, and gRPC's can abort the child.
    """
    if shutil.which(argv[0], path=search_path) is None:
        raise FileNotFoundError(errno.ENOENT, "No such executable", argv[0])
    if not (prefix := _setpriv()):
        return list(argv)
    return [*prefix, "/bin/sh", "-c", EXEC_UNLESS_ORPHANED, "sh", str(os.getpid()), *argv]


def die_with(parent: int) -> None:
    """In a new child: the kernel kills it when its parent ends. The parent also calls `watch_child`."""
    if _has_prctl():
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent:  # it ended in between
        os._exit(1)


def watch_child(pid: int) -> None:
    """In the parent: without `setpriv`, a shell kills the child within a second of our end, however we end."""
    if not _setpriv():
        subprocess.run(  # noqa: S603 - a constant script and two numbers
            ["/bin/sh", "-c", WATCHDOG, "sh", str(os.getpid()), str(pid)],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
            check=True,
        )


def can_reserve_ports() -> bool:
    """Whether a bound socket that does not listen never takes connections from listeners that share its port."""
    return sys.platform == "linux"
