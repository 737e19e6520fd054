"""Transactions that lose an input to another one: fundings, the versions of a withdrawal, and PSBTs."""

import asyncio
from functools import partial

import pytest
from fee_bump_steps import mempool, two_channels
from ledgers import sat
from msgspec.structs import replace
from stale_copy import roll_back, snapshot
from structlog.testing import capture_logs
from wallets import ON_BOTH_WALLETS, ONLY_BUILTIN, answer

from lndapi.handlers.pending import summary
from lndapi.protos.lightning_pb2 import ChannelCloseSummary
from node.bitcoin.block import parse_transaction, serialize_transaction
from node.bitcoin.transaction import TxIn, TxOut, parse
from node.channel.deadlines import CLOSE_FOR_FULFILLED_BLOCKS
from node.channel.onchain.spends import IRREVOCABLE_BLOCKS
from node.errors import Refused
from node.schema.opening import ChannelRequest

EMBEDDED = pytest.mark.parametrize("ledger", ["embedded"], indirect=True)


def raw(ledger, txid):
    return bytes.fromhex(ledger.rpc("getrawtransaction", txid))


def paying(ledger, coin, address, fee_sat):
    """Signed by the miner's wallet: 2,000,000 sat of one UTXO to the address, and change."""
    left_sat = sat(coin["amount"]) - fee_sat - 2_000_000
    outputs = [{address: 0.02}, {ledger.rpc("getnewaddress"): left_sat / 1e8}]
    bare = ledger.rpc("createrawtransaction", [{"txid": coin["txid"], "vout": coin["vout"]}], outputs)
    return ledger.rpc("signrawtransactionwithwallet", bare)["hex"]


def largest(ledger):
    return max(ledger.rpc("listunspent"), key=lambda each: each["amount"])


def change_of(ledger, txid):
    return {"txid": txid, "vout": 1, "amount": parse(raw(ledger, txid)).outputs[1].sat / 1e8}


async def alarms(rig, word):
    return [each for each in await rig.ask("alarms") if word in each["text"]]


async def funded_by_a_deposit(rig, conflict="deposit"):
    """The funding's txid, and a transaction that double-spends the deposit or its parent."""
    ledger = rig.ledger
    ledger.give(5_000_000)
    await rig.seen()
    coin = first = largest(ledger)
    if conflict == "its parent":
        parent = ledger.rpc("sendrawtransaction", paying(ledger, first, ledger.rpc("getnewaddress"), 1_000))
        coin = change_of(ledger, parent)
    ledger.rpc("sendrawtransaction", paying(ledger, coin, ledger.address(), 1_000))
    coins = [f"{each['txid']}:{each['output']}" for each in await rig.ask("coins")]
    opened = await rig.ask("open", node_id=rig.bob.node_id.hex(), funding_sat=4_000_000, coins=coins)
    await rig.seen()
    return opened["funding_txid"], bytes.fromhex(paying(ledger, first, ledger.rpc("getnewaddress"), 90_000))


async def spend_elsewhere(rig, outpoint, coin_sat):
    """As another wallet with the node's keys would."""
    wallet = rig.bench.backend.wallet
    output = TxOut(coin_sat - 20_000, await answer(rig.bench, wallet.new_script()))
    return await answer(rig.bench, wallet.sign(serialize_transaction(2, [TxIn(*outpoint)], [output], 0), {}))


async def withdraw(rig, amount_sat, **options):
    payee = rig.ledger.rpc("getnewaddress")
    return (await rig.ask("withdraw", address=payee, amount_sat=amount_sat, **options))["txid"]


@ON_BOTH_WALLETS
@pytest.mark.parametrize(("conflict", "is_down"), [("deposit", False), ("its parent", True)])
async def test_a_double_spent_funding_frees_its_other_inputs(rig, conflict, is_down):
    funding, rival = await funded_by_a_deposit(rig, conflict)
    if is_down:
        await rig.bench.drop()
    rig.ledger.mine_only(rival)
    if is_down:
        await rig.bench.start()
    await rig.blocks()
    (alarm,) = await alarms(rig, "double-spent")
    assert funding in alarm["text"]
    assert await withdraw(rig, 4_500_000) in rig.ledger.rpc("getrawmempool")
    await rig.mine(IRREVOCABLE_BLOCKS - 3)
    await rig.restart()
    assert len(await rig.ask("channels")) == 1
    await rig.blocks()
    assert (await rig.ask("channels"), await alarms(rig, "double-spent")) == ([], [])
    (past,) = await rig.ask("channeldetails", closed=True)
    assert await rig.ask("channeldetails", closed=True, node_id=past["node_id"]) == [past]
    assert await rig.ask("channeldetails", closed=True, node_id=rig.bench.backend.node_id.hex()) == []
    assert (past["state"], summary(past).close_type) == ("abandoned", ChannelCloseSummary.FUNDING_CANCELED)
    assert not rig.bench.backend.chain.conflicts._ancestors


