"""The call `profit`, its command, and the calls that the dashboard loads."""

import csv
import io
import sqlite3

import pytest
from chain_rig import Rig
from in_process_cli import Terminal, exported, lnnode, total
from msgspec.structs import replace
from road import FEE_MSAT
from splice_town import SpliceTown, in_a_splice_town
from town import DATABASE, elapse

from node.backend.store.migrations import MIGRATIONS
from node.channel import events as ev
from node.crypto.hashes import sha256
from node.errors import Invalid, Refused
from node.operations import daily, history, routing
from node.operations.profit import profit
from node.schema.opening import ChannelRequest
from node.schema.routes import RouteHop

HOSTILE = "=1+1\x1b[2J\u202e[red]<b>"
PRINTED = r"=1+1\x1b[2J\u202e[red]<b>"


@pytest.fixture
async def rig(embedded_ledger, tmp_path):
    made = await Rig.start(embedded_ledger, tmp_path / "node")
    embedded_ledger.give(100_000_000)
    yield made
    await made.bench.drop()
    assert not made.bench.runtime.failures


async def of_peer(rig, peer):
    return [row for row in (await rig.ask("profit"))["channels"] if row["node_id"] == peer.node_id.hex()]


async def test_only_a_lack_of_our_balance_is_a_liquidity_failure(rig):
    await rig.bench.open_from(rig.alice, funding_sat=5_000_000, push_msat=0)
    await rig.bench.open_to(rig.bob, funding_sat=1_000_000, push_msat=900_000_000)
    spendable_msat = (await rig.ask("channels", node_id=rig.bob.node_id.hex()))[0]["spendable_msat"]
    await rig.forward(b"above the balance", 200_000_000)
    await rig.forward(b"within it, but for the commitment's fee", spendable_msat + 1)
    await rig.forward(b"too soon", 200_000_000, delta=5)
    await rig.forward(b"above htlc_maximum_msat", 2_000_000_000)
    record = rig.bench.record(rig.bob)
    record.channel = replace(record.channel, remote=replace(record.channel.remote, max_accepted_htlcs=0))
    await rig.forward(b"no slot", 1_000_000)
    await rig.leave(rig.bob)
    rig.bench.runtime.time_s += 6
    await rig.forward(b"offline", 200_000_000)
    assert len(await rig.ask("forwards", failed=True)) == 6
    (row,) = await of_peer(rig, rig.bob)
    assert (row["liquidity_failures"], row["liquidity_failed_msat"]) == (2, 200_000_001 + spendable_msat)


async def test_channels_of_one_funding_share_its_fee(rig):
    await rig.ask("openmany", channels=[ChannelRequest(rig.bob.node_id.hex(), 10**6 + n) for n in range(3)])
    fees_msat = [row["open_fee_msat"] for row in await of_peer(rig, rig.bob)]
    assert (len(fees_msat), sum(fees_msat)) == (3, 1_000 * sum(rig.ledger.mempool_fees()))
    assert max(fees_msat) - min(fees_msat) <= 1


async def test_recent_has_each_seconds_outcomes_also_after_a_restart(rig):
    await rig.bench.open_from(rig.alice)
    await rig.bench.open_to(rig.bob)
    rig.bob.answers[sha256(b"f" * 32)] = lambda number: ev.Fulfill(number, b"f" * 32)
    await rig.forward(b"too soon", delta=5)
    rig.bench.runtime.time_s += 1
    await rig.forward(b"f" * 32)
    await rig.pay_us(rig.alice, (await rig.ask("invoice", amount_msat=5_000_000))["bolt11"])
    await rig.ask("keysend", node_id=rig.bench.peer("nobody").node_id.hex(), amount_msat=1_000)
    time_s = rig.bench.runtime.time_s
    await rig.restart()
    rig.bench.runtime.time_s = time_s + 59
    recent = await rig.ask("recent")
    assert recent["settled"] == [0] * 60 + [2] + [0] * 59
    assert recent["failed"] == [0] * 59 + [1, 1] + [0] * 59
    assert (await rig.ask("profit"))["total"]["earned_msat"] == FEE_MSAT


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"since": "monday"}, '--since: "monday" is not a time'),
        ({"since": "2026-03-02", "until": "2026-03-01"}, "is not before --until"),
        ({"since": "9999-12-31"}, "is not before now"),
        ({"last": "7d", "until": "2026-03-01"}, "cannot be combined"),
        ({"last": "0d"}, "no time at all"),
        ({"last": "week"}, "is not a duration"),
        ({"as_csv": True, "as_json": True}, "cannot be combined"),
    ],
)
async def test_a_wrong_option_is_refused(options, text):
    with pytest.raises(Refused, match=text):
        await lnnode(None, profit, **options)


