"""Identifies the process at the other end of a Unix socket, and detects its exit."""

import asyncio
import os
import socket
from collections.abc import Callable

from node.runtime import portable

LINGER_S = 5.0  # an exiting process first closes its sockets, which may be thousands


def when_ended(transport: asyncio.BaseTransport, ended: Callable[[], None]) -> Callable[[], None]:
    """Call `ended` when the process at the other end of this connection exits, for any reason.

    Returns a function to call when the connection is lost, which ends the watch shortly afterwards. `ended`
    is never called if the kernel does not name the process: over TCP, from another PID namespace, or outside
    Linux.
    """
    handle = _handle_of(transport)
    if handle is None:
        return _nothing
    loop = asyncio.get_running_loop()

    def forget() -> None:
        nonlocal handle
        if handle is not None:
            loop.remove_reader(handle)
            os.close(handle)
            handle = None

    def gone() -> None:
        forget()
        ended()

    def lost() -> None:
        loop.call_later(LINGER_S, forget)

    loop.add_reader(handle, gone)
    return lost


def _handle_of(transport: asyncio.BaseTransport) -> int | None:
    """A pidfd, which becomes readable when the process exits."""
    pid = process_of(transport)
    return portable.open_pidfd(pid) if pid else None


def process_of(transport: asyncio.BaseTransport) -> int:
    """The PID at the other end of this connection, or 0 if the kernel does not tell."""
    connection = transport.get_extra_info("socket")
    if connection is None or connection.family != socket.AF_UNIX:
        return 0
    try:
        with socket.socket(fileno=os.dup(connection.fileno())) as own:  # uvloop's stand-in has no getsockopt
            return portable.peer_pid(own)
    except OSError:
        return 0


def _nothing() -> None:
    """There is no watch."""
