"""Connections that never ask anything cost an HTTP server of ours a bounded number of descriptors, for a while."""

import asyncio

import pytest

from node.config.addresses import split_address
from node.runtime.http import connection_limits as http_callers
from node.runtime.http.server import HttpServer


async def hello(scope, receive, send) -> None:
    await send({"type": "http.response.start", "status": 200, "headers": [(b"content-length", b"2")]})
    await send({"type": "http.response.body", "body": b"hi"})


@pytest.fixture
async def server():
    made = HttpServer(hello, "127.0.0.1:0")
    await made.start()
    yield made
    await made.stop()


async def connect(server: HttpServer, text: bytes = b"POST /getinfo HTTP/1.1\r\n"):
    _, host, port = split_address(server.address)
    reader, writer = await asyncio.open_connection(host, port)
    writer.write(text)
    return reader, writer


async def test_incomplete_requests_are_evicted_for_new_clients(server) -> None:
    idle = [await connect(server) for _ in range(3 * http_callers.MAX_CALLERS)]
    reader, writer = await connect(server, b"GET / HTTP/1.1\r\nhost: node\r\nconnection: close\r\n\r\n")
    async with asyncio.timeout(30):
        assert (await reader.read()).endswith(b"hi")
        assert await idle[0][0].read() == b"", "the oldest made room"
    assert len(server._server.server_state.connections) <= http_callers.MAX_CALLERS
    for _, each in [*idle, (reader, writer)]:
        each.close()


async def test_a_request_has_to_come_whole_in_time(server, monkeypatch) -> None:
    monkeypatch.setattr(http_callers, "REQUEST_TIMEOUT_S", 0.05)
    reader, writer = await connect(server)
    async with asyncio.timeout(30):
        assert await reader.read() == b""
    writer.close()


HALF_A_BODY = b"POST / HTTP/1.1\r\nhost: node\r\ncontent-length: 1000\r\n\r\nx"
WHOLE = b"GET / HTTP/1.1\r\nhost: node\r\n\r\n"


@pytest.mark.parametrize("text", [HALF_A_BODY, WHOLE], ids=["says the rest later", "was answered, and stays"])
async def test_idle_connections_are_evicted(server, text) -> None:
    """Answered already, and kept from going for idleness by a byte now and then."""
    stays = [await connect(server, text) for _ in range(http_callers.MAX_CALLERS)]
    async with asyncio.timeout(30):
        for reader, _ in stays:
            assert await reader.readuntil(b"hi")
        reader, writer = await connect(server, WHOLE)
        assert (await reader.readuntil(b"hi")).endswith(b"hi")
        assert await stays[0][0].read() == b"", "the oldest made room"
    for _, each in [*stays, (reader, writer)]:
        each.close()


async def test_a_served_client_may_idle_before_its_next_request(server) -> None:
    """A client that keeps its connection may be amid a request when the time for the first one is up."""
    reader, writer = await connect(server, WHOLE)
    async with asyncio.timeout(30):
        assert await reader.readuntil(b"hi")
        writer.write(HALF_A_BODY)
        assert await reader.readuntil(b"hi")
        (caller,) = server._server.server_state.connections
        caller._expire()
        assert not caller.transport.is_closing()
    writer.close()


async def long_answer(scope, receive, send) -> None:
    size = 16 << 20
    headers = [(b"content-length", str(size).encode())]
    await send({"type": "http.response.start", "status": 200, "headers": headers})
    await send({"type": "http.response.body", "body": bytes(size)})


async def test_unread_responses_are_bounded_over_all_connections(monkeypatch) -> None:
    monkeypatch.setattr(http_callers, "MAX_UNREAD_BYTES", 40 << 20)
    server = HttpServer(long_answer, "127.0.0.1:0")
    await server.start()
    deaf = []
    for _ in range(5):
        reader, writer = await connect(server, WHOLE)
        await reader.readuntil(b"\r\n\r\n")
        deaf.append(writer)
    assert sum(each.unread_bytes for each in callers(server)) <= 60 << 20
    for each in deaf:
        each.transport.abort()
    await server.stop()


def callers(server: HttpServer) -> list[http_callers.LimitedHttpProtocol]:
    return list(server._server.server_state.connections)


async def test_a_request_that_arrived_during_a_stall_outlives_the_keep_alive_timer(server) -> None:
    reader, writer = await connect(server, WHOLE)
    async with asyncio.timeout(30):
        assert await reader.readuntil(b"hi")
        (caller,) = server._server.server_state.connections
        writer.write(WHOLE)
        caller.timeout_keep_alive_handler()  # due before the socket is read
        assert await reader.readuntil(b"hi")
    writer.close()
