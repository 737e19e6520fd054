"""Reads how much room a disk has, and raises the alarms for one that is filling, full or read-only."""

import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Annotated

from msgspec import Meta, Struct

from node.runtime.diagnosis.alarm import Alarm, Subject

LOW_PERCENT, LOW_GB = 15, 5  # both must be undercut: a large disk has room below the share
URGENT_PERCENT, URGENT_MB = 3, 250
FULL_BYTES = 64 << 10  # a commit takes several pages
LOW_INODES = 1_000
STALLED_S = 10.0  # of one small write
MAKE_ROOM = "make room on it, but delete none of the node's files; the database is not harmed"

MAX_COUNT = 1 << 62  # some file systems report all ones for "unlimited"
Count = Annotated[int, Meta(ge=0, le=MAX_COUNT)]


class DiskFull(Alarm, subject=Subject.DISK):
    """A disk that the process writes to has no space or no inodes left. A backend exits at its next write, having sent
    nothing that is not stored.

    Make room, and start the backend if systemd does not. Delete none of the node's files, least of all
    `lnnode.sqlite-wal`, and do not restore a backup: the database is sound.
    """


class DiskReadOnly(Alarm, subject=Subject.DISK):
    """A disk that the process writes to is mounted read-only, which the kernel does after an I/O error.

    Read `dmesg`, repair the file system, and mount it read-write. If the disk is failing, copy the whole data directory
    to another one. Do not restore a backup.
    """


class DiskLow(Alarm, subject=Subject.DISK):
    """A disk that the process writes to has less than 15% and less than 5 GB free, or is running out of inodes. It is
    urgent below 3% and 250 MB.

    Make room, or enlarge the disk. Look for logs, old backups, and a bitcoind that shares the disk.
    """


class DiskStalled(Alarm, subject=Subject.DISK):
    """A write to the leader's data directory does not return. On PostgreSQL the node goes on, and hands over to a fit
    standby.

    Check that volume with `dmesg` and `iostat`.
    """


DISK_FAULTS = (DiskFull, DiskReadOnly)


class DiskSpace(Struct, frozen=True):
    """The file system that holds `path`."""

    path: str
    free_bytes: Count
    total_bytes: Count
    free_inodes: Count | None = None  # None where it has no fixed number
    is_read_only: bool = False


def read_disks(paths: Iterable[Path]) -> list[DiskSpace]:
    """One entry for each file system. A path that does not exist yet counts as its parent. It may block."""
    disks: dict[tuple[int, bool], DiskSpace] = {}
    for path in paths:
        for place in (path, *path.absolute().parents):
            try:
                device, status = place.stat().st_dev, os.statvfs(place)
            except FileNotFoundError:
                continue
            except OSError:  # whoever opens the path reports that
                break
            disk = DiskSpace(
                str(path),
                min(status.f_bavail * status.f_frsize, MAX_COUNT),
                min(status.f_blocks * status.f_frsize, MAX_COUNT),
                min(status.f_favail, MAX_COUNT) if status.f_files else None,
                bool(status.f_flag & os.ST_RDONLY),
            )
            disks.setdefault((device, disk.is_read_only), disk)
            break
    return list(disks.values())


def stalled_disk(waiting_s: float) -> str:
    """What to say of a write that has been under way for so long; empty if that is normal."""
    return (
        f"a write to its data directory hangs for more than {STALLED_S:g} s" if waiting_s > STALLED_S else ""
    )


def disk_alarms(disks: Iterable[DiskSpace]) -> Iterator[Alarm]:
    for disk in disks:
        name, free_bytes = f"the disk of {disk.path}", disk.free_bytes
        percent = 100 * free_bytes / disk.total_bytes if disk.total_bytes else None  # ramfs has no size
        if disk.is_read_only:
            remedy = "read `dmesg`, repair the file system and mount it read-write; keep the node's files"
            yield DiskReadOnly(f"{name} is read-only", remedy)
        elif disk.free_inodes == 0:
            yield DiskFull(f"{name} is full: it has no inodes left", MAKE_ROOM)
        elif percent is not None and free_bytes < FULL_BYTES:
            yield DiskFull(f"{name} is full: it has no space left", MAKE_ROOM)
        elif percent is not None and percent < LOW_PERCENT and free_bytes < LOW_GB * 10**9:
            text = f"{name} is nearly full: {free_bytes / 10**6:,.1f} MB of space are left ({percent:.0f}%)"
            yield DiskLow(text, MAKE_ROOM, percent < URGENT_PERCENT and free_bytes < URGENT_MB * 10**6)
        elif disk.free_inodes is not None and disk.free_inodes < LOW_INODES:
            yield DiskLow(
                f"{name} is nearly full: {disk.free_inodes} inodes are left", MAKE_ROOM, urgent=False
            )