async def test_an_empty_period_is_refused(rig):
    with pytest.raises(Invalid, match="until_s: 5 is not after since_s"):
        await rig.ask("profit", since_s=5, until_s=5)
    assert (await rig.ask("profit", since_s=2e18))["channels"] == []


async def rebalance(town: SpliceTown):
    """Bob fills his channel with Carol over Alice, twice. Returns its id and the fees."""
    await town.alice.ask("connect", node_id=town.carol.node_id, address=town.carol.address)
    await town.alice.ask("open", node_id=town.carol.node_id, funding_sat=500_000, announce=True)
    await town.blocks(6)
    (filled,) = await town.bob.channels_with(town.carol)
    paid = await town.bob.ask(
        "rebalance", amount_msat=50_000_000, out_channel=town.channel_id, in_channel=filled["channel_id"]
    )
    assert paid["status"] == "settled", paid
    # as tools for LND do it: only the route names the channel
    invoice = await town.bob.ask("invoice", amount_msat=9_000_000)
    (first,), (second,) = await town.alice.channels_with(town.bob), await town.alice.channels_with(town.carol)
    ends = ((town.alice, first), (town.carol, second), (town.bob, filled))
    hops = [
        RouteHop(
            end.node_id,
            channel["short_channel_id"],
            9_020_000 - 10_000 * n,
            town.chain.height + 400 - 100 * n,
        )
        for n, (end, channel) in enumerate(ends)
    ]
    secret = (await town.bob.ask("decode", bolt11=invoice["bolt11"]))["payment_secret"]
    routed = await town.bob.ask(
        "sendtoroute", payment_hash=invoice["payment_hash"], hops=hops, payment_secret=secret
    )
    assert routed["status"] == "settled", routed
    return filled["channel_id"], paid["fee_msat"] + 20_000


def test_aliases_are_shown_as_text_in_every_form(monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")

    async def story(town):
        await town.pay_both_ways()
        await town.pay(town.bob, town.carol)
        commands = (daily.peers, daily.channels, daily.payments, routing.fees, history.forwards)
        for command, options in (*((command, {}) for command in commands), (profit, {"last": "all"})):
            narrow = await lnnode(town.bob.ask, command, out=Terminal, **options)
            assert PRINTED in narrow, narrow
            assert max(map(len, narrow.splitlines())) <= 80, narrow
        rows = csv.DictReader(io.StringIO(await lnnode(town.bob.ask, profit, last="all", as_csv=True)))
        assert {row["peer_alias"] for row in rows} == {"alice", f"'{PRINTED}"}

    in_a_splice_town(story, carol={"alias": HOSTILE})


def test_an_upgraded_database_has_its_forwards_and_rebalances_and_says_what_it_lacks():
    async def story(town):
        await town.pay_both_ways()
        filled, fee_msat = await rebalance(town)
        before = await town.bob.ask("profit")
        await town.bob.stop()
        with sqlite3.connect(town.bob.directory / DATABASE) as db:
            for step in MIGRATIONS[8]:
                if isinstance(step, str) and step.startswith("CREATE TABLE"):
                    db.execute(f"DROP TABLE {step.split()[2]}")
            db.execute("ALTER TABLE not_forwarded DROP COLUMN lacks_liquidity")
            db.execute("DELETE FROM meta WHERE key LIKE 'observation%'")
            db.execute("PRAGMA user_version=8")
        db.close()
        upgraded_s = town.world.now()
        await town.bob.start()
        await elapse(3)
        after = await town.bob.ask("profit")
        assert after["total"] == before["total"]
        assert {row["channel_id"]: row["rebalance_fee_msat"] for row in after["channels"]} == {
            filled: fee_msat,
            town.channel_id: 0,
        }
        assert (
            after["total"]["earned_msat"] == 1_000 * total(await exported(town.bob.ask), what="forwards") > 0
        )
        assert before["recorded_since_s"] is None
        assert after["recorded_since_s"] == pytest.approx(upgraded_s, abs=3)
        earlier = await town.bob.ask("profit", until_s=upgraded_s)
        assert [(row["observed_s"], row["capital_sat"]) for row in earlier["channels"]] == [(0, None)] * 2
        assert "missed forwards are unknown before" in await lnnode(town.bob.ask, profit, last="all")

    in_a_splice_town(story)
