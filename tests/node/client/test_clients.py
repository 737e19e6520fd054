"""Both public clients against the API's own server: typed results, errors and events, on a socket and over TLS."""

import asyncio
import datetime as dt
import inspect
import json
import pickle
from contextlib import aclosing, asynccontextmanager

import pytest
from few_commands import FewCommands

from lnsim import client as ln
from lnsim.client import AsyncClient, Client, ErrorCode
from node.backend.api.server import ApiServer
from node.errors import AlreadyDone, Refused
from node.runtime.http.server import HttpServer
from node.runtime.tls.certificates import MemberRole, issue, new_authority

BALANCE = {"confirmed_sat": 4, "unconfirmed_sat": 3, "kept_for_closes_sat": 2, "free_sat": 1}
KEEPALIVE = {"kind": "missed", "events": 0}


class Node(FewCommands):
    def __init__(self):
        self.news = asyncio.Queue()
        self.error = None
        self.readers = 0

    async def wallet(self):
        if self.error is not None:
            raise self.error
        return BALANCE | {"of_a_later_release": [1]}

    async def withdraw(
        self, *, address: str, amount_sat: int | None = None, label: str = "the node's default"
    ):
        return {"txid": f"{address} {amount_sat} {label}"}

    async def alarms(self):
        await asyncio.Event().wait()

    async def events(self, *, kinds: list[str] | None = None):
        if kinds == ["nonsense"]:
            raise Refused("kinds: no nonsense", error_code=ErrorCode.INVALID_ARGUMENT)

        async def lines():
            self.readers += 1
            yield KEEPALIVE
            while (entry := await self.news.get()) is not None:
                yield entry

        return lines()


@pytest.fixture
def node():
    return Node()


@pytest.fixture
async def address(node, tmp_path):
    server = HttpServer(ApiServer(node, "sesame", "eyes").application, f"unix:{tmp_path}/api.sock")
    await server.start()
    yield server.address
    await server.stop()


@pytest.fixture(params=[Client, AsyncClient])
def kind(request):
    return request.param


@pytest.fixture
def client(kind, address):
    return kind(address, "sesame")


async def do(method, *args, **kwargs):
    if inspect.iscoroutinefunction(method):
        return await method(*args, **kwargs)
    return await asyncio.to_thread(method, *args, **kwargs)


@asynccontextmanager
async def subscribed(client, *kinds, **options):
    """Yields what returns the next event."""
    if isinstance(client, AsyncClient):
        async with client.events(*kinds, **options) as events:
            yield events.__anext__
    else:
        with await do(client.events, *kinds, **options) as events:
            yield lambda: do(next, events)


async def test_results_are_typed_and_later_fields_ignored(client):
    assert await do(client.wallet) == ln.Balance(**BALANCE)
    assert (await do(client.call, "wallet"))["of_a_later_release"] == [1]


async def test_only_the_given_arguments_are_sent(client):
    assert (await do(client.withdraw, "bcrt1", 5)).txid == "bcrt1 5 the node's default"
    with pytest.raises(TypeError, match="amount"):
        await do(client.withdraw, "bcrt1", amount=5)


@pytest.mark.parametrize(
    ("raised", "kind_of_error", "code"),
    [
        (Refused("no", error_code=ErrorCode.NO_ROUTE), ln.ApiError, ErrorCode.NO_ROUTE),
        (Refused("no", error_code=ErrorCode.CHANNEL_NOT_FOUND), ln.NotFound, ErrorCode.CHANNEL_NOT_FOUND),
        (AlreadyDone("no", error_code=ErrorCode.ALREADY_PAID), ln.AlreadyExists, ErrorCode.ALREADY_PAID),
        (
            AlreadyDone("no", error_code=ErrorCode.OUTCOME_UNKNOWN),
            ln.OutcomeUnknown,
            ErrorCode.OUTCOME_UNKNOWN,
        ),
        (AlreadyDone("no", error_code="of_a_later_release"), ln.AlreadyExists, "of_a_later_release"),
    ],
)
async def test_an_error_has_a_class_and_the_code(client, node, raised, kind_of_error, code):
    node.error = raised
    with pytest.raises(ln.ApiError, match=r"^no$") as caught:
        await do(client.wallet)
    for error in (caught.value, pickle.loads(pickle.dumps(caught.value))):
        assert (type(error), error.code) == (kind_of_error, code)


async def test_passwords_are_checked_and_not_shown(kind, address):
    assert "sesame" not in repr(kind(address, "sesame"))
    for password, code in (("", ErrorCode.UNAUTHORIZED), ("eyes", ErrorCode.FORBIDDEN)):
        with pytest.raises(ln.Unauthorized) as caught:
            await do(kind(address, password).withdraw, "bcrt1")
        assert caught.value.code == code


@pytest.mark.parametrize(
    ("name", "arguments", "says"),
    [
        ("get info?", {}, "no such call"),
        ("events", {}, "is a stream"),
        ("withdraw", {"address": "a", "amount_sat": float("nan")}, "amount_sat: nan"),  # null would send all
        ("withdraw", {"address": object()}, "must be JSON values"),
    ],
)
async def test_a_wrong_call_is_invalid(client, name, arguments, says):
    with pytest.raises(ln.InvalidArgument, match=says):
        await do(client.call, name, **arguments)


