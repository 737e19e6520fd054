"""The built-in wallet where coins are not what they seem: evicted, rejected, made up, or in another wallet."""

from contextlib import suppress

import pytest
from structlog.testing import capture_logs
from wallets import ONLY_BUILTIN, answer

from node.backend.chain.bitcoind.client import BitcoindClient
from node.backend.chain.bitcoind.rpc import BitcoindRpc
from node.bitcoin.block import parse_transaction, serialize_transaction
from node.bitcoin.transaction import TxIn, TxOut, parse
from node.config.wallet import WalletConfig
from node.crypto.hashes import sha256
from node.errors import Refused
from node.wallet.keys import KeyPath

pytestmark = [ONLY_BUILTIN, pytest.mark.parametrize("ledger", ["embedded"], indirect=True)]
PREIMAGE = b"p" * 32


class Fallback(BitcoindClient):
    is_trusted = False


async def balance(rig):
    shown = await rig.ask("wallet")
    return shown["confirmed_sat"], shown["unconfirmed_sat"]


async def withdraw(rig):
    payee = rig.ledger.rpc("getnewaddress")
    return (await rig.ask("withdraw", address=payee, amount_sat=300_000, feerate_per_kw=253))["txid"]


async def fund(rig):
    opened = await rig.ask("open", node_id=rig.bob.node_id.hex(), funding_sat=300_000, feerate_per_kw=253)
    return opened["funding_txid"]


async def entry(rig, txid):
    (found,) = [each for each in await rig.ask("transactions") if each["txid"] == txid]
    return found


async def evicted(rig, *spends, other_sat=()):
    """An HTLC of Alice's is at stake, and the wallet's large UTXO is held by transactions that the mempool rejects."""
    await rig.bench.open_from(rig.alice)
    await rig.bench.open_from(rig.bob)
    invoice = await rig.ask(
        "invoice", amount_msat=100_000_000, hold=True, payment_hash=sha256(PREIMAGE).hex()
    )
    await rig.pay_us(rig.alice, invoice["bolt11"])
    rig.ledger.give(1_000_000, *other_sat)
    txids = [await spend(rig) for spend in spends]
    await balance(rig)
    rig.ledger.fill_mempool(20)
    rig.ledger.evict(txids[0])
    return txids


def spent_in_mempool(rig):
    raws = (rig.ledger.rpc("getrawtransaction", each) for each in rig.ledger.rpc("getrawmempool"))
    return {each.outpoint for raw in raws for each in parse(bytes.fromhex(raw)).inputs}


def inputs_of(rig, txid):
    known = rig.bench.backend.wallet.tracker.known[bytes.fromhex(txid)[::-1]]
    return {each.outpoint for each in known.tx.inputs}


async def force_close(rig):
    channel_id = rig.id_of(rig.alice)
    await rig.leave(rig.alice)
    await rig.ask("settle", preimage=PREIMAGE.hex())
    await rig.ask("forceclose", channel_id=channel_id)
    with suppress(Refused):  # where the wallet has no UTXO for it
        await rig.ask("bump", channel_id=channel_id, feerate_per_kw=10_000)
    await rig.seen()


@pytest.mark.parametrize("other_sat", [(), (3_000,)], ids=["no other UTXO", "one too small"])
async def test_a_fee_bump_takes_the_input_of_an_evicted_withdrawal_as_a_last_resort(rig, other_sat):
    (txid,) = await evicted(rig, withdraw, other_sat=other_sat)
    with capture_logs() as lines:
        await force_close(rig)
        await balance(rig)
    assert inputs_of(rig, txid) <= spent_in_mempool(rig)
    assert (await entry(rig, txid))["replaced"]
    assert [each["txid"] for each in lines if each["event"] == "withdrawal_replaced"] == [txid]
    await rig.restart()
    assert await answer(rig.bench, rig.bench.backend.wallet.unconfirmed_txids()) == []
    rig.ledger.fill_mempool(0)
    await rig.blocks()
    shown = await entry(rig, txid)
    assert (shown["replaced"], shown["confirmations"] > 0) == (True, False)


