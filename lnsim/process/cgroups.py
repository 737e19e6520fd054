"""Limits the CPU time of processes with Linux cgroups, v1 or v2.

Each limited process gets a group directly beneath our own. In v2 these are threaded groups, because a group
that holds processes, as ours does, can hand out no other kind.
"""

import contextlib
import os
import re
from itertools import count
from pathlib import Path

import psutil
from msgspec import Struct

from node.errors import Refused

OWN_PROC = Path("/proc/self")
REMEDY = (
    "run it in a cgroup that you may write to, as in `systemd-run --user --scope -p Delegate=yes lnsim ...`, "
    "or as root outside a container"
)
_GROUP_NAME = re.compile(r"lnsim-(?P<pid>\d+)-\d+-.+")
_ESCAPE = re.compile(r"\\([0-7]{3})")  # of a space and the like in mountinfo

_numbers = count(1)


class Throttling(Struct, frozen=True):
    """How often and how long the kernel has stopped a group that had used up its quota."""

    periods: int = 0
    seconds: float = 0.0


class ParentCgroup(Struct, frozen=True):
    """The cgroup of this process, in the hierarchy that has the CPU controller."""

    path: Path
    version: int

    @staticmethod
    def find(proc: Path = OWN_PROC) -> "ParentCgroup":
        """Raises Refused."""
        try:
            lines = [line.split(":", 2) for line in (proc / "cgroup").read_text().splitlines()]
            mounts = (proc / "mountinfo").read_text().splitlines()
        except OSError:
            raise Refused("CPU limits need Linux with cgroups, and this system has none") from None
        of_v1 = [path for _, controllers, path in lines if "cpu" in controllers.split(",")]
        own = of_v1 or [path for number, _, path in lines if number == "0"]
        version = 1 if of_v1 else 2
        path = _mounted(Path(own[0]), version, mounts) if own else None
        if path is None:
            raise Refused(f"no cgroup file system with the CPU controller is mounted; {REMEDY}")
        if version == 2 and "cpu" not in _words(path / "cgroup.controllers"):
            raise Refused(f"the cgroup {path} was not given the CPU controller; {REMEDY}")
        return ParentCgroup(path, version)

    def groups(self) -> dict[Path, int]:
        """The groups of all runs, each with the pid of its run."""
        found = ((path, _GROUP_NAME.fullmatch(path.name)) for path in self.path.glob("lnsim-*"))
        return {path: int(match["pid"]) for path, match in found if match}

    def take_thread(self, thread: int) -> None:
        """Move one thread of a limited process back here. Raises OSError."""
        (self.path / ("tasks" if self.version == 1 else "cgroup.threads")).write_text(str(thread))

    def remove_abandoned(self) -> None:
        """Remove the groups of runs that were killed. The kernel refuses for a group that holds a process."""
        for path, pid in self.groups().items():
            if not psutil.pid_exists(pid):
                with contextlib.suppress(OSError):
                    path.rmdir()


class CpuCgroup:
    """A group whose processes together run for `cores * period_s` in each period."""

    def __init__(self, parent: ParentCgroup, name: str, cores: float, period_s: float) -> None:
        self.path = parent.path / f"lnsim-{os.getpid()}-{next(_numbers)}-{name}"
        self.cores = cores
        self.period_s = period_s
        self._parent = parent
        self._enabled_controller = False

    def create(self) -> None:
        """Raises Refused, and leaves nothing behind then."""
        quota_us, period_us = round(self.cores * self.period_s * 1e6), round(self.period_s * 1e6)
        try:
            self.path.mkdir()
            if self._parent.version == 1:
                (self.path / "cpu.cfs_period_us").write_text(str(period_us))
                (self.path / "cpu.cfs_quota_us").write_text(str(quota_us))
            else:
                (self.path / "cgroup.type").write_text("threaded")
                if "cpu" not in _words(self._subtree_control):
                    self._subtree_control.write_text("+cpu")
                    self._enabled_controller = True
                (self.path / "cpu.max").write_text(f"{quota_us} {period_us}")
        except OSError as error:
            self.remove()
            raise Refused(
                f"cannot limit a process to {self.cores:g} cores in {self._parent.path}: {error.strerror}; {REMEDY}"
            ) from error

    def add(self, pid: int) -> None:
        """Move a process into the group, with all its threads. Raises OSError."""
        with contextlib.suppress(ProcessLookupError):
            (self.path / "cgroup.procs").write_text(str(pid))

    def throttling(self) -> Throttling:
        stat = dict(line.split() for line in (self.path / "cpu.stat").read_text().splitlines())
        is_v1 = self._parent.version == 1
        seconds = int(stat["throttled_time"]) / 1e9 if is_v1 else int(stat["throttled_usec"]) / 1e6
        return Throttling(int(stat["nr_throttled"]), seconds)

    def remove(self) -> bool:
        """Move its processes back to our own cgroup, and remove it. False if it is still there."""
        for thread in _words(self.path / ("tasks" if self._parent.version == 1 else "cgroup.threads")):
            with contextlib.suppress(OSError):  # it has ended
                (self._parent.path / "cgroup.procs").write_text(thread)
        with contextlib.suppress(OSError):
            self.path.rmdir()
        if self._enabled_controller and not self._parent.groups():
            with contextlib.suppress(OSError):
                self._subtree_control.write_text("-cpu")
        return not self.path.exists()

    @property
    def _subtree_control(self) -> Path:
        return self._parent.path / "cgroup.subtree_control"


def run_queue_s(pid: int) -> float:
    """How long the main thread of a process has been ready to run without running. 0 once it has ended."""
    fields = _words(Path(f"/proc/{pid}/schedstat"))
    return int(fields[1]) / 1e9 if fields else 0.0


def _mounted(own: Path, version: int, mounts: list[str]) -> Path | None:
    """Where a cgroup is in the file system. A container may have only a part of the hierarchy mounted."""
    for line in mounts:
        fields = _fields(line)
        root, place, kind, options = fields[3], fields[4], fields[-3], fields[-1].split(",")
        has_cpu = kind == "cgroup2" if version == 2 else kind == "cgroup" and "cpu" in options
        if has_cpu and own.is_relative_to(root) and ".." not in own.parts:
            return Path(place) / own.relative_to(root)
    return None


def _fields(line: str) -> list[str]:
    return [_ESCAPE.sub(lambda octal: chr(int(octal[1], 8)), field) for field in line.split(" ")]


def _words(path: Path) -> list[str]:
    try:
        return path.read_text().split()
    except OSError:
        return []
