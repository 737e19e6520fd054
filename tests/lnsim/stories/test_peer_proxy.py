"""The proxy between a story's nodes tells a node's hangup from its own cut."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from lnsim.process.ports import LOOPBACK
from lnsim.stories.proxies import PeerProxy


@pytest.mark.parametrize(("ender", "hangups"), [("a", ["a"]), ("b", ["b"]), ("cut", [])])
async def test_who_hung_up(ender, hangups):
    accepted = asyncio.Queue()
    async with AsyncExitStack() as stack:
        server = await asyncio.start_server(lambda *streams: accepted.put_nowait(streams), LOOPBACK, 0)
        stack.callback(server.close)
        proxy = PeerProxy("b", server.sockets[0].getsockname()[1])
        await proxy.start()
        stack.push_async_callback(proxy.stop)
        ends = {"b": await asyncio.open_connection(LOOPBACK, proxy.port), "a": await accepted.get()}
        for _, writer in ends.values():
            stack.push_async_callback(writer.wait_closed)
            stack.callback(writer.close)
        ends["b"][1].write(b"init")
        assert await ends["a"][0].readexactly(4) == b"init"
        if ender == "cut":
            await proxy.stall(0, then_cut=True)
        else:
            ends[ender][1].close()
        assert [await reader.read() for reader, _ in ends.values()] == [b"", b""]
        assert proxy.hangups == hangups
