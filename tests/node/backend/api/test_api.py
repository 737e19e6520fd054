"""The HTTP API over a real socket: every mistake has a sentence, and nothing works without the password."""

import asyncio
import json

import aiohttp
import pytest
from few_commands import FewCommands

from lnsim.process.api_client import CallUnanswered, NodeApiClient
from node.backend.api.commands import READS
from node.backend.api.server import ONION_CALLS, ApiServer
from node.runtime.http.body import MAX_BODY
from node.runtime.http.server import HttpServer
from node.schema.api import CALLS


@pytest.fixture
async def api(tmp_path):
    """`await api("getinfo", {...})`: the status and the answer."""
    server = HttpServer(
        ApiServer(FewCommands(), "pass word", "eyes only", "tor alone").application,
        f"unix:{tmp_path / 'api.sock'}",
    )
    await server.start()
    connector = aiohttp.UnixConnector(str(tmp_path / "api.sock"))
    async with aiohttp.ClientSession(connector=connector) as http:

        async def call(name: str, body: object = None, password: str | None = "pass word"):
            token = aiohttp.encode_basic_auth("", password) if password is not None else None
            headers = {"authorization": token} if token else {}
            raw = body if isinstance(body, bytes) else None
            arguments = None if isinstance(body, bytes) else body
            async with http.post(
                f"http://node/{name}", json=arguments, data=raw, headers=headers
            ) as response:
                return response.status, await response.json()

        yield call
    await server.stop()


async def test_who_waits_when_the_node_ends_is_told_so_without_a_traceback(tmp_path, caplog) -> None:
    begun = asyncio.Event()

    class Paying(FewCommands):
        async def getinfo(self):
            begun.set()
            await asyncio.Event().wait()

    server = HttpServer(ApiServer(Paying(), "").application, f"unix:{tmp_path / 'api.sock'}")
    await server.start()
    waiting = asyncio.create_task(NodeApiClient(server.address).call("getinfo"))
    await begun.wait()
    await server.stop()
    with pytest.raises(CallUnanswered, match="getinfo: the node is stopping"):
        await waiting
    assert "Traceback" not in caplog.text


async def test_a_call_answers_in_json(api) -> None:
    assert await api("getinfo") == (200, {"node_id": "02"})
    assert await api("keysend", {"node_id": "ab", "amount_msat": 5, "timeout_s": 3}) == (
        200,
        {"to": "ab", "amount_msat": 5, "timeout_s": 3.0},
    )


@pytest.fixture
def guessing(monkeypatch) -> None:
    monkeypatch.setattr("node.backend.api.server.WRONG_PASSWORD_S", 0.0)


async def test_a_wrong_password_is_answered_late_and_holds_up_nobody(api) -> None:
    guess = asyncio.create_task(api("getinfo", password="guess"))
    assert (await api("getinfo"))[0] == 200
    assert not guess.done()
    assert (await guess)[0] == 401


@pytest.mark.usefixtures("guessing")
@pytest.mark.parametrize("password", [None, "", "wrong", "pass word "])
async def test_nothing_works_without_the_password(api, password: str | None) -> None:
    assert await api("getinfo", password=password) == (401, {"error": "unauthorized", "code": "unauthorized"})


async def test_the_password_for_reading_opens_what_changes_nothing(api) -> None:
    assert (await api("getinfo", password="eyes only"))[0] == 200
    status, answer = await api("keysend", {"node_id": "ab", "amount_msat": 5}, password="eyes only")
    assert (status, answer["error"]) == (403, "keysend: this password only reads; use api_password")


@pytest.mark.usefixtures("guessing")
@pytest.mark.parametrize(
    ("password", "opens"),
    [("pass word", set(CALLS)), ("eyes only", READS), ("tor alone", ONION_CALLS), ("no", set())],
)
async def test_each_password_opens_its_calls_and_no_other(api, password, opens) -> None:
    """An argument that no call knows: what is open says so, and nothing happens."""
    statuses = {name: (await api(name, {"no_such": 1}, password=password))[0] for name in CALLS}
    assert {name for name, status in statuses.items() if status == 400} == opens
    assert {status for name, status in statuses.items() if name not in opens} <= {403 if opens else 401}


async def test_the_password_of_a_tor_host_opens_what_it_needs_alone(api) -> None:
    told = {"address": "x.onion:9735"}
    assert await api("onion_address", told, password="tor alone") == (200, {**told, "announced": True})
    status, answer = await api("getinfo", password="tor alone")
    assert status == 403
    assert answer["error"] == "getinfo: this password opens only onion_address; use api_password"
    assert READS.isdisjoint(ONION_CALLS)


