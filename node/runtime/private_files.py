"""Writes key and certificate files atomically, since other processes read them meanwhile."""

import os
from pathlib import Path

from node.errors import Refused
from node.runtime import portable

Stamp = tuple[int, int, int]


def write_private(path: Path, data: bytes) -> None:
    """Write atomically and durably, readable only by the owner. Raises Refused."""
    draft = path.with_name(path.name + ".new")
    try:
        draft.unlink(missing_ok=True)
        with os.fdopen(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            file.write(data)
            file.flush()
            portable.sync(file.fileno())
        draft.rename(path)
        folder = os.open(path.parent, os.O_RDONLY)
        try:
            portable.sync(folder)
        finally:
            os.close(folder)
    except OSError as error:
        raise Refused(f"{path}: {error.strerror}; make room, or let this user write there") from error


def stamps(*names: str) -> tuple[Stamp, ...]:
    """A value that changes when these files do, without reading them."""
    return tuple(_stamp(name) for name in names if name)


def _stamp(name: str) -> Stamp:
    try:
        status = Path(name).expanduser().stat()
    except OSError:
        return (0, 0, 0)
    return (status.st_ctime_ns, status.st_size, status.st_ino)
