"""A node with two bitcoinds and HTLCs at stake, while the one in use fails or the fallback lies."""

import time
from contextlib import ExitStack

import pytest
import wallets
from chain_rig import Rig
from fee_bump_steps import texts_of_alarms, two_channels
from full_blocks import full_blocks, owed_soon, withdraw_all
from ledgers import EmbeddedLedger
from several_bitcoinds import CoreNetwork, EmbeddedNetwork

from lnsim.peers.foreign.driver import find
from node.bitcoin.block import parse_transaction, serialize_transaction
from node.bitcoin.transaction import TxIn, TxOut
from node.channel import events as ev
from node.channel.model import ChannelLifecycle
from node.crypto.hashes import sha256

UTXO_SAT, HTLC_SAT = 1_000_000, 100_000
MAX_FEES_SAT = 10_000


@pytest.fixture
async def rig(request, tmp_path):
    """The node has the built-in wallet, and both of its bitcoinds run with -disablewallet."""
    with ExitStack() as stack:
        if getattr(request, "param", "embedded") == "embedded":
            network = EmbeddedNetwork(EmbeddedLedger())
            stack.callback(network.ledger.end)
        elif (program := find("bitcoind")) is None:
            pytest.skip("needs Bitcoin Core: put bitcoind in PATH, or set BITCOIND")
        else:
            network = CoreNetwork(program, tmp_path, stack)
        made = await Rig.start(network, tmp_path / "node", **wallets.setting("builtin"))
        network.ledger.builtin = wallets.Watcher(made.bench)
        await two_channels(made, UTXO_SAT, UTXO_SAT)
        yield made
        await made.bench.drop()
        await network.runtime.drop()
        await network.end()
    assert not made.bench.runtime.failures + network.runtime.failures


async def fail_over(rig, how="killed"):
    rig.ledger.fail_first(how)
    await rig.bench.until(lambda: rig.ledger.bitcoinds.statuses[1].is_in_use)


async def force_close(rig, peer):
    await rig.ask("forceclose", channel_id=rig.id_of(peer))
    await rig.seen()


@pytest.mark.parametrize(
    ("rig", "how"), [("embedded", "killed"), ("core", "killed"), ("core", "frozen")], indirect=["rig"]
)
@pytest.mark.real_time
async def test_every_output_is_claimed_on_time_when_the_bitcoind_in_use_fails(rig, how, record_property):
    secrets = [sha256(bytes([n])) for n in range(5)]
    for secret in secrets:
        await rig.forward(secret, HTLC_SAT * 1_000, ahead=20)
    timeout_height = rig.height + 20
    await rig.leave(rig.alice)
    for htlc_id, secret in zip(list(rig.bob.channel.received), secrets[:3], strict=False):
        rig.bob.do(rig.bob.half, ev.Fulfill(htlc_id, secret))
    await rig.bench.settle()
    await rig.leave(rig.bob)
    balances_msat = sum(rig.channel(peer).local_view.local_msat for peer in (rig.alice, rig.bob))
    await force_close(rig, rig.alice)

    start_s = time.monotonic()
    rig.ledger.fail_first(how)
    await rig.ask("forceclose", channel_id=rig.id_of(rig.bob))  # before the node has noticed
    await rig.bench.until(lambda: rig.ledger.bitcoinds.statuses[1].is_in_use)
    record_property("failover_s", round(time.monotonic() - start_s, 2))
    await rig.seen()
    assert "is away" in await texts_of_alarms(rig)

    await rig.blocks(2)
    assert len(await rig.claims("htlc_delayed")) == 3, (
        "the commitments in one block, the preimages in the next"
    )
    await rig.mine(timeout_height - rig.height - 1)
    await rig.blocks(2)
    assert len(await rig.claims("htlc_delayed")) == 5, "the timeouts in the first block that may hold them"
    await rig.mine(
        max(
            each["from_height"] for each in rig.bench.backend.chain.sweeper.pending(rig.bench.record(rig.bob))
        )
        - rig.height
    )
    await rig.blocks(3)
    assert not [claim for close in (await rig.ask("closes"))["closes"] for claim in close["claims"]]
    await wallets.audit(rig.bench)
    ours_sat = 2 * UTXO_SAT + balances_msat // 1_000 + 5 * HTLC_SAT
    assert ours_sat - (await rig.ask("wallet"))["confirmed_sat"] < MAX_FEES_SAT


async def test_a_commitment_that_waits_is_broadcast_again_at_a_failover(rig):
    mempool = rig.ledger.second.chain.mempool
    mempool.min_sat_per_kvb = rig.ledger.first.chain.mempool.min_sat_per_kvb = 10**9
    await force_close(rig, rig.bob)
    assert not mempool.entries
    mempool.min_sat_per_kvb = 1_000
    await fail_over(rig)
    await rig.bench.until(lambda: rig.channel(rig.bob).local_commit.txid in mempool)


