"""Closes a socket, with a short grace period for its last writes."""

import asyncio

GOODBYE_S = 5.0  # for a peer to read what was written before the close
MAX_GOODBYE_BYTES = 256 * 1024


def close_gracefully(socket: asyncio.Transport) -> None:
    """Close the socket, and abort it later: a peer that does not read would keep it open for ever."""
    if socket.get_write_buffer_size() > MAX_GOODBYE_BYTES:
        socket.abort()
        return
    socket.close()
    if socket.get_write_buffer_size():
        asyncio.get_running_loop().call_later(GOODBYE_S, socket.abort)