@EMBEDDED
@ONLY_BUILTIN
async def test_a_funding_that_confirms_while_its_ancestors_are_read_depends_on_no_coinbase_input(rig):
    """Every coinbase has the same input, so the next block would count as a double spend."""
    ledger, conflicts = rig.ledger, rig.bench.backend.chain.conflicts
    ledger.node.txindex = True
    signed = paying(ledger, largest(ledger), ledger.rpc("getnewaddress"), 1_000)
    funding = parse_transaction(raw(ledger, ledger.rpc("sendrawtransaction", signed)))
    await rig.blocks()
    await answer(rig.bench, conflicts.note_ancestors(funding))
    assert conflicts._ancestors[funding.txid] == {}


@ON_BOTH_WALLETS
async def test_a_reorg_of_the_conflict_revives_the_funding(rig):
    funding, rival = await funded_by_a_deposit(rig)
    ledger = rig.ledger
    (deposit,) = (raw(ledger, each) for each in ledger.rpc("getrawmempool") if each != funding)
    funding_tx = raw(ledger, funding)
    ledger.mine_only(rival)
    await rig.blocks()
    assert await alarms(rig, "double-spent")
    ledger.rpc("invalidateblock", ledger.rpc("getblockhash", rig.height - 1))
    ledger.mine_only(deposit)
    ledger.mine_only()
    await rig.blocks(empty=True)
    assert not await alarms(rig, "double-spent")
    assert raw(ledger, funding) == funding_tx
    await rig.blocks()
    assert rig.channel(rig.bob).depth == 1


@ON_BOTH_WALLETS
async def test_a_double_spent_funding_that_no_mempool_ever_had_frees_its_other_inputs(rig):
    rig.ledger.failing["sendrawtransaction"] = -26
    _, rival = await funded_by_a_deposit(rig)
    rig.ledger.failing.clear()
    rig.ledger.mine_only(rival)
    await rig.blocks()
    assert await withdraw(rig, 4_500_000) in rig.ledger.rpc("getrawmempool")


@ONLY_BUILTIN
@EMBEDDED
async def test_a_zero_conf_channel_with_a_double_spent_funding_takes_no_htlc_and_fails_its_own(rig):
    ledger, bob, terms = rig.ledger, rig.bob, rig.bob.terms
    bob.terms = lambda node_id: replace(terms(node_id), allows_zero_conf=True)
    ledger.give(3_000_000)
    await rig.seen()
    order = {"node_id": bob.node_id.hex(), "funding_sat": 1_000_000, "announce": False, "zero_conf": True}
    (spent,) = parse(raw(ledger, (await rig.ask("open", **order))["funding_txid"])).inputs
    keysend = partial(rig.ask, "keysend", node_id=bob.node_id.hex(), amount_msat=50_000_000)
    paying = asyncio.ensure_future(rig.bench.backend.commands.keysend(**keysend.keywords))
    await rig.bench.until(lambda: bool(bob.receives))
    ledger.mine_only(await spend_elsewhere(rig, spent.outpoint, 3_000_000))
    await rig.blocks()
    assert (await keysend())["status"] == "failed"
    assert len(bob.channel.received) == 1
    await rig.mine(IRREVOCABLE_BLOCKS)
    assert (await answer(rig.bench, paying))["status"] == "failed"
    assert await rig.ask("channels") == []


@ONLY_BUILTIN
@EMBEDDED
async def test_an_evicted_deposit_is_broadcast_again_for_the_funding_that_spends_it(rig):
    funding, _ = await funded_by_a_deposit(rig)
    (deposit,) = set(rig.ledger.rpc("getrawmempool")) - {funding}
    rig.ledger.evict(deposit)
    await rig.blocks(4)
    assert rig.channel(rig.bob).depth


async def signed_psbt(rig, peer, coin, sat_per_vbyte):
    opened = await rig.ask("openpsbt", channels=[ChannelRequest(peer.node_id.hex(), 2_000_000)])
    outputs = [{each["address"]: each["sat"] / 1e8} for each in opened["outputs"]]
    inputs = [{"txid": coin["txid"], "vout": coin["vout"]}]
    psbt = rig.ledger.rpc("walletcreatefundedpsbt", inputs, outputs, 0, {"fee_rate": sat_per_vbyte})["psbt"]
    return {"open_id": opened["open_id"], "psbt": rig.ledger.rpc("walletprocesspsbt", psbt)["psbt"]}


@ON_BOTH_WALLETS
@pytest.mark.parametrize("first_is", ["published", "being signed", "a child"])
async def test_a_psbt_may_not_conflict_with_another_funding(rig, first_is):
    ledger = rig.ledger
    ledger.give(50_000)
    await rig.seen()
    coin = contested = largest(ledger)
    second = await signed_psbt(rig, rig.bob, contested, 50)
    rival = paying(ledger, contested, ledger.rpc("getnewaddress"), 90_000)
    if first_is == "a child":
        parent = ledger.rpc("sendrawtransaction", paying(ledger, coin, ledger.rpc("getnewaddress"), 1_000))
        coin = change_of(ledger, parent)
    first = await signed_psbt(rig, rig.alice, coin, 2)
    opening = asyncio.ensure_future(rig.bench.backend.commands.fundpsbt(**first))
    if first_is != "being signed":
        await rig.bench.until(opening.done)
    with pytest.raises(Refused, match="is needed by"):
        await rig.ask("fundpsbt", **second)
    funding = (await answer(rig.bench, opening))["funding_txid"]
    with pytest.raises(Refused, match=f"is needed by a funding transaction, {funding}"):
        await rig.ask("broadcast", tx=rival)
    assert funding in ledger.rpc("getrawmempool")
    assert len(await rig.ask("psbtopens")) == 1, "the other wallet may try again"


