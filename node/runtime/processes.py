"""Identifies the process at the other end of a Unix socket, and detects its exit."""

import asyncio
import os
import socket
from collections.abc import Callable

from node.runtime import portable

LINGER_S = 5.0  # a process that ends closes its sockets first, thousands of them before it is gone


def when_ended(transport: asyncio.BaseTransport, ended: Callable[[], None]) -> Callable[[], None]:
    """Call `ended` once the process that made this connection is gone, however it went.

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
    """A handle that becomes readable with the end of the process."""
    pid = process_of(transport)
    return portable.open_pidfd(pid) if pid else None


def process_of(transport: asyncio.BaseTransport) -> int:
    """The number of the process that made this connection; 0 where the kernel does not say."""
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
