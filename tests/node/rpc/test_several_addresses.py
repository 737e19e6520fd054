"""A client with several addresses: what it sends again, and what it never does."""

import asyncio
import inspect
import json

import pytest

from lndapi.backend import BackendClient
from node.backend.api.commands import READS
from node.client import AsyncClient, Client
from node.rpc import failover
from node.rpc.errors import AlreadyExists, InvalidArgument, NotFound, OutcomeUnknown, Unreachable

LOST, SILENT = None, "silent"
OK = 200, {"done": True}
STANDS_BY = 503, {"error": "this backend stands by", "code": "not_leader"}


def role(name, epoch=0):
    return 200, {"role": name, "epoch": epoch}


@pytest.fixture
def roles():
    """What each server answers to `role`, by its number."""
    return {}


@pytest.fixture
async def backends(tmp_path, roles):
    """Starts one server for each list of answers, the last of which it repeats; gives addresses and the calls made."""
    servers, calls = [], []

    async def start(*scripts):
        for number, script in enumerate(scripts):

            async def serve(reader, writer, number=number, script=script):
                if b"/role " in await reader.readuntil(b"}"):
                    answer = roles.get(number, role("standby"))
                else:
                    calls.append(number)
                    answer = script.pop(0) if len(script) > 1 else script[0]
                if answer is SILENT:
                    await reader.read()
                elif answer is not LOST:
                    body = json.dumps(answer[1]) + "\n"
                    head = f"HTTP/1.1 {answer[0]} \r\nContent-Length: {len(body)}\r\nConnection: close"
                    writer.write(f"{head}\r\n\r\n{body}".encode())
                writer.close()

            if script:
                servers.append(await asyncio.start_unix_server(serve, tmp_path / str(number)))
        return [f"unix:{tmp_path / str(number)}" for number in range(len(scripts))], calls

    yield start
    for server in servers:
        server.close()


@pytest.fixture(params=[Client, AsyncClient])
def kind(request):
    return request.param


async def ask(client, name, **arguments):
    answer = await asyncio.to_thread(client.call, name, **arguments)
    return await answer if inspect.isawaitable(answer) else answer


async def test_a_call_finds_the_leader_and_the_next_call_goes_there_first(backends, kind):
    addresses, calls = await backends([], [STANDS_BY], [OK])
    client = kind(", ".join(addresses))
    assert [await ask(client, "withdraw"), await ask(client, "withdraw")] == [OK[1], OK[1]]
    assert calls == [1, 2, 2]


async def test_a_call_waits_for_a_takeover(backends, kind):
    addresses, calls = await backends([], [STANDS_BY, OK])
    assert (await ask(kind(addresses), "withdraw"), calls) == (OK[1], [1, 1])


@pytest.mark.parametrize("answer", [LOST, (503, {"error": "lost", "code": "outcome_unknown"})])
async def test_a_call_that_may_have_moved_money_is_not_sent_again(backends, kind, answer):
    addresses, calls = await backends([answer], [OK])
    client = kind(addresses)
    with pytest.raises(OutcomeUnknown):
        await ask(client, "withdraw")
    assert calls == [0]
    assert await ask(client, "withdraw") == OK[1]


@pytest.mark.parametrize(("name", "arguments"), [("withdraw", {"key": "k"}), ("getinfo", {})])
async def test_a_read_or_a_call_with_a_key_is_sent_again(backends, kind, name, arguments):
    addresses, calls = await backends([LOST], [OK])
    assert (await ask(kind(addresses), name, **arguments), calls) == (OK[1], [0, 1])


@pytest.mark.parametrize(
    ("then", "raised"),
    [
        ([], OutcomeUnknown),
        ([(400, {"error": "expired", "code": "invoice_expired"})], OutcomeUnknown),
        ([(409, {"error": "paid", "code": "already_paid"})], AlreadyExists),
    ],
)
async def test_after_a_lost_answer_no_error_claims_that_nothing_was_done(
    backends, kind, then, raised, monkeypatch
):
    monkeypatch.setattr(failover, "FAILOVER_S", 0.0)
    addresses, _ = await backends([LOST], then)
    with pytest.raises(raised):
        await ask(kind(addresses), "pay", key="k")


async def test_a_refusal_is_final_and_without_a_leader_every_address_is_named(backends, kind, monkeypatch):
    monkeypatch.setattr(failover, "FAILOVER_S", 0.0)
    addresses, _ = await backends([(404, {"error": "none", "code": "not_found"}), STANDS_BY], [])
    with pytest.raises(NotFound):
        await ask(kind(addresses), "payment")
    with pytest.raises(Unreachable, match=f"stands by; {addresses[1]}: "):
        await ask(kind(addresses), "payment")


async def test_streams_and_lnd_api_find_the_leader_too(backends):
    addresses, _ = await backends([], [STANDS_BY], [OK])
    assert await asyncio.to_thread(list, Client(addresses).stream("events")) == [OK[1]]
    assert [line async for line in AsyncClient(addresses).stream("events")] == [OK[1]]
    async with BackendClient(",".join(addresses)) as backend:
        assert await backend("getinfo") == OK[1]


def test_addresses_are_checked_and_a_path_may_hold_a_comma():
    assert repr(Client("unix:/a,b/api.sock")) == "Client('unix:/a,b/api.sock')"
    for wrong in ([], "a:1,b", "a:1,"):
        with pytest.raises(InvalidArgument, match="address"):
            Client(wrong)


def test_only_reads_are_repeated_without_a_key():
    assert failover.REPEATABLE <= READS


@pytest.mark.parametrize("former", [SILENT, role("leader", 1)], ids=["frozen", "cut off"])
async def test_a_call_leaves_a_replaced_leader_and_moves_no_money_twice(backends, roles, kind, former):
    addresses, calls = await backends([SILENT], [OK])
    roles |= {0: former, 1: role("leader", 2)}
    assert (await ask(kind(addresses), "getinfo"), calls) == (OK[1], [0, 1])
    with pytest.raises(OutcomeUnknown) as caught:
        await ask(kind(addresses), "withdraw")
    assert calls == [0, 1, 0]
    assert not isinstance(caught.value.__cause__, TimeoutError)


async def test_a_long_call_through_a_standby_is_left_alone(backends, roles, kind, monkeypatch):
    monkeypatch.setattr("node.rpc.leader_watch.INTERVAL_S", 0.02)
    addresses, calls = await backends([SILENT], [OK])
    roles[1] = role("leader", 2)
    with pytest.raises(OutcomeUnknown, match="timed out"):
        await ask(kind(addresses, timeout_s=0.4), "getinfo")
    assert calls == [0]


async def test_an_idle_client_finds_the_leader_before_it_moves_money(backends, roles, kind, monkeypatch):
    monkeypatch.setattr(failover, "IDLE_S", -1.0)
    addresses, calls = await backends([OK, SILENT], [OK])
    await ask(client := kind(addresses), "getinfo")
    roles |= {0: SILENT, 1: role("leader", 2)}
    assert (await ask(client, "withdraw"), calls) == (OK[1], [0, 1])


async def test_a_stream_leaves_a_frozen_leader(backends, roles):
    addresses, _ = await backends([SILENT], [OK])
    roles |= {0: SILENT, 1: role("leader", 2)}
    assert [line async for line in AsyncClient(addresses).stream("events")] == [OK[1]]
    assert await asyncio.to_thread(list, Client(addresses).stream("events")) == [OK[1]]
