"""The files of Unix sockets that we listen on."""

import errno
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from node.config.addresses import split_address
from node.errors import Refused


@contextmanager
def binding(path: str) -> Iterator[None]:
    """Around a bind: removes the socket that a killed process left, and makes the new one private. Raises Refused."""
    file = Path(path)
    try:
        if file.is_file() and file.stat().st_size:
            raise Refused(f"can't listen at unix:{path}: it is a file with contents; choose another path")
        file.unlink(missing_ok=True)
        yield
        file.chmod(0o600)
    except OSError as error:
        raise Refused(
            f"can't listen at unix:{path}: {error.strerror or error}; choose a directory that exists and is writable"
        ) from error


def is_listened_on(address: str) -> bool:
    """Whether a running process listens on this Unix socket, whose file `binding` would replace."""
    kind, path, _ = split_address(address)
    if kind != "unix":
        return False
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        return probe.connect_ex(path) in (0, errno.EAGAIN)
