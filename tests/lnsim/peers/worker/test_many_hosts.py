"""Rude connections to this machine come from many addresses, as those of an attacker do."""

import asyncio
import sys

import pytest

from lnsim.peers.worker.light_runtime import MultiAddressRuntime


class Heard(asyncio.Protocol):
    def __init__(self, callers: asyncio.Queue[str]) -> None:
        self._callers = callers

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._callers.put_nowait(transport.get_extra_info("peername")[0])
        transport.close()


@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere loopback has one address")
async def test_each_connection_comes_from_another_host() -> None:
    runtime = MultiAddressRuntime(lambda _, __: None)
    callers: asyncio.Queue[str] = asyncio.Queue()
    listener = await runtime.listen("127.0.0.1:0", lambda: Heard(callers))
    for _ in range(3):
        await runtime.connect(listener.address, asyncio.Protocol)
    found = [await asyncio.wait_for(callers.get(), 10) for _ in range(3)]
    listener.close()
    assert found == ["127.66.0.1", "127.66.1.1", "127.66.2.1"]
