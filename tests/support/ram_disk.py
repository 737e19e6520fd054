"""Temporary files in memory: tests within one process otherwise spend a fifth of their time on the disk."""

import os
import shutil
import tempfile
from pathlib import Path

RAM_DISK = Path("/dev/shm")
MIN_FREE_BYTES = 8 << 30  # several times what a run takes


def use(config) -> None:
    """For this run of pytest and its workers, unless TMPDIR is set. The files are deleted at its end."""
    if "TMPDIR" in os.environ or not _is_usable():
        return
    directory = Path(tempfile.mkdtemp(prefix="", dir=RAM_DISK))  # short, for the paths of Unix sockets
    directory.chmod(0o1777)  # as /tmp: PostgreSQL runs as another user
    os.environ["TMPDIR"] = tempfile.tempdir = str(directory)
    config.option.basetemp = config.option.basetemp or directory / "pytest"
    config.add_cleanup(lambda: shutil.rmtree(directory, ignore_errors=True))


def _is_usable() -> bool:
    if not os.access(RAM_DISK, os.W_OK) or os.statvfs(RAM_DISK).f_flag & os.ST_NOEXEC:
        return False
    return shutil.disk_usage(RAM_DISK).free >= MIN_FREE_BYTES
