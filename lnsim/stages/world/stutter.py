"""Frontends that say a message twice: the link allows it, and none of ours does so by itself."""

import asyncio

from lnsim.stages.world.checks.sizes import place
from node.frontend.frontend import Frontend
from node.link import frames

SHARE = 0.2  # of worlds
EVERY_S = 0.1


async def stutter(frontend: Frontend) -> None:
    """Within its process, for ever: the newest message of each session that the backend has not acknowledged yet."""
    write = place(frontend, "uplink._write")
    while True:
        await asyncio.sleep(EVERY_S)
        for connection in list(frontend.connections.values()):
            if connection.send_window.unacked_bytes and not connection.suspended:
                write(frames.peer(connection.number, *connection.send_window.unacknowledged()[-1]))
