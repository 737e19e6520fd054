"""How the node's own API is reached: on its socket, over TCP with a password, over TLS; and what failures mean."""

import asyncio
import datetime as dt
from contextlib import AsyncExitStack, aclosing

import pytest

from lndapi import backend as backend_module
from lndapi.backend import MAX_STREAMS, BackendClient
from lndapi.errors import GrpcCode, LndError
from node.backend.api.commands import Commands
from node.backend.api.server import ApiServer
from node.errors import AlreadyDone, DoesNotExist, Refused
from node.runtime.http.server import HttpServer
from node.runtime.tls.certificates import MemberRole, issue, new_authority


class FewCommands(Commands):
    def __init__(self):
        pass

    async def getinfo(self):
        return {"node_id": "02"}

    async def events(self):
        async def endless():
            yield {}
            await asyncio.Event().wait()

        return endless()

    async def cancel(self, *, payment_hash: str):
        raise AlreadyDone("it is cancelled")

    async def received(self, *, payment_hash: str):
        raise DoesNotExist("no such payment")

    async def decode(self, *, bolt11: str):
        raise Refused("bolt11: is none")


@pytest.fixture(params=["socket", "tcp", "tls"])
async def place(request, tmp_path):
    """An API, and how to reach it."""
    tls, authority = None, ""
    address = f"unix:{tmp_path / 'api.sock'}" if request.param == "socket" else "127.0.0.1:0"
    if request.param == "tls":
        now = dt.datetime.now(dt.UTC)
        vouching = new_authority(now, 1)
        backend = issue(vouching, "main", MemberRole.BACKEND, now, 1)
        for name, data in (("a", vouching.certificate), ("c", backend.certificate), ("k", backend.key)):
            (tmp_path / name).write_bytes(data)
        tls, authority = (str(tmp_path / "c"), str(tmp_path / "k")), str(tmp_path / "a")
    server = HttpServer(ApiServer(FewCommands(), "pass word").application, address, tls)
    await server.start()
    yield server.address, "pass word", authority
    await server.stop()


async def code(backend, name, **arguments):
    with pytest.raises(LndError) as failed:
        await backend(name, **arguments)
    return failed.value.code


async def test_the_backend_client_returns_results_and_errors(place):
    async with BackendClient(*place) as backend:
        assert await backend("getinfo") == {"node_id": "02"}
        assert await code(backend, "cancel", payment_hash="") is GrpcCode.ALREADY_EXISTS
        assert await code(backend, "received", payment_hash="") is GrpcCode.NOT_FOUND
        assert await code(backend, "decode", bolt11="") is GrpcCode.INVALID_ARGUMENT


async def test_a_wrong_password_is_not_reported_as_unavailable(place):
    address, _, authority = place
    async with BackendClient(address, "guess", authority) as backend:
        assert await code(backend, "getinfo") is GrpcCode.PERMISSION_DENIED


async def test_streams_are_limited_and_take_no_connection_from_calls(place, monkeypatch):
    monkeypatch.setattr(backend_module, "MAX_CONNECTIONS", 1)
    async with BackendClient(*place) as backend, AsyncExitStack() as streams:
        for _ in range(MAX_STREAMS):
            await anext(await streams.enter_async_context(aclosing(backend.lines("events"))))
        with pytest.raises(LndError, match="streams of this kind"):
            await anext(backend.lines("events"))
        assert await backend("getinfo") == {"node_id": "02"}


async def test_an_unreachable_backend_is_reported(tmp_path):
    async with BackendClient(f"unix:{tmp_path / 'nobody'}") as backend:
        assert await code(backend, "getinfo") is GrpcCode.UNAVAILABLE
        with pytest.raises(LndError, match="ask again"):
            await backend("withdraw")


async def test_a_call_whose_answer_is_lost_is_not_to_be_repeated_blindly(tmp_path):
    async def dies(reader, writer):
        await reader.readuntil(b"{}")
        writer.close()

    path = tmp_path / "api.sock"
    async with await asyncio.start_unix_server(dies, path), BackendClient(f"unix:{path}") as backend:
        with pytest.raises(LndError, match="may have been carried out") as failed:
            await backend("withdraw")
    assert failed.value.code is GrpcCode.UNAVAILABLE


def test_a_missing_ca_file_is_refused(tmp_path):
    with pytest.raises(Refused, match="api_authority"):
        BackendClient("127.0.0.1:1", authority=str(tmp_path / "nowhere"))
