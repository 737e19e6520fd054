"""A headless Chromium, told what to do over its own protocol: no other software is between it and the page."""

import asyncio
import json
import shutil
from contextlib import asynccontextmanager

import aiohttp

PROGRAMS = ("chromium", "chromium-browser", "google-chrome", "chrome")
FLAGS = ("--headless=new", "--no-sandbox", "--disable-gpu", "--remote-debugging-port=0", "about:blank")
TROUBLE = ("Runtime.exceptionThrown", "Log.entryAdded")


def program() -> str | None:
    return next((found for name in PROGRAMS if (found := shutil.which(name))), None)


class Browser:
    """One page. `trouble` is what its console would show in red."""

    def __init__(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        self._socket = socket
        self._number = 0
        self.trouble: list[str] = []

    async def do(self, method: str, **arguments):
        self._number += 1
        await self._socket.send_json({"id": self._number, "method": method, "params": arguments})
        while True:
            heard = await self._socket.receive_json(timeout=20)
            if heard.get("method") in TROUBLE:
                self.trouble.append(json.dumps(heard["params"]))
            if heard.get("id") == self._number:
                assert "error" not in heard, heard
                return heard["result"]

    async def value(self, script: str):
        """What an expression of the page comes to."""
        found = await self.do("Runtime.evaluate", expression=script, returnByValue=True, awaitPromise=True)
        assert "exceptionDetails" not in found, found
        return found["result"].get("value")

    async def press(self, key: str, text: str = "") -> None:
        for kind in ("keyDown", "keyUp"):
            event = {
                "type": kind,
                "key": key,
                "code": key,
                "windowsVirtualKeyCode": {"Tab": 9, "Enter": 13}[key],
            }
            await self.do("Input.dispatchKeyEvent", **event, **({"text": text} if text else {}))


@asynccontextmanager
async def browser(place, width: int = 1400, height: int = 1000):
    """Its profile is in the directory `place`; all of it is gone afterwards."""
    process = await asyncio.create_subprocess_exec(
        program(),
        f"--user-data-dir={place}",
        *FLAGS,
        stderr=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.DEVNULL,
    )
    try:
        async for line in process.stderr:
            if b"DevTools listening on ws://" in line:
                address = line.decode().split("ws://")[1].split("/")[0]
                break
        async with aiohttp.ClientSession() as http:
            async with http.get(f"http://{address}/json") as answer:
                page = next(each for each in await answer.json() if each["type"] == "page")
            async with http.ws_connect(page["webSocketDebuggerUrl"], max_msg_size=0) as socket:
                made = Browser(socket)
                for part in ("Runtime", "Log", "Page"):
                    await made.do(f"{part}.enable")
                size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 500}
                await made.do("Emulation.setDeviceMetricsOverride", **size)
                yield made
    finally:
        process.terminate()
        await process.wait()