async def test_a_fee_bump_leaves_an_evicted_withdrawal_alone_while_another_utxo_will_do(rig):
    (txid,) = await evicted(rig, withdraw)
    rig.ledger.fill_mempool(0)
    rig.ledger.rpc("sendtoaddress", rig.ledger.builtin.address(), 0.05)
    rig.ledger.mine()
    rig.ledger.fill_mempool(20)
    await force_close(rig)
    assert len(rig.ledger.rpc("getrawmempool")) == 2
    assert not inputs_of(rig, txid) & spent_in_mempool(rig)
    assert not (await entry(rig, txid))["replaced"]
    rig.ledger.fill_mempool(0)


@pytest.mark.parametrize("spends", [(fund,), (withdraw, fund)], ids=["funding", "its parent"])
async def test_no_fee_bump_takes_what_an_evicted_funding_needs_and_the_alarm_names_it(rig, spends):
    txids = await evicted(rig, *spends)
    await force_close(rig)
    await rig.blocks(empty=True)
    assert not inputs_of(rig, txids[0]) & spent_in_mempool(rig)
    await answer(rig.bench, rig.bench.backend.chain.reserve.look())
    (alarm,) = [each for each in await rig.ask("alarms") if "anchor reserve" in each["text"]]
    assert f"funding {txids[-1]}" in alarm["text"]
    assert "`lnnode address`" in alarm["remedy"]
    assert "abandon" not in alarm["remedy"]
    rig.ledger.fill_mempool(0)
    await rig.blocks(2)


async def test_the_reserve_alarm_names_an_evicted_withdrawal(rig):
    (txid,) = await evicted(rig, withdraw)
    await answer(rig.bench, rig.bench.backend.chain.reserve.look())
    (alarm,) = [each for each in await rig.ask("alarms") if "anchor reserve" in each["text"]]
    assert f"`lnnode abandon {txid}`" in alarm["remedy"]
    rig.ledger.fill_mempool(0)
    await rig.blocks(2)


async def test_the_change_of_a_rejected_funding_is_not_spendable(rig):
    rig.ledger.give(1_000_000)
    rig.ledger.failing["sendrawtransaction"] = -26
    await fund(rig)
    await rig.seen()
    before = await balance(rig)
    assert before[0] == 0 < before[1]
    await rig.restart()
    assert await balance(rig) == before
    rig.ledger.failing.clear()
    await rig.blocks(2)


async def test_a_deposit_that_only_a_fallback_reports_counts_once_it_confirms(rig):
    client = Fallback(BitcoindRpc(rig.ledger, lambda: ("", "")))
    rig.ledger.client = lambda _: client
    await rig.restart()
    backend, script = rig.bench.backend, rig.ledger.builtin.keys.script(KeyPath("bech32", False, 0))
    made_up = serialize_transaction(2, [TxIn(b"\x01" * 32, 0, 0)], [TxOut(9_000_000, script)], 0)
    backend.wallets.transaction(parse_transaction(made_up))
    rig.ledger.rpc("sendtoaddress", rig.ledger.builtin.address(), 0.01)
    assert (await balance(rig), await rig.ask("transactions")) == ((0, 0), [])
    await rig.blocks()
    assert await balance(rig) == (1_000_000, 0)
    rig.ledger.rpc("sendtoaddress", rig.ledger.builtin.address(), 0.02)
    assert await balance(rig) == (1_000_000, 0)
    client.is_trusted = True
    assert await balance(rig) == (1_000_000, 2_000_000)


@pytest.mark.parametrize(("kind", "is_told"), [("", True), ("builtin", False)])
async def test_an_old_seed_without_a_database_is_told_of_bitcoinds_wallet(rig, kind, is_told):
    await rig.lose_disk()
    rig.bench.changes["wallet"] = WalletConfig(kind=kind)
    rig.ledger.wallet = None  # the client names none
    with capture_logs() as lines:
        await rig.bench.start()
    assert any(each["event"] == "wallet_assumed" for each in lines) == is_told
