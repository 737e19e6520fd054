"""From bitcoind's wallet to the built-in one, with a channel open, on both chains."""

import asyncio
import shutil
from itertools import count

import pytest
from backend_bench import Bench, Crash
from chain_rig import Rig
from crash_story import DoomedStore
from databases import PostgresPlace
from in_process_cli import exported, lnnode, total, wallet_sat
from ledgers import EmbeddedLedger
from wallets import Watcher, answer, setting

from node.channel import events as ev
from node.channel.feerates import for_close
from node.channel.model import ChannelLifecycle
from node.errors import AlreadyDone, Refused
from node.operations.wallet import wallet
from node.operations.wallet_upkeep import migrate_wallet
from node.schema.opening import ChannelOptions

EMBEDDED = pytest.mark.parametrize("ledger", ["embedded"], indirect=True)
RESERVE_SAT, MAX_FEES_SAT, MAX_BLOCKS = 10_000, 2_000, 5


async def with_channel(rig, *amounts_sat):
    """The peer funds it, so the wallet has just these UTXOs."""
    rig.ledger.give(*amounts_sat)
    await rig.seen()
    await rig.bench.open_from(rig.alice)


async def migration(rig):
    await rig.bench.until(lambda: not rig.bench.backend.migration._due.is_set())
    await rig.bench.until(lambda: not rig.bench.backend.migration._one.locked())
    return (await rig.ask("walletstatus"))["migration"]


async def move(rig):
    """The wallet in use has its reserve at every block."""
    for _ in range(MAX_BLOCKS):
        shown = await migration(rig)
        assert (await rig.ask("wallet"))["confirmed_sat"] >= RESERVE_SAT
        if shown["state"] == "watching" and not shown["left_sat"]:
            return shown
        await rig.blocks()
    raise AssertionError(shown)


async def assert_moved(rig, sat):
    held_sat = (await rig.ask("wallet"))["confirmed_sat"]
    assert (await rig.ask("walletstatus"))["kind"] == "builtin"
    assert (rig.ledger.balance(), held_sat) == (0, Watcher(rig.bench).sat_on(rig.ledger))
    assert 0 < sat - held_sat < MAX_FEES_SAT


@pytest.mark.parametrize("amounts_sat", [(500_000,), (30_000, 200_000, 270_000)], ids=["one UTXO", "three"])
async def test_the_coins_move_and_the_channel_stays(rig, amounts_sat):
    await with_channel(rig, *amounts_sat)
    printed = await lnnode(rig.ask, migrate_wallet, wait=False, yes=True)
    assert "moving the anchor reserve first" in printed
    if len(amounts_sat) > 1:
        assert [(each["sat"], each["confirmations"] > 0) for each in await rig.ask("coins")] == [
            (30_000, True)
        ]
    assert "which the recovery words do not cover" in await lnnode(rig.ask, wallet)
    with pytest.raises(Refused, match="still on their way"):
        await rig.ask("finishmigration")
    assert (await move(rig))["needed_by"] == []
    await assert_moved(rig, 500_000)
    assert rig.channel(rig.alice).phase is ChannelLifecycle.NORMAL
    rows = await exported(rig.ask)
    assert total(rows, "wallet_sat") == await wallet_sat(rig.ask)
    assert (total(rows, what="deposit"), total(rows, what="withdrawal")) == (500_000, 0)

    await rig.ask("finishmigration")
    rig.ledger.rpc("unloadwallet", wallet=rig.ledger.wallet)
    rig.ledger.failing["loadwallet"] = -18
    await rig.restart()
    await rig.meet(rig.bob)
    await rig.bench.open_to(rig.bob, 300_000, 0)
    assert (await rig.ask("walletstatus"))["migration"] is None
    assert not [each for each in await rig.ask("alarms") if "wallet" in each["text"]]


