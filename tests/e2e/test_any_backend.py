"""A leader and a joined standby as processes on PostgreSQL: settings and API calls through a failover."""

import asyncio
import re
import signal
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing

import psycopg
import pytest
import yaml
from backend_pair import PATIENCE_S, Pair, edit, started
from typer.testing import CliRunner
from waiting import block_until

from lndapi.backend import BackendClient
from lndapi.events import EventFanout
from lndapi.handlers.invoices import subscribe_invoices
from lndapi.node import HandlerContext
from lndapi.protos.lightning_pb2 import InvoiceSubscription
from node.cli import app
from node.client import Client
from node.errors import ErrorCode, Refused
from node.membership.joining import join, parse_token
from node.rpc.errors import ApiError, OutcomeUnknown, Unauthorized, Unreachable
from node.runtime.http.forwarding import LeaderConnector

pytestmark = pytest.mark.e2e

NODE_ID = "0279be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798"


@pytest.fixture(scope="module")
def pair(tmp_path_factory, postgres):
    with started(tmp_path_factory, postgres) as made:
        yield made


def test_the_standby_passes_calls_on_with_the_callers_rights(pair: Pair):
    assert "first" in pair.on_standby("info")
    reader, shop = pair.client(pair.standby, "read"), pair.client(pair.standby, "shop")
    assert reader.call("getinfo")["alias"] == "first"
    for client, code in (
        (reader, ErrorCode.FORBIDDEN),
        (pair.client(pair.standby, ""), ErrorCode.UNAUTHORIZED),
    ):
        with pytest.raises(Unauthorized) as caught:
            client.call("newaddress")
        assert caught.value.code == code
    with pytest.raises(ApiError) as caught:
        shop.call("keysend", node_id=NODE_ID, amount_msat=6_000)
    assert caught.value.code == ErrorCode.ALLOWANCE_EXCEEDED
    with reader.events("note", timeout_s=PATIENCE_S) as events:
        pair.client(pair.leader).call("note", text="hello")
        assert "hello" in repr(next(events))


def test_a_switchover_leaves_the_former_leader_standing_by(pair: Pair):
    with pytest.raises(ApiError, match="is no standby; name one of two"):
        pair.client(pair.leader).call("switchover", to="three")
    assert "two leads" in pair.on_standby("switchover")
    block_until(
        lambda: (
            [each["state"] for each in pair.client(pair.standby).call("backends")] == ["leader", "standby"]
        )
    )
    assert "one leads" in pair.on_standby("switchover", "one")


def test_only_a_backend_can_pass_calls_on(pair: Pair, tmp_path):
    token = parse_token(pair.client(pair.leader).call("token", role="frontend")["token"])
    join(token, tmp_path, "front")

    async def connect(directory) -> None:
        (await LeaderConnector(directory).connect(token.backends[0])).abort()

    asyncio.run(connect(pair.standby.directory / "cluster"))
    with pytest.raises((EOFError, ConnectionError)):
        asyncio.run(connect(tmp_path))
    pair.client(pair.leader).call("remove", name="front")


def test_a_setting_that_is_invalid_on_the_standby_alone_is_refused(pair: Pair):
    """The path stands for a directory that only the leader's host has: only that process has this thread."""
    only_there = f"/proc/self/task/{pair.processes[pair.leader].pid}/root{pair.leader.directory}/copy"
    with pytest.raises(Refused, match=r"on two: channel_backup.file: .* cannot write to its directory"):
        pair.on_standby("config", "set", "channel_backup.file", only_there)
    assert pair.on_standby("config", "get", "channel_backup.file") == "\n"


def test_a_backup_command_that_works_on_the_leader_alone_is_refused(pair: Pair):
    only_there = f"cat > /dev/null; test $PPID = {pair.processes[pair.leader].pid}"
    with pytest.raises(Refused, match=r"on two: a trial backup failed: .* status 1"):
        pair.on_standby("config", "set", "channel_backup.command", only_there)
    assert pair.on_standby("config", "get", "channel_backup.command") == "\n"


