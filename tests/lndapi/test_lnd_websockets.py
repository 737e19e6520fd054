"""How long a WebSocket lasts, and how many there can be. test_lnd_rest.py has the calls."""

import asyncio

import aiohttp
import pytest

from lndapi.authorization import CallAuthorizer
from lndapi.node import HandlerContext
from lndapi.rest import application
from lndapi.websockets import WebSocketServer
from node.runtime.http.server import HttpServer


class OpenGate(CallAuthorizer):
    async def admit(self, node, *_):
        return node


@pytest.fixture
async def address():
    """A server without a node: its sockets wait for their request."""
    node, gate = HandlerContext(None, None, None), OpenGate(None)
    sockets = WebSocketServer(node, gate)
    server = HttpServer(application(node, gate), "127.0.0.1:0", websocket=sockets.protocol)
    await server.start()
    yield server.address
    await sockets.stop()
    await server.stop()


async def test_a_socket_outlives_the_deadline_of_an_http_request_and_has_its_own(address, monkeypatch):
    monkeypatch.setattr("node.runtime.http.connection_limits.REQUEST_TIMEOUT_S", 1.0)
    monkeypatch.setattr("lndapi.websockets.REQUEST_S", 1.2)
    async with (
        aiohttp.ClientSession() as session,
        session.ws_connect(f"http://{address}/v1/invoices?method=POST") as socket,
    ):
        (answer,) = [each.json() async for each in socket]
    assert answer["message"].startswith("no request came")


async def test_sockets_are_limited_and_a_bad_handshake_ends_its_connection(address, monkeypatch):
    monkeypatch.setattr("lndapi.websockets.MAX_SOCKETS", 1)
    url = f"http://{address}/v1/invoices?method=POST"
    host, _, port = address.partition(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    writer.write(b"GET /v1/state HTTP/1.1\r\nHost: x\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
    assert (await reader.read()).startswith(b"HTTP/1.1 400")
    writer.close()
    async with aiohttp.ClientSession() as session, session.ws_connect(url):
        with pytest.raises(aiohttp.WSServerHandshakeError, match="429"):
            await session.ws_connect(url)