async def test_what_still_pays_the_old_wallet_is_named_and_swept(rig):
    rig.ledger.give(600_000, 400_000)
    await rig.seen()
    deposit, closing = [(await rig.ask("newaddress"))["address"] for _ in range(2)]
    options = ChannelOptions(close_address=closing)
    opened = await rig.ask(
        "open", node_id=rig.bob.node_id.hex(), funding_sat=300_000, announce=False, options=options
    )
    await rig.ask("migratewallet")
    await rig.bench._confirm(rig.bob)
    (reason,) = (await move(rig))["needed_by"]
    assert opened["channel_id"] in reason
    with pytest.raises(Refused, match="upfront shutdown script"):
        await rig.ask("finishmigration")

    rig.ledger.rpc("sendtoaddress", deposit, 0.002)
    await rig.ask("close", channel_id=opened["channel_id"])
    await rig.bench.until(lambda: len(rig.ledger.rpc("getrawmempool")) == 2)
    await rig.restart()
    assert "cooperative close" in " ".join((await migration(rig))["needed_by"])
    await rig.blocks()
    await move(rig)
    assert rig.ledger.balance() == 0
    assert 0 < 1_200_000 - (await rig.ask("wallet"))["confirmed_sat"] < 2 * MAX_FEES_SAT


@EMBEDDED
async def test_a_close_after_the_move_pays_the_built_in_wallet(rig):
    rig.ledger.give(500_000)
    await rig.seen()
    await rig.bench.open_to(rig.bob, 300_000, 0)
    await rig.ask("migratewallet")
    await move(rig)
    before_sat = (await rig.ask("wallet"))["confirmed_sat"]
    rig.bob.do(rig.bob.half, ev.StartMutualClose(7, b"", for_close(rig.bob.channel, rig.bob.policy)))
    await rig.bench.until(lambda: rig.ledger.rpc("getrawmempool"))
    assert rig.ledger.balance() == 0
    await rig.blocks()
    assert (await rig.ask("wallet"))["confirmed_sat"] > before_sat + 300_000 - MAX_FEES_SAT


@EMBEDDED
async def test_a_funding_keeps_its_wallet_and_its_inputs(rig):
    await with_channel(rig, 500_000, 400_000, 300_000)
    rig.ledger.failing["sendrawtransaction"] = -26
    opened = await rig.ask("open", node_id=rig.bob.node_id.hex(), funding_sat=450_000, announce=False)
    rig.ledger.failing.clear()
    (transfer,) = (await rig.ask("migratewallet"))["txids"]
    for _ in range(2):
        rig.ledger.mine_only(
            *[bytes.fromhex(rig.ledger.rpc("getrawtransaction", transfer))] if transfer else []
        )
        transfer = None
        await rig.seen()
        await migration(rig)
    assert opened["funding_txid"] in rig.ledger.rpc("getrawmempool")
    await rig.bench._confirm(rig.bob)
    await move(rig)
    await assert_moved(rig, 750_000)


async def test_an_evicted_transfer_is_sent_again_and_a_frozen_utxo_stays(rig):
    await with_channel(rig, 30_000, 200_000, 70_000)
    (frozen,) = (
        f"{each['txid']}:{each['output']}" for each in await rig.ask("coins") if each["sat"] == 70_000
    )
    await rig.ask("lease", coin=frozen, holder="me")
    (transfer,) = (await rig.ask("migratewallet"))["txids"]
    rig.ledger.evict(transfer)
    await rig.blocks(empty=True)
    assert (await migration(rig))["txids"] == rig.ledger.rpc("getrawmempool") == [transfer]
    for _ in range(2):
        await rig.blocks()
        shown = await migration(rig)
    assert (shown["state"], shown["left_sat"]) == ("watching", 70_000)
    await rig.ask("release", coin=frozen, holder="me")
    await rig.blocks()
    await move(rig)
    await assert_moved(rig, 300_000)


@EMBEDDED
async def test_a_feerate_that_would_eat_the_reserve_holds_it_up(rig):
    await with_channel(rig, 30_000)
    shown = await rig.ask("migratewallet", feerate_per_kw=20_000)
    assert (shown["state"], shown["txids"]) == ("funding_reserve", [])
    assert any("use a lower feerate" in each["text"] for each in await rig.ask("alarms"))
    await rig.ask("migratewallet", feerate_per_kw=300)
    await move(rig)
    await assert_moved(rig, 30_000)


@pytest.mark.parametrize("what", ["withdrawal", "funding"])
async def test_it_is_not_finished_while_a_transaction_outside_the_mempool_holds_coins(rig, what):
    rig.ledger.give(500_000)
    await rig.seen()
    if what == "withdrawal":
        txid = (await rig.ask("withdraw", address=rig.ledger.rpc("getnewaddress"), amount_sat=9_000))["txid"]
        rig.ledger.evict(txid)
    else:
        rig.ledger.failing["sendrawtransaction"] = -26
        opened = await rig.ask("open", node_id=rig.bob.node_id.hex(), funding_sat=90_000, announce=False)
        txid = opened["funding_txid"]
        rig.ledger.restart("-walletbroadcast=0")  # which forgets the locks
        await answer(rig.bench, rig.bench.backend.chain.use_builtin_wallet())
    await rig.ask("migratewallet")
    with pytest.raises(Refused, match=txid):
        await rig.ask("finishmigration")


