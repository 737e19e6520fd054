"""The node's own page in a browser, and notes on it of what is done to the node."""

import asyncio
import contextlib
from typing import Any

from lnsim.process.api_client import CallFailed, Node
from lnsim.process.ports import LOOPBACK, ReservedPort

PATIENCE_S = 10.0  # for a backend that is just being killed: what was done to it is told when it is back
PAUSE_S = 0.2


class HubPage:
    """On this machine alone, for a node that is here to be disturbed: without a password, and it may drain frontends."""

    def __init__(self, api: Node) -> None:
        self._api = api
        self._port = ReservedPort(LOOPBACK)  # the same after every restart
        self._telling: set[asyncio.Task[None]] = set()

    @property
    def url(self) -> str:
        return f"http://{self._address}/"

    @property
    def config(self) -> dict[str, Any]:
        """The backend's section."""
        return {"listen": self._address, "controls": True}

    @property
    def _address(self) -> str:
        return f"{LOOPBACK}:{self._port.number}"

    def note(self, text: str) -> None:
        """Have everybody who watches read it, now or when the backend is back."""
        task = asyncio.get_running_loop().create_task(self._tell(text))
        self._telling.add(task)
        task.add_done_callback(self._telling.discard)

    async def _tell(self, text: str) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(PATIENCE_S):
                while True:
                    with contextlib.suppress(CallFailed):
                        await self._api.call("note", text=text)
                        return
                    await asyncio.sleep(PAUSE_S)

    def close(self) -> None:
        for task in self._telling:
            task.cancel()
        self._port.close()