async def test_the_node_starts_and_claims_while_its_first_bitcoind_is_away(rig):
    await rig.owed_by_alice(1, HTLC_SAT)
    await force_close(rig, rig.alice)
    await rig.bench.drop()
    rig.ledger.fail_first()
    await rig.bench.start()
    await rig.blocks(2)
    assert await rig.claims("htlc_delayed")


async def test_a_close_that_a_fallback_makes_up_changes_nothing(rig):
    await fail_over(rig)
    real = parse_transaction(rig.commitment_of(rig.bob))
    forged = serialize_transaction(real.version, real.inputs, real.outputs, real.locktime ^ 0x100)
    before = rig.channel(rig.bob)
    rig.ledger.second.zmq.put_nowait(forged)
    watches = rig.bench.backend.chain._watcher._watches
    await rig.bench.until(lambda: any(each.spender for each in watches.spends.values()))
    await rig.seen()
    assert rig.channel(rig.bob) == before
    assert before.phase is ChannelLifecycle.NORMAL
    rig.ledger.second.chain.submit(real.raw)
    await rig.bench.until(lambda: rig.channel(rig.bob).spent)


@pytest.mark.parametrize("lie", ["rival", "spent"])
async def test_false_answers_about_an_output_do_not_hold_back_its_claim(rig, lie):
    await rig.owed_by_alice(1, HTLC_SAT)
    await force_close(rig, rig.alice)
    await fail_over(rig)
    commitment, second = rig.channel(rig.alice).local_commit.txid[::-1].hex(), rig.ledger.second
    if lie == "rival":
        fees = dict.fromkeys(("base", "ancestor", "descendant"), 1)
        entry = {"fees": fees, "weight": 800, "ancestorcount": 1, "ancestorsize": 200}
        second.lies["getmempoolentry"] = lambda found, _: found or entry
        second.lies["gettxspendingprevout"] = lambda found, _: [
            each | {"spendingtxid": "11" * 32} if each["txid"] == commitment else each for each in found
        ]
    else:
        second.lies["gettxout"] = lambda found, txid, *_: None if txid == commitment else found
    await rig.blocks(2)
    assert await rig.claims("htlc_delayed")


async def test_a_fallback_that_overstates_our_claims_fee_does_not_stop_its_rbf(rig):
    await rig.owed_by_alice(1, HTLC_SAT)
    await force_close(rig, rig.alice)
    await rig.blocks(1)
    second = rig.ledger.second
    (before,) = [entry.fee_sat for entry in second.chain.mempool]
    await rig.bench.drop()
    rig.ledger.fail_first()
    fees = dict.fromkeys(("base", "ancestor", "descendant"), 1)
    second.lies["getmempoolentry"] = lambda found, _: found and found | {"fees": fees}
    await rig.bench.start()
    await rig.seen()
    await rig.ask("bump", channel_id=rig.id_of(rig.alice), feerate_per_kw=5_000)
    await rig.seen()
    (after,) = [entry.fee_sat for entry in second.chain.mempool]
    assert before < after < MAX_FEES_SAT


async def test_a_fallback_that_understates_a_utxo_does_not_turn_the_rest_into_a_fee(rig):
    await rig.owed_by_alice(1, HTLC_SAT)
    await force_close(rig, rig.alice)
    await rig.blocks(1)
    await fail_over(rig)
    second = rig.ledger.second
    second.lies["gettxout"] = lambda found, *_: found and found | {"value": found["value"] * 0.95}
    (before,) = [entry.fee_sat for entry in second.chain.mempool]
    await rig.ask("bump", channel_id=rig.id_of(rig.alice), feerate_per_kw=5_000)
    await rig.seen()
    (after,) = [entry.fee_sat for entry in second.chain.mempool]
    assert before < after < MAX_FEES_SAT


async def test_a_spend_that_a_fallback_makes_up_does_not_hide_the_anchor_reserve(rig):
    await fail_over(rig)
    coins, second = await rig.ask("coins"), rig.ledger.second
    inputs = [TxIn(bytes.fromhex(each["txid"])[::-1], each["output"]) for each in coins]
    forged = serialize_transaction(2, inputs, [TxOut(1_000, b"\x51")], 0)
    name = parse_transaction(forged).txid[::-1].hex()
    second.lies["getrawmempool"] = lambda found, *_: [*found, name]
    second.lies["getrawtransaction"] = lambda found, txid, *_: forged.hex() if txid == name else found
    second.lies["gettxspendingprevout"] = lambda found, _: [each | {"spendingtxid": name} for each in found]
    assert await rig.ask("coins") == coins
    assert len(coins) == 2


