"""Raises the process's limit on open files, and sets the permissions of its Unix sockets."""

import contextlib
import resource
from pathlib import Path

from node.config.addresses import split_address

SPARE_FILES = 100  # for files other than peer sockets: links, logs, libraries
MACOS_OPEN_MAX = 10_240


def raise_file_limit() -> int:
    """Raise the soft limit on open files as far as allowed, and return it."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for soft in (hard, MACOS_OPEN_MAX):  # macOS says "unlimited", refuses that, and starts with 256
        with contextlib.suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
            break
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]


def share_with_group(address: str) -> None:
    """Open our Unix socket to its group: that of the process, or of its directory if that is setgid."""
    Path(split_address(address)[1]).chmod(0o660)


def cap_by_file_limit(connections: int) -> int:
    """The given number, or less if the process may not open that many files."""
    return max(1, min(connections, raise_file_limit() - SPARE_FILES))