@EMBEDDED
@pytest.mark.parametrize("why", ["frozen", "high feerate"])
async def test_it_is_not_finished_while_coins_worth_moving_are_left(rig, why):
    rig.ledger.give(70_000)
    await rig.seen()
    if why == "frozen":
        (coin,) = await rig.ask("coins")
        await rig.ask("lease", coin=f"{coin['txid']}:{coin['output']}", holder="me")
    await rig.ask("migratewallet", feerate_per_kw=300 if why == "frozen" else 50_000)
    with pytest.raises(Refused, match="70000 sat"):
        await rig.ask("finishmigration")


@EMBEDDED
@pytest.mark.parametrize("database", ["lost", "older copy"])
async def test_a_move_that_the_database_has_forgotten_is_repeated_and_finds_the_coins(
    rig, tmp_path, database
):
    rig.ledger.give(500_000)
    await rig.seen()
    await rig.bench.drop()
    shutil.copy(rig.bench.directory / "db.sqlite", tmp_path / "copy")
    await rig.bench.start()
    await rig.ask("migratewallet")
    await rig.blocks(2)
    await rig.lose_disk()
    if database == "older copy":
        shutil.copy(tmp_path / "copy", rig.bench.directory / "db.sqlite")
    await rig.bench.start(accept_older=database == "older copy")
    await rig.restart()
    assert (await rig.ask("walletstatus"))["kind"] == "bitcoind"
    await rig.ask("migratewallet")
    await rig.bench.until(lambda: rig.bench.backend.wallet.progress.rescan_next is None)
    await assert_moved(rig, 500_000)


@pytest.mark.parametrize("ledger", ["core"], indirect=True)
async def test_a_locked_wallet_is_refused_before_anything_changes(rig):
    rig.ledger.rpc("encryptwallet", "secret", wallet=rig.ledger.wallet)
    with pytest.raises(Refused, match="walletpassphrase"):
        await rig.ask("migratewallet")
    with pytest.raises(AlreadyDone, match="no migration"):
        await rig.ask("finishmigration")
    assert rig.bench.backend.wallets.builtin is None


@pytest.mark.parametrize("before", [True, False], ids=["before", "after"])
async def test_killed_at_every_commit(tmp_path, before):
    for commit in count(1):
        ledger = EmbeddedLedger()
        try:
            if not await killed(await Rig.start(ledger, tmp_path / str(commit)), commit, before):
                break
        finally:
            ledger.end()
    assert commit > 4


async def killed(rig, commit, before) -> bool:
    bench = rig.bench
    await with_channel(rig, 30_000, 470_000)
    await bench.drop()
    await bench.start(store := DoomedStore(bench.directory / "db.sqlite"))
    await rig.seen()
    store.left, store.before = commit, before

    async def story():
        await rig.ask("migratewallet")
        await move(rig)

    telling = asyncio.ensure_future(story())
    await bench.until(lambda: telling.done() or bench.runtime.failures)
    telling.cancel()
    await asyncio.wait([telling])
    failures = list(bench.runtime.failures)
    assert all(isinstance(each, Crash) for each in failures)
    await rig.restart()
    if (await rig.ask("walletstatus"))["migration"] is None:
        assert (commit, before, rig.ledger.rpc("getrawmempool")) == (1, True, [])
        await rig.ask("migratewallet")
    await move(rig)
    await assert_moved(rig, 500_000)
    assert len(await rig.ask("coins")) == 2, "no transfer was made twice"
    await bench.drop()
    return bool(failures)


@EMBEDDED
async def test_a_move_on_postgresql_goes_on_after_a_restart(ledger, tmp_path, postgres):
    place = PostgresPlace(url := postgres.database())
    bench = Bench(tmp_path, ledger, database=url, **setting("bitcoind"))
    rig = Rig(await bench.start(place.open()))
    await rig.meet(rig.alice)
    await with_channel(rig, 30_000, 470_000)
    await lnnode(rig.ask, migrate_wallet, wait=False, yes=True)
    await bench.drop()
    await bench.start(place.open())
    await move(rig)
    await assert_moved(rig, 500_000)
    await bench.drop()