def test_config_edit_stores_what_changed_and_keeps_a_refused_edit(pair: Pair, monkeypatch, tmp_path):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setenv("VISUAL", "sed -i 's/  ppm: 200/  ppm: 300/'")
    assert pair.on_standby("config", "edit").startswith("fees.ppm: 300\nstored as version")
    monkeypatch.setenv("VISUAL", "sed -i 's/  ppm: 300/  ppm: -3/'")
    with pytest.raises(Refused, match=r"fees.ppm: -3 is invalid.*Your edits are in"):
        pair.on_standby("config", "edit")
    assert "ppm: -3" in next(tmp_path.glob("lnnode-*")).read_text()
    assert re.search(r"config set +fees.ppm +300", pair.on_standby("config", "history"))


def test_a_failover_changes_no_setting_and_differing_files_are_reported(pair: Pair):
    pair.on_standby("config", "set", "alias", "second", "announce_addresses=203.0.113.8:9735")
    both = Client([pair.address(pair.leader), pair.address(pair.standby)], "all")
    epoch = both.call("getinfo")["epoch"]
    pair.kill(pair.leader)
    info = both.call("getinfo")
    assert (info["epoch"], info["alias"], info["addresses"]) == (epoch + 1, "second", ["203.0.113.8:9735"])

    edit(pair.leader, channel_backup={"command": "cat > /dev/null"}, api_read_password="another")
    pair.rejoin()
    block_until(lambda: pair.on_standby("config", "get", "channel_backup.command") == "cat > /dev/null\n")
    alarms = [each["text"] for each in both.call("alarms")]
    assert not [text for text in alarms if text.startswith("two:")], (
        "its file has none of the node's settings"
    )
    assert "one: its file differs from another backend's in api_read_password" in alarms
    block_until(lambda: "standby" in [each["state"] for each in both.call("members")["members"]])
    said = CliRunner().invoke(app, ["doctor", str(pair.standby.config), "--cluster"]).output
    assert "WARN  one: its file differs" in said
    assert "ok    one: could take over" in said, said

    pair.on_standby("config", "set", "channel_backup.command", "cat > /dev/null")
    assert [each["differs"] for each in both.call("backends")] == [[], ["api_read_password"]]


def test_a_call_under_way_at_a_leader_that_freezes_is_reported_as_unknown_and_not_repeated(
    pair: Pair, postgres
):
    client, url = pair.client(pair.standby), yaml.safe_load(pair.leader.config.read_text())["database"]
    with ThreadPoolExecutor() as pool, client.events("note", timeout_s=PATIENCE_S) as events:
        with psycopg.connect(url) as db:
            db.execute("LOCK TABLE invoices IN SHARE MODE")
            waiting = pool.submit(client.call, "invoice", amount_msat=1_000)
            block_until(
                lambda: postgres.execute(
                    "SELECT 1 FROM pg_locks WHERE relation = 'invoices'::regclass AND NOT granted", url
                )
            )
            pair.processes[pair.leader].send_signal(signal.SIGSTOP)
        with pytest.raises(OutcomeUnknown, match="the leader was lost during the call"):
            waiting.result()
        with pytest.raises(Unreachable):
            next(events)
    assert len(client.invoices()) <= 1
    assert client.call("role")["role"] == "leader"


async def test_lnds_invoice_stream_goes_on_after_a_leader_freezes(pair: Pair):
    pair.kill(pair.leader)
    pair.rejoin()
    backend = BackendClient(f"{pair.address(pair.leader)},{pair.address(pair.standby)}", "all")
    for memo in ("seen", "before"):
        await backend("invoice", amount_msat=1_000, description=memo)
    request = InvoiceSubscription(add_index=(await backend("invoices", count=2))[1]["number"])
    async with aclosing(subscribe_invoices(HandlerContext(backend, EventFanout(backend)), request)) as stream:
        assert (await anext(stream)).memo == "before"
        pair.processes[pair.leader].send_signal(signal.SIGSTOP)
        await backend("getinfo")
        await backend("invoice", amount_msat=1_000, description="missed")
        assert (await anext(stream)).memo == "missed"
