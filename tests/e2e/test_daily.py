"""A day's work with `lnnode` alone, at a node that runs: no curl, no JSON, and a question before money moves."""

import asyncio
import csv
import io
import json
import sys
import tempfile
from contextlib import redirect_stderr, redirect_stdout
from decimal import Decimal

import pytest
import pytest_asyncio

from lnsim.chain.model import DEPTH
from lnsim.process.waiting import wait_until
from lnsim.stages.cluster.cluster import ManualCluster
from node.cli import main

pytestmark = [pytest.mark.e2e, pytest.mark.asyncio(loop_scope="module")]

BLOCKS_TIMEOUT_S = 60.0


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory):
    made = ManualCluster(tmp_path_factory.mktemp("run"), 1, ["alice"], lambda *_: None)
    try:
        await made.start()
        yield made
    finally:
        await made.stop()


async def lnnode(cluster, *arguments, status=0):
    """What it prints, good or bad. In a thread: a new interpreter for each command would take most of the time."""

    def run():
        with tempfile.TemporaryFile("w+", buffering=1) as out, pytest.MonkeyPatch.context() as patch:
            patch.setenv("LNNODE_API", f"unix:{cluster.directory / 'hub' / 'api.sock'}")
            patch.setattr(sys, "argv", ["lnnode", *arguments])
            patch.setattr(sys, "stdin", io.StringIO())
            with redirect_stdout(out), redirect_stderr(out), pytest.raises(SystemExit) as ended:
                main()
            out.seek(0)
            return ended.value.code, out.read()

    code, said = await asyncio.to_thread(run)
    assert code == status, said
    return said.strip()


async def test_everyday_commands(cluster):
    (alice,) = cluster.peers
    place = f"{alice.node_id}@{alice.address}"
    assert cluster.node_id in await lnnode(cluster, "info")
    assert await lnnode(cluster, "channels") == "no channels: lnnode open NODE_ID@HOST:PORT SAT"

    refused = await lnnode(cluster, "open", place, "1000000", status=2)
    assert "Open a channel of 1,000,000 sat" in refused
    assert "pass --yes" in refused
    assert "funded by" in await lnnode(cluster, "open", place, "1000000", "--sat-per-vbyte", "1", "--yes")
    await cluster.mine(DEPTH)

    async def usable():
        return "1,000,000" in (listed := await lnnode(cluster, "channels")) and "normal" in listed

    await wait_until(usable, BLOCKS_TIMEOUT_S, "a channel that can be used")
    assert alice.node_id in await lnnode(cluster, "peers")

    asked = await alice.call("invoice", amount_msat=50_000_500, description="a bicycle", expiry_s=600)
    assert "Pay 50,000.500 sat to" in await lnnode(cluster, "pay", asked["bolt11"], status=2)
    assert "0 sat of fees" in await lnnode(cluster, "pay", asked["bolt11"], "--yes")
    assert "paid already" in await lnnode(cluster, "pay", asked["bolt11"], "--yes", status=2)
    assert "paid in" in await lnnode(cluster, "send", alice.node_id, "7", "--message", "hi", "--yes")
    assert (await alice.call("invoices", count=1))[0]["custom_records"] == {"34349334": b"hi".hex()}
    assert "not paid" in await lnnode(cluster, "send", alice.node_id, "999999", "--yes", status=1)
    listed = await lnnode(cluster, "payments")
    rows = listed.replace(" alice", "").splitlines()[1:]  # her alias may or may not be known yet
    assert [row.split()[2] for row in rows] == ["50,000.500", "7", "999,999"]

    ours = await lnnode(cluster, "invoice", "20000", "--for", "a chain")
    assert "a chain" in await lnnode(cluster, "invoices")
    assert (await alice.call("pay", bolt11=ours, timeout_s=30))["status"] == "settled"
    assert "settled" in await lnnode(cluster, "invoices")
    assert await lnnode(cluster, "forwards") == "no forwards"
    assert "20,000" not in await lnnode(cluster, "earned"), "what was received is no fee"
    books = list(csv.DictReader((await lnnode(cluster, "history", "--csv")).splitlines()))
    assert sum(Decimal(row["channels_sat"]) for row in books) == Decimal("969992.5")
    books = [row for row in books if row["payment_hash"]]
    assert [(row["what"], row["sat"], row["fee_sat"]) for row in books] == [
        ("sent", "-50000.500", "0"),
        ("sent", "-7", "0"),
        ("received", "20000", "0"),
    ]
    assert [row["description"] for row in books] == ["a bicycle", "hi", "a chain"]

    (channel,) = json.loads(await lnnode(cluster, "channels", "--json"))
    assert channel["remote_msat"] == 50_000_500 + 7_000 - 20_000_000
    name = channel["short_channel_id"]
    assert await lnnode(cluster, "fees", name, "--ppm", "250", "--base-sat", "1.5")
    default, ours = (" ".join(line.split()) for line in (await lnnode(cluster, "fees")).splitlines()[1:])
    assert default.startswith("default 1 200 80 0 ")
    peers = (alice.node_id[:16], f"{alice.node_id[:8]} alice")  # her node_announcement may be on its way
    assert ours.startswith(tuple(f"{name} {peer} 96 % 1.500 " for peer in peers))
    assert f"\n{name} " in await lnnode(cluster, "profit")
    assert "disabled" in await lnnode(cluster, "fees", name, "--disable")
    assert "disabled" not in await lnnode(cluster, "fees", name, "--enable")
    assert "is the same as out_channel" in await lnnode(
        cluster, "rebalance", name, name, "5", "--yes", status=2
    )

    await move_balance(cluster, place, name)
    assert "matches no channel" in await lnnode(cluster, "close", "ff" * 8, "--yes", status=2)
    assert "cooperative close started" in await lnnode(cluster, "close", channel["short_channel_id"], "--yes")


