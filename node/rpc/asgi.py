"""An ASGI application served on the running loop. It leaves signals and logging to the process."""

import asyncio
import contextlib
import socket
from collections.abc import Iterator
from typing import Any

import uvicorn

POLL_S = 0.002


class AsgiServer(uvicorn.Server):
    def __init__(self, application: Any, sockets: list[socket.socket] | None, **options: Any) -> None:
        """`sockets` are closed by `stop`. `options` are those of `uvicorn.Config`."""
        quiet: dict[str, Any] = {"lifespan": "off", "log_config": None, "access_log": False, "ws": "none"}
        super().__init__(uvicorn.Config(application, timeout_graceful_shutdown=1, **quiet | options))
        self._sockets = sockets
        self._task: asyncio.Task[None] | None = None

    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield

    async def start(self) -> None:
        """Returns once it listens. Raises OSError where it can't."""
        self._task = asyncio.get_running_loop().create_task(self.serve(self._sockets))
        while not self.started:
            if self._task.done():
                await self._task
                raise OSError("the HTTP server did not start")
            await asyncio.sleep(POLL_S)

    async def stop(self) -> None:
        self.should_exit = True
        if self._task is not None:
            await self._task
        for each in self._sockets or ():
            each.close()