async def test_a_call_that_was_not_sent_is_told_from_one_that_may_have_taken_effect(kind, address, tmp_path):
    with pytest.raises(ln.Unreachable, match="No such file"):
        await do(kind(f"unix:{tmp_path}/nobody").wallet)
    with pytest.raises(ln.OutcomeUnknown, match="timed out; `alarms` got no answer"):
        await do(kind(address, "sesame", timeout_s=0.05).alarms)


@pytest.mark.parametrize(
    "answer",
    [
        b"",
        b"220 mail\r\n",
        b'HTTP/1.1 200 OK\r\ncontent-length: 99\r\n\r\n{"txid": "ab"}',
        b"HTTP/1.1 502 Bad Gateway\r\ncontent-length: 6\r\n\r\n<html>",
        b"HTTP/1.1 307 Moved\r\nlocation: /withdraw\r\ncontent-length: 0\r\n\r\n",
        b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}",
    ],
)
async def test_a_broken_answer_leaves_the_outcome_unknown_and_is_not_retried(kind, tmp_path, answer):
    asked = []

    async def serve(reader, writer):
        asked.append(await reader.readuntil(b"}"))
        writer.write(answer)
        writer.close()

    async with await asyncio.start_unix_server(serve, tmp_path / "s"):
        with pytest.raises(ln.OutcomeUnknown):
            await do(kind(f"unix:{tmp_path}/s").withdraw, "bcrt1")
    assert len(asked) == 1


async def test_events_are_typed_and_the_end_of_the_stream_is_an_error(client, node):
    later = {"kind": "splice", "event": 2}
    async with subscribed(client) as next_event:
        assert node.readers == 1
        block = {"kind": "block", "event": 1, "height": 7, "of_a_later_release": 1}
        for entry in (KEEPALIVE, block, later, {"kind": "missed", "events": 3}, None):
            node.news.put_nowait(entry)
        assert await next_event() == ln.BlockEvent(height=7, event=1)
        assert await next_event() == ln.OtherEvent("splice", later)
        assert await next_event() == ln.MissedEvents(3)
        with pytest.raises(ln.Unreachable, match="subscribe again"):
            await next_event()


async def test_a_subscription_can_be_refused_or_time_out(client, node):
    with pytest.raises(ln.InvalidArgument, match="nonsense"):
        async with subscribed(client, "nonsense"):
            pass
    node.news.put_nowait(KEEPALIVE)
    async with subscribed(client, timeout_s=0.05) as next_event:
        with pytest.raises(TimeoutError, match=r"timeout_s=0\.05"):
            await next_event()


async def test_any_stream_can_be_read_as_plain_data(address, node):
    async with aclosing(AsyncClient(address, "sesame").stream("events")) as lines:
        node.news.put_nowait(None)
        assert [line async for line in lines] == [KEEPALIVE]
    node.news.put_nowait(None)
    assert await do(list, Client(address, "sesame").stream("events")) == [KEEPALIVE]


async def test_within_async_with_calls_share_a_connection(node):
    server = HttpServer(ApiServer(node, "").application, "127.0.0.1:0")
    await server.start()
    async with AsyncClient(server.address) as client:
        await client.wallet()
        (first,) = server._server.server_state.connections
        await client.wallet()
        assert server._server.server_state.connections == {first}
    assert await client.wallet() == ln.Balance(**BALANCE)
    await server.stop()


async def test_a_configuration_gives_address_password_and_ca(kind, node, tmp_path):
    now = dt.datetime.now(dt.UTC)
    authority = new_authority(now, 1)
    backend = issue(authority, "main", MemberRole.BACKEND, now, 1)
    files = {name: tmp_path / name for name in ("authority", "certificate", "key")}
    files["authority"].write_bytes(new_authority(now, 1).certificate)
    files["certificate"].write_bytes(backend.certificate)
    files["key"].write_bytes(backend.key)
    tls = {name: str(path) for name, path in files.items()}
    server = HttpServer(
        ApiServer(node, "sesame").application, "127.0.0.1:0", (tls["certificate"], tls["key"])
    )
    await server.start()
    config = {"api": server.address, "api_password": "sesame", "api_tls": True, "tls": tls}
    (tmp_path / "node.yaml").write_text(json.dumps(config | {"bitcoind": {"user": "u"}}))
    client = kind.from_config(tmp_path / "node.yaml")
    with pytest.raises(ln.Unreachable, match="certificate verify failed"):
        await do(client.wallet)
    files["authority"].write_bytes(authority.certificate + b"\n")  # as in a CA rotation
    assert await do(client.wallet) == ln.Balance(**BALANCE)
    await server.stop()


def test_a_client_that_cannot_work_is_refused_at_once(kind, tmp_path):
    for make, says in (
        (lambda: kind("http://localhost:9741"), "address: .* leave out http://"),
        (lambda: kind("localhost:9741", timeout_s=0), "timeout_s: 0"),
        (lambda: kind("localhost:9741", authority=tmp_path / "ca.pem"), "ca.pem"),
        (lambda: kind.from_config(tmp_path / "node.yaml"), "node.yaml"),
    ):
        with pytest.raises(ln.InvalidArgument, match=says):
            make()