def test_only_these_calls_are_not_for_reading() -> None:
    """A new call is for the owner alone until somebody decides otherwise, here."""
    assert set(CALLS) - READS == {
        "backup", "drain", "undrain", "stop", "connect", "disconnect", "open", "close", "forceclose",
        "invoice", "settle", "cancel", "pay", "keysend", "onion_address", "bump", "recover",
        "newaddress", "withdraw", "signmessage", "signwithaddress", "setfees", "setmaintenance", "rebalance", "sendtoroute", "note", "openmany",
        "intercept", "answerforward", "acceptor", "answeropen", "lsp_invoice",
        "createoffer", "disableoffer", "fetchinvoice", "payoffer", "createrefund", "refunds", "disablerefund", "claimrefund",
        "startpayment", "startpart", "cancelpayment", "deletepayments", "preimages", "importpairs", "resetpairs",
        "withdrawmany", "withdrawfee", "cpfp", "broadcast", "label", "lease", "release", "accounts", "restorebackup",
        "openpsbt", "fundpsbt", "cancelpsbt", "bumpopen", "revoketoken", "splice", "bumpsplice",
        "getconfig", "setconfig", "switchover",
        "abandonchannel", "walletfundpsbt", "walletsignpsbt", "signbytes", "loglevel", "deleteinvoice",
        "addtower", "removetower", "deactivatetower", "endtowersession",
        "rbf", "abandon", "splitreserve", "descriptors", "rescan", "migratewallet", "finishmigration",
        "sendmessage", "messages", "token", "remove", "balancers", "firewall", "renew", "rotate_ca",
    }  # fmt: skip
    assert set(CALLS) >= READS


async def test_a_stream_ends_with_the_server_without_a_traceback(tmp_path, caplog) -> None:
    class Silent(FewCommands):
        async def events(self, *, kinds: list[str] | None = None):
            async def told():
                yield {"kind": "missed", "events": 0}
                await asyncio.Event().wait()

            return told()

    server = HttpServer(ApiServer(Silent(), "").application, "127.0.0.1:0")
    await server.start()
    async with aiohttp.ClientSession() as http, http.post(f"http://{server.address}/events") as stream:
        assert json.loads(await stream.content.readline())["kind"] == "missed"
        _, rest = await asyncio.gather(server.stop(), stream.content.read())
    assert rest == b""
    assert "Traceback" not in caplog.text


async def test_programs_tell_refusals_apart(api) -> None:
    asked = {"payment_hash": ""}
    assert [(await api(name, asked))[0] for name in ("received", "cancel")] == [404, 409]
    assert (await api("disconnect", {"node_id": ""}))[0] == 400


async def test_an_unknown_call_names_those_that_there_are(api) -> None:
    status, answer = await api("getinof")

    assert status == 404
    assert all(name in answer["error"] for name in CALLS)


@pytest.mark.parametrize(
    ("body", "says"),
    [
        ({}, "missing a required argument: 'node_id'"),
        ({"node_id": "ab", "amount_msat": 1, "amout": 2}, "unexpected keyword argument 'amout'"),
        ({"node_id": "ab", "amount_msat": "one"}, 'amount_msat: "one" is not an amount'),
        ({"node_id": 5, "amount_msat": 1}, "node_id: Expected `str`, got `int`"),
        ([1], "the body is not a JSON object"),
        (b"{", "the body is not a JSON object"),
        (b'{"a":' + b"[" * 60_000, "the body is not a JSON object"),
    ],
)
async def test_a_wrong_argument_is_named(api, body: object, says: str) -> None:
    status, answer = await api("keysend", body)

    assert status == 400
    assert says in answer["error"]


@pytest.mark.parametrize("ending", ["none", "hangs up"])
async def test_no_more_is_read_of_a_request_than_it_may_have(ending) -> None:
    """Whoever has the password of a tor host can send without end."""
    read, said = 0, []

    async def receive():
        nonlocal read
        if ending == "hangs up" and read:
            return {"type": "http.disconnect"}
        read += 1 << 16
        assert read <= MAX_BODY + (1 << 16)
        return {"type": "http.request", "body": bytes(1 << 16), "more_body": True}

    async def send(message):
        said.append(message)

    scope = {"type": "http", "method": "POST", "path": "/onion_address", "query_string": b"", "headers": []}
    await ApiServer(FewCommands(), "").application(scope, receive, send)
    assert said[0]["status"] == 400
    assert ending == "hangs up" or b"the request is too large" in said[1]["body"]


async def test_a_refusal_is_a_sentence_and_a_fault_of_ours_tells_nothing(api) -> None:
    assert await api("disconnect", {"node_id": "ab"}) == (
        400,
        {"error": "this peer is not connected", "code": "refused"},
    )
    assert await api("graph") == (500, {"error": "internal error, see the log", "code": "internal_error"})


@pytest.mark.parametrize("name", CALLS)
async def test_every_call_refuses_an_argument_that_it_does_not_know(api, name: str) -> None:
    status, answer = await api(name, {"no_such_argument": 1})

    assert status == 400
    assert answer["error"].startswith(f"{name}: ")


async def test_a_stream_comes_line_by_line(tmp_path) -> None:
    server = HttpServer(ApiServer(FewCommands(), "").application, f"unix:{tmp_path / 'api.sock'}")
    await server.start()
    connector = aiohttp.UnixConnector(str(tmp_path / "api.sock"))
    async with aiohttp.ClientSession(connector=connector) as http, http.post("http://node/events") as answer:
        assert [json.loads(line) async for line in answer.content] == [
            {"kind": "missed", "events": 0},
            {"kind": "block", "height": 7},
        ]
    await server.stop()


@pytest.mark.usefixtures("guessing")
async def test_the_openapi_document_is_served_to_any_valid_password(api) -> None:
    status, document = await api("openapi.json", password="eyes only")
    assert (status, list(document["paths"])) == (200, [f"/{name}" for name in CALLS])
    assert (await api("openapi.json", password="no"))[0] == 401
