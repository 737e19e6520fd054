"""The commands for coin control, fee bumps and rescans, against a backend with either wallet."""

import json
import re
from functools import partial

import pytest
from in_process_cli import Terminal, lnnode
from wallets import ON_BOTH_WALLETS, ONLY_BITCOIND, ONLY_BUILTIN, scanned

from lndapi.events import EventFanout
from lndapi.handlers.transactions import remove_transaction
from lndapi.node import HandlerContext
from lndapi.protos.walletkit_pb2 import GetTransactionRequest
from node.doctor.finding import Severity
from node.doctor.wallet import under_way
from node.errors import DoesNotExist, Invalid, Refused
from node.operations import coins, wallet, wallet_upkeep

pytestmark = pytest.mark.parametrize("ledger", ["embedded"], indirect=True)


@pytest.fixture
async def run(rig):
    rig.ledger.give(500_000, 200_000)
    await rig.seen()
    return partial(lnnode, rig.ask)


def txid_in(printed):
    return re.search(r"\b[0-9a-f]{64}\b", printed)[0]


async def withdrawal(rig, run, **options):
    to = rig.ledger.rpc("getnewaddress")
    return txid_in(await run(wallet.withdraw, to, "100k", yes=True, **options))


@ON_BOTH_WALLETS
async def test_a_withdrawal_is_replaced_and_keeps_its_label(rig, run, monkeypatch):
    first = await withdrawal(rig, run, label="rent \x1b[31m")
    with pytest.raises(Refused, match="the limit is 100"):
        await run(coins.bump_tx, first, 30, max_fee="100", yes=True)
    second = txid_in(await run(coins.bump_tx, first, 30, yes=True))
    assert rig.ledger.rpc("getrawmempool") == [second]
    listed = await run(coins.transactions)
    assert re.search(rf"{first} .* replaced ", listed)
    assert re.search(rf"{second} +-10\d,\d+ +[\d,]+ +0 +rent \\x1b", listed)
    await run(coins.label, second, "March")
    monkeypatch.setenv("COLUMNS", "80")
    narrow = await run(coins.coins, out=Terminal)
    assert "March" in narrow
    assert second in narrow


async def test_a_replacement_costs_at_most_half_of_the_amount_unless_told(rig, run):
    first = await withdrawal(rig, run)
    with pytest.raises(Refused, match="the limit is 50000"):
        await run(coins.bump_tx, first, 380, yes=True)
    second = txid_in(await run(coins.bump_tx, first, 380, max_fee="90k", yes=True))
    assert rig.ledger.rpc("getrawmempool") == [second]


@ON_BOTH_WALLETS
async def test_a_funding_and_a_deposit_get_a_child(rig, run):
    opened = await rig.ask("open", node_id=rig.bob.node_id.hex(), funding_sat=300_000, announce=False)
    deposit = rig.ledger.rpc("sendtoaddress", (await run(wallet.address, taproot=True)).strip(), 0.001)
    with pytest.raises(Invalid, match="applies to RBF"):
        await run(coins.bump_tx, deposit, 40, less_fee=True, yes=True)
    with pytest.raises(Refused, match="cannot be abandoned"):
        await run(coins.abandon, opened["funding_txid"], yes=True)
    parents = [opened["funding_txid"], deposit]
    children = [txid_in(await run(coins.bump_tx, each, 40, yes=True)) for each in parents]
    assert set(rig.ledger.rpc("getrawmempool")) == {*parents, *children}
    with pytest.raises(DoesNotExist, match="no such transaction"):
        await run(coins.bump_tx, "00" * 32, 40, yes=True)


@ON_BOTH_WALLETS
async def test_a_frozen_utxo_is_not_spent(rig, run):
    (large,) = re.findall(r"(\S+) +500,000", await run(coins.coins))
    await run(coins.freeze, large)
    assert re.search(f"{large} .* frozen", await run(coins.coins))
    with pytest.raises(Refused):
        await run(wallet.withdraw, rig.ledger.rpc("getnewaddress"), "300k", yes=True)
    await run(coins.unfreeze, large)
    await withdrawal(rig, run, coin=[large])
    assert large not in await run(coins.coins)


@ONLY_BUILTIN
@pytest.mark.parametrize("through", ["lnnode", "lnd-api"])
async def test_an_abandoned_withdrawal_frees_its_utxo(rig, run, through):
    sent = await withdrawal(rig, run)
    with pytest.raises(Refused, match="cannot be abandoned"):
        await run(coins.abandon, sent, yes=True)
    rig.ledger.failing["sendrawtransaction"] = -26
    rig.ledger.evict(sent)
    if through == "lnnode":
        await run(coins.abandon, sent, yes=True)
    else:
        await remove_transaction(
            HandlerContext(rig.ask, EventFanout(rig.ask)), GetTransactionRequest(txid=sent)
        )
    assert re.search("confirmed +700,000 sat", await run(wallet.wallet))


@ONLY_BUILTIN
async def test_the_doctor_names_a_reserve_of_too_few_utxos_until_it_is_split(rig):
    rig.ledger.give(500_000)
    for peer in (rig.alice, rig.bob):
        await rig.bench.open_from(peer)
    await rig.bench.backend.chain.reserve.look()
    (finding,) = under_way(await rig.ask("walletstatus"))
    assert (finding.level, "split-reserve" in finding.text) == (Severity.GOOD, True)
    await lnnode(rig.ask, coins.split_reserve, yes=True)
    await rig.blocks()
    await rig.bench.backend.chain.reserve.look()
    assert not list(under_way(await rig.ask("walletstatus")))


@ONLY_BUILTIN
async def test_descriptors_find_the_coins_and_hold_no_secret(rig, run):
    lines = (await run(wallet_upkeep.descriptors)).split()
    assert [each["desc"] for each in json.loads(await run(wallet_upkeep.descriptors, core=True))] == lines
    assert len(scanned(rig.ledger, lines, 20)) == 2
    assert "prv" not in "".join(each.partition("]")[2][:4] for each in lines)


@ONLY_BUILTIN
async def test_a_stalled_rescan_shows_everywhere(rig, run):
    with pytest.raises(Invalid, match="from_height"):
        await run(wallet_upkeep.rescan, from_height=10_000)
    rig.ledger.failing["getblock"] = -1
    await run(wallet_upkeep.rescan, from_height=50, wait=False)
    await rig.bench.until(lambda: rig.bench.backend.wallet.progress.failure)
    rig.bench.runtime.time_s += 60  # readers wait for a rescan that has just begun
    assert re.search(r"rescan +0%, at block 50 of 111.*stalled", await run(wallet.wallet))
    assert any("rescan is stalled at block 50" in each["text"] for each in await rig.ask("alarms"))
    assert "rescanning" in next(under_way(await rig.ask("walletstatus"))).text
    rig.ledger.failing.clear()
    await rig.restart()
    await rig.bench.until(lambda: rig.bench.backend.wallet.progress.rescan_next is None)
    assert "the wallet has 700,000 sat" in await run(wallet_upkeep.rescan, from_height=111)


@ONLY_BITCOIND
async def test_a_rescan_of_bitcoinds_wallet_is_left_to_bitcoind(run):
    with pytest.raises(Refused, match="rescanblockchain"):
        await run(wallet_upkeep.rescan)