@ONLY_BUILTIN
@pytest.mark.parametrize("taken", ["added", "original"])
async def test_a_withdrawal_is_replaced_in_all_its_versions_or_in_none(rig, taken):
    ledger = rig.ledger
    ledger.give(1_000_000, 200_000)
    await rig.seen()
    first = await withdraw(rig, 999_700, feerate_per_kw=253)
    (original,) = (each.outpoint for each in parse(raw(ledger, first)).inputs)
    second = (await rig.ask("rbf", txid=first, feerate_per_kw=1_000))["txid"]
    (added,) = {each.outpoint for each in parse(raw(ledger, second)).inputs} - {original}
    outpoint, coin_sat = (added, 200_000) if taken == "added" else (original, 1_000_000)
    rival = await spend_elsewhere(rig, outpoint, coin_sat)
    with capture_logs() as lines:
        rival_txid = ledger.rpc("sendrawtransaction", rival.hex())
        replaced = {each["txid"]: each["replaced"] for each in await rig.ask("transactions")}
    assert (replaced[first], replaced[second]) == (taken == "original", True)
    assert [each["version"] for each in lines if each["event"] == "withdrawal_reverted"] == [first] * (
        taken == "added"
    )
    ledger.evict(rival_txid)
    await rig.restart()
    await rig.ask("wallet")
    await rig.blocks(2)
    paid = {each["txid"] for each in await rig.ask("transactions") if each["confirmations"] > 0}
    assert paid & {first, second} == ({first} if taken == "added" else set())


@ON_BOTH_WALLETS
@pytest.mark.parametrize(("original_sat", "added_sat"), [(1_000_000, 200_000), (200_000, 1_000_000)])
async def test_a_fee_bump_reports_a_withdrawal_as_replaced_only_if_no_version_can_pay(
    rig, original_sat, added_sat
):
    ledger = rig.ledger
    await two_channels(rig, original_sat, added_sat)
    expiry = await rig.owed_by_alice(1, 900_000)
    await rig.mine(expiry - CLOSE_FOR_FULFILLED_BLOCKS - rig.height - 1)
    await rig.seen()
    (coin,) = (f"{c['txid']}:{c['output']}" for c in await rig.ask("coins") if c["sat"] == original_sat)
    first = await withdraw(rig, original_sat - 300, feerate_per_kw=253, coins=[coin])
    first_tx = raw(ledger, first)
    original = {each.outpoint for each in parse(first_tx).inputs}
    second = (await rig.ask("rbf", txid=first, feerate_per_kw=1_000))["txid"]
    ledger.evict(second)
    ledger.fill_mempool(15)
    ledger.sat_per_vbyte = 20
    with capture_logs() as lines:
        await rig.blocks(empty=True)
        await rig.ask("wallet")
    is_taken = any(each.outpoint in original for tx in mempool(rig) for each in tx.inputs)
    reported = {(each["event"], each["txid"]) for each in lines if each["event"].startswith("withdrawal_")}
    lost = {("withdrawal_replaced", first), ("withdrawal_replaced", second)}
    assert reported == (lost if is_taken else {("withdrawal_reverted", second)})
    wanted = await answer(rig.bench, rig.bench.backend.wallet.unconfirmed_txids())
    assert {each[::-1].hex() for each in wanted} & {first, second} == (set() if is_taken else {first})
    ledger.fill_mempool(0)
    if not is_taken:
        assert ledger.rpc("sendrawtransaction", first_tx.hex()) == first


@ONLY_BUILTIN
@pytest.mark.parametrize("restarts", [0, 1])
async def test_deposits_are_found_once_a_peer_proves_the_database_stale(rig, restarts):
    await rig.bench.open_from(rig.alice)
    await rig.bench.open_from(rig.bob)
    await snapshot(rig, rig.alice, rig.bob)
    await rig.forward(b"x" * 32, ahead=200)
    addresses = [(await rig.ask("newaddress"))["address"] for _ in range(25)]
    rig.ledger.rpc("sendtoaddress", addresses[-1], 0.05)
    await rig.blocks(2)
    await roll_back(rig)
    for _ in range(restarts):
        assert (await rig.ask("wallet"))["confirmed_sat"] == 0
        await rig.restart()
    await rig.meet(rig.alice, rig.bob)
    await rig.blocks()
    assert (await rig.ask("wallet"))["confirmed_sat"] == 5_000_000
    assert (await rig.ask("newaddress"))["address"] not in addresses