async def move_balance(cluster, place, name):
    """To this channel, from a second one with the same peer."""
    assert "funded by" in await lnnode(cluster, "open", place, "500000", "--yes")
    await cluster.mine(DEPTH)

    async def names():
        return [
            c["short_channel_id"]
            for c in json.loads(await lnnode(cluster, "channels", "--json"))
            if c["usable"]
        ]

    async def two():
        return len(await names()) == 2

    await wait_until(two, BLOCKS_TIMEOUT_S, "a second channel")
    (second,) = {*await names()} - {name}
    refused = await lnnode(cluster, "rebalance", second, name, "10000", status=2)
    assert f"Move 10,000 sat from {second} to {name}, for fees of one percent at most?" in refused
    assert "moved 10,000 sat for" in await lnnode(cluster, "rebalance", second, name, "10000", "--yes")
    dear = await lnnode(cluster, "rebalance", second, name, "5000", "--max-fee-sat", "0", "--yes", status=1)
    assert dear == "not moved: no route within the fee limit of 0 msat; one costs 2000 msat"
    assert "ourselves" in await lnnode(cluster, "payments")

    ids = {each["short_channel_id"]: each["channel_id"] for each in await cluster.api.call("channels")}
    own = await lnnode(cluster, "invoice", "3000")
    paid = await cluster.api.call("pay", bolt11=own, out_channel=ids[second], in_channel=ids[name])
    books = list(csv.DictReader((await lnnode(cluster, "history", "--csv")).splitlines()))
    assert [row["what"] for row in books if row["payment_hash"] == paid["payment_hash"]] == ["rebalanced"]
    assert "adjustment" not in [row["what"] for row in books]


async def test_several_channels_by_one_transaction(cluster):
    (alice,) = cluster.peers
    place = f"{alice.node_id}@{alice.address}"
    both = [alice.node_id, "300000", place, "400000"]
    assert "Open 2 channels of 300,000 sat with" in await lnnode(cluster, "open", *both, status=2)
    opened = await lnnode(cluster, "open", *both, "--yes")
    assert [line.split()[0] for line in opened.splitlines()] == ["channel", "channel", "funded"]
    assert "PEER SAT" in await lnnode(cluster, "open", place, status=2)


async def test_maintenance_and_coin_control_commands(cluster):
    assert await lnnode(cluster, "alarms") == "no alarms"
    assert await lnnode(cluster, "closes") == "none"
    assert await lnnode(cluster, "htlcs") == "no pending HTLCs"
    assert "free to spend" in await lnnode(cluster, "wallet")
    address = await lnnode(cluster, "address")
    assert "sent with" in await lnnode(cluster, "withdraw", address, "30000", "--yes")
    coins = [line.split()[0] for line in (await lnnode(cluster, "wallet", "--coins")).splitlines()[1:]]
    spent = await lnnode(cluster, "withdraw", address, "all", "--coin", coins[-1], "--yes")
    assert spent.split()[-1] in await lnnode(cluster, "wallet", "--coins")
    assert "copy.sqlite" in await lnnode(cluster, "backup", str(cluster.directory / "copy.sqlite"))