async def test_a_fallbacks_word_does_not_hide_a_close_from_while_the_node_was_down(rig):
    commitment, funding = rig.commitment_of(rig.bob), rig.channel(rig.bob).funding
    second = rig.ledger.second
    unspent = rig.ledger.rpc("gettxout", funding.txid[::-1].hex(), funding.output_index)
    await rig.bench.drop()
    rig.ledger.fail_first()
    rig.ledger.mine_only(commitment)
    second.lies["gettxout"] = lambda found, *_: found or unspent
    await rig.bench.start()
    await rig.bench.until(lambda: rig.channel(rig.bob).spent)


async def test_a_fallback_that_overstates_ancestors_does_not_raise_the_fee_of_an_rbf(rig):
    async def withdraw(**more):
        sent = await rig.ask("withdraw", address=rig.ledger.rpc("getnewaddress"), amount_sat=50_000, **more)
        return sent["txid"]

    await fail_over(rig)
    parent = await withdraw()
    change = max((c for c in await rig.ask("coins") if c["txid"] == parent), key=lambda c: c["sat"])
    child = await withdraw(coins=[f"{parent}:{change['output']}"])
    rig.ledger.second.lies["getmempoolentry"] = lambda found, _: found and found | {"ancestorsize": 10_000}
    assert (await rig.ask("rbf", txid=child, feerate_per_kw=5_000))["fee_sat"] < MAX_FEES_SAT


async def test_a_fallback_that_overstates_ancestors_does_not_raise_the_fee_of_a_cpfp(rig):
    await fail_over(rig)
    sent = await rig.ask("withdraw", address=rig.ledger.rpc("getnewaddress"), amount_sat=50_000)
    change = max((c for c in await rig.ask("coins") if c["txid"] == sent["txid"]), key=lambda c: c["sat"])
    rig.ledger.second.lies["getmempoolentry"] = lambda found, _: found and found | {"ancestorsize": 2_000}
    child = await rig.ask("cpfp", coin=f"{sent['txid']}:{change['output']}", feerate_per_kw=5_000)
    assert child["fee_sat"] < MAX_FEES_SAT


async def test_a_fallback_that_keeps_an_evicted_withdrawal_does_not_keep_its_utxos_from_a_close(rig):
    network = rig.ledger
    for server in (network.first, network.second):
        server.lies["estimatesmartfee"] = lambda *_: {"feerate": network.sat_per_vbyte / 100_000}
    await rig.owed_by_alice(1, HTLC_SAT)
    txid = await withdraw_all(rig, network.rpc("getnewaddress"))
    await rig.seen()
    network.ledger.sat_per_vbyte = 20
    network.first.chain.mempool.min_sat_per_kvb = 5_000
    network.first.chain.mempool.remove(bytes.fromhex(txid)[::-1])
    await force_close(rig, rig.alice)
    await full_blocks(rig, 3)
    assert await rig.claims("htlc_delayed")


async def test_a_close_is_bumped_while_bitcoind_has_estimates_for_long_targets_only(rig):
    for server in (rig.ledger.first, rig.ledger.second):
        server.lies["estimatesmartfee"] = lambda _, target, *__: {"feerate": 0.0002} if target >= 6 else {}
    rig.ledger.ledger.sat_per_vbyte = 20
    assert set((await rig.bench.backend.chain.sweeper._estimate()).values()) == {5_000}, (
        "also the next block's"
    )
    await rig.owed_by_alice(1, HTLC_SAT)
    await force_close(rig, rig.alice)
    await full_blocks(rig, 2)
    assert await rig.claims("htlc_delayed")


async def test_claims_use_the_last_estimates_for_a_while_once_bitcoind_has_none(rig, monkeypatch):
    async def estimates_after(answer):
        for server in (rig.ledger.first, rig.ledger.second):
            server.lies["estimatesmartfee"] = lambda *_: answer
        return set((await rig.bench.backend.chain.sweeper._estimate()).values())

    assert await estimates_after({"feerate": 0.0002}) == {5_000}
    assert await estimates_after({}) == {5_000}
    monkeypatch.setattr("node.backend.chain.feebump.sweeper.MAX_ESTIMATE_AGE_S", -1)
    assert await estimates_after({}) == {253}


async def test_a_child_that_only_the_fallback_relays_rises_with_each_block(rig):
    """The one in use rejects it, and its estimate is too low."""
    network = rig.ledger
    expiry = await owed_soon(rig)
    network.first.lies["getmempoolinfo"] = lambda found: found | {"mempoolminfee": 0.00001}
    network.first.lies["estimatesmartfee"] = lambda *_: {"feerate": 0.00001}
    network.first.chain.mempool.min_sat_per_kvb = 10**9
    await rig.blocks(expiry - 4 - rig.height, empty=True)
    assert max(entry.fee_sat for entry in network.second.chain.mempool) > 100_000
