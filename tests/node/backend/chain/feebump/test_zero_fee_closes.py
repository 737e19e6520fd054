"""Force closes of zero-fee channels, from each side and in fee spikes. On both chains."""

import msgspec
import pytest
import wallets
from chain_rig import Rig
from contract_kit import Tx, Utxo, confirmed, spend
from fee_bump_steps import EMBEDDED, mempool, texts_of_alarms, two_channels
from force_closes import seen, spending
from full_blocks import HTLC_SAT, claimed_in_time, deposit, full_blocks, owed_soon, withdraw_all
from in_process_cli import channels_sat, exported, lnnode, total, wallet_sat
from ledgers import sat
from msgspec.structs import replace
from structlog.testing import capture_logs
from wallets import ON_BOTH_WALLETS, ON_BUILTIN

from node.bitcoin.scripts import PAY_TO_ANCHOR
from node.bitcoin.transaction import TxOut, txid_of
from node.channel import events as ev
from node.channel.commitments import published
from node.config.features import FeaturesConfig
from node.crypto.hashes import sha256
from node.errors import Refused
from node.operations.daily import open_channel
from node.schema.opening import ChannelRequest

pytestmark = ON_BUILTIN
SPIKE = 60  # sat/vB


@pytest.fixture
async def rig(ledger, tmp_path, wallet_kind):
    if ledger.version is not None and ledger.version < 29:
        pytest.skip("zero-fee commitments need Bitcoin Core 29")
    features = FeaturesConfig(zero_fee_commitments=True)
    made = await Rig.start(ledger, tmp_path / "node", features=features, **wallets.setting(wallet_kind))
    if wallet_kind == "builtin":
        ledger.builtin = wallets.Watcher(made.bench)
    with capture_logs() as lines:
        yield made
    assert not [each for each in lines if each["event"] in ("internal_error", "not_published")]
    await wallets.audit(made.bench)
    await made.bench.drop()
    assert not made.bench.runtime.failures


def ours(rig, peer):
    record = rig.bench.record(peer)
    return published(record.channel, record.keys)


def anchor_of(commitment):
    (anchor,) = Tx(commitment.hex()).paying(PAY_TO_ANCHOR)
    return anchor


def child_of(rig, commitment):
    """The mempool entry of the commitment's one child."""
    (name,) = rig.ledger.rpc("getmempoolentry", txid_of(commitment)[::-1].hex())["spentby"]
    return rig.ledger.rpc("getmempoolentry", name) | {"tx": Tx(rig.ledger.rpc("getrawtransaction", name))}


def package_rate(entry):
    return sat(entry["fees"]["ancestor"]) / entry["ancestorsize"]


async def peer_closes(rig, peer, coin: Utxo, fee_sat, *, commitment=None, **shape):
    commitment = commitment or rig.commitment_of(peer)
    child = spend(anchor_of(commitment), coin, version=3, fee=fee_sat, **shape)
    assert rig.ledger.rpc("submitpackage", [commitment.hex(), child.hex])["package_msg"] == "success"
    await rig.bench.until(lambda: rig.channel(peer).spent)
    await rig.seen()
    return commitment


async def assert_books_add_up(rig):
    if rig.ledger.version:
        rig.ledger.rpc("syncwithvalidationinterfacequeue")
    rows = await exported(rig.ask)
    assert not {"adjustment", "lost"} & {row["what"] for row in rows}, rows
    assert total(rows, "wallet_sat") == await wallet_sat(rig.ask)
    if not rig.ledger.rpc("getrawmempool"):
        assert total(rows, "channels_sat") == await channels_sat(rig.ask)
    return rows


@ON_BOTH_WALLETS
async def test_we_close_in_a_spike_and_claim_by_preimage_and_by_timeout_with_one_utxo(rig):
    await two_channels(rig, 2_000_000)
    assert {each["type"] for each in await rig.ask("channels")} == {"zero_fee_commitments"}
    await rig.forward(sha256(b"never settled"), 500_000_000, ahead=12)
    secret = sha256(b"settled")
    await rig.forward(secret, HTLC_SAT * 1_000, ahead=20)
    await rig.leave(rig.alice)
    rig.bob.do(rig.bob.half, ev.Fulfill(1, secret))
    await rig.bench.settle()
    await rig.leave(rig.bob)
    rig.ledger.fill_mempool(SPIKE // 3)
    rig.ledger.sat_per_vbyte = SPIKE
    await rig.blocks(empty=True)
    predicted = (await rig.ask("stress", feerate_per_kw=250 * SPIKE))["we_close"]
    assert (predicted["lost_sat"], predicted["commitment_fee_sat"]) == (0, 0)
    before_sat = rig.ledger.balance()
    for peer in (rig.alice, rig.bob):
        await rig.ask("forceclose", channel_id=rig.id_of(peer))
    await rig.seen()
    child = child_of(rig, ours(rig, rig.alice))
    assert SPIKE * 0.99 < package_rate(child) < SPIKE * 1.05, "the child pays for the commitment's weight too"
    assert "cannot pay" not in await texts_of_alarms(rig), "the second close waits for the first one's change"
    await full_blocks(rig, 16)
    assert sorted(each["sat"] for each in await rig.claims("htlc_delayed")) == [500_000, HTLC_SAT + 200]
    assert before_sat - rig.ledger.balance() == pytest.approx(predicted["wallet_fee_sat"], rel=0.3)
    rig.ledger.fill_mempool(0)
    rows = await assert_books_add_up(rig)
    assert sum(row["what"] == "cpfp" for row in rows) == 2


@ON_BOTH_WALLETS
async def test_our_output_of_the_peers_commitment_replaces_its_pinning_child_without_a_wallet(rig):
    await two_channels(rig)
    (coin,) = confirmed(rig.ledger, 1_000_000)
    await rig.owed_by_alice(1, HTLC_SAT)
    predicted = (await rig.ask("stress", feerate_per_kw=250 * SPIKE))["peers_close"]
    assert (predicted["lost_sat"], predicted["wallet_fee_sat"]) == (0, 0)
    rig.ledger.sat_per_vbyte = SPIKE
    commitment = await peer_closes(rig, rig.alice, coin, 5_000, first=[TxOut(330, coin.script)] * 20)
    child = child_of(rig, commitment)
    assert {name for name, _ in child["tx"].outpoints} == {txid_of(commitment)}
    assert SPIKE * 0.99 < package_rate(child) < SPIKE * 1.05
    assert sat(child["fees"]["base"]) == pytest.approx(predicted["cpfp_fee_sat"], rel=0.05)
    await assert_books_add_up(rig)
    await rig.restart()
    assert child_of(rig, commitment)["tx"].txid == child["tx"].txid, "it is known as ours"
    rig.ledger.sat_per_vbyte = 2 * SPIKE
    await full_blocks(rig, 3)
    assert not [claim for close in (await rig.ask("closes"))["closes"] for claim in close["claims"]]
    assert 400_000 + HTLC_SAT - 80_000 < rig.ledger.balance() < 400_000 + HTLC_SAT
    await assert_books_add_up(rig)


@EMBEDDED
async def test_a_child_of_the_peer_that_pays_enough_is_left_alone_until_it_is_cycled_out(rig):
    await two_channels(rig, 1_000_000)
    (coin,) = confirmed(rig.ledger, 1_000_000)
    await rig.owed_by_alice(1, HTLC_SAT)
    rig.ledger.sat_per_vbyte = SPIKE
    commitment = await peer_closes(rig, rig.alice, coin, 400 * SPIKE)
    assert coin.outpoint in child_of(rig, commitment)["tx"].outpoints
    rig.ledger.rpc("sendrawtransaction", spend(coin, fee=500 * SPIKE).hex, 0)
    rig.bench.backend.chain.sweeper.retry()
    await rig.seen()
    assert package_rate(child_of(rig, commitment)) > SPIKE * 0.99


async def test_our_child_evicts_a_sibling_that_leaves_the_anchor_alone(rig):
    """Trimmed HTLCs fill the anchor, so the peer may spend its output of our commitment instead."""
    await two_channels(rig, 1_000_000)
    await rig.forward(sha256(b"dust"), 100_000, ahead=400)
    await rig.forward(secret := sha256(b"large"), HTLC_SAT * 1_000, ahead=20)
    await rig.leave(rig.alice)
    rig.bob.do(rig.bob.half, ev.Fulfill(1, secret))
    await rig.bench.settle()
    commitment = ours(rig, rig.alice)
    assert anchor_of(commitment).sat == 240
    await rig.ask("forceclose", channel_id=rig.id_of(rig.alice))
    await rig.seen()
    balance = replace(seen(rig.alice.half, commitment, rig.height)["to_remote"], version=3)
    rig.ledger.rpc("sendrawtransaction", (sibling := spending(rig.alice.half, balance)).hex())
    assert child_of(rig, commitment)["tx"].raw == sibling
    rig.ledger.sat_per_vbyte = SPIKE
    await full_blocks(rig)
    assert anchor_of(commitment).outpoint in child_of(rig, commitment)["tx"].outpoints
    await full_blocks(rig, 2)
    assert await rig.claims("htlc_delayed")


async def test_a_deadline_takes_the_only_utxo_from_an_idle_close_by_package_rbf(rig):
    await two_channels(rig, 300_000)
    await rig.bench.open_from(carol := await rig.peer("carol"))
    rig.ledger.sat_per_vbyte = 5
    await rig.ask("forceclose", channel_id=rig.id_of(carol))
    await rig.seen()
    (utxo,) = set(child_of(rig, idle := ours(rig, carol))["tx"].outpoints) - {anchor_of(idle).outpoint}
    await rig.owed_by_alice(1, HTLC_SAT)
    rig.ledger.sat_per_vbyte = SPIKE
    await rig.ask("forceclose", channel_id=rig.id_of(rig.alice))
    await rig.seen()
    assert utxo in child_of(rig, ours(rig, rig.alice))["tx"].outpoints
    await full_blocks(rig, 2)
    assert await rig.claims("htlc_delayed")
    rig.ledger.sat_per_vbyte = 5
    await full_blocks(rig, 2)
    assert rig.channel(carol).is_force_close_confirmed


@ON_BOTH_WALLETS
async def test_a_child_that_its_commitment_confirmed_without_gives_up_the_only_utxo(rig):
    await two_channels(rig, 300_000)
    await rig.owed_by_alice(1, HTLC_SAT)
    rig.ledger.sat_per_vbyte = 5
    await rig.ask("forceclose", channel_id=rig.id_of(rig.alice))
    await rig.seen()
    commitment = ours(rig, rig.alice)
    assert child_of(rig, commitment)
    rig.ledger.sat_per_vbyte = SPIKE
    rig.ledger.mine_only(commitment)
    await rig.seen()
    await full_blocks(rig, 2)
    assert await rig.claims("htlc_delayed")


@ON_BOTH_WALLETS
async def test_slow_change_is_confirmed_first_since_a_child_takes_no_unconfirmed_utxo(rig):
    await two_channels(rig)
    await deposit(rig, 5_000_000)
    expiry = await owed_soon(rig)
    await withdraw_all(rig, (await rig.ask("newaddress"))["address"])
    rig.ledger.sat_per_vbyte = SPIKE
    await full_blocks(rig, 2)
    assert [tx.version for tx in mempool(rig)] == [2, 2], "the withdrawal, and one child that lifts it"
    assert await claimed_in_time(rig, expiry)
    assert rig.height < expiry - 20


async def test_a_breach_is_punished_with_its_htlc_transaction_in_the_same_block(rig):
    await two_channels(rig)
    await rig.forward(secret := sha256(b"old"), HTLC_SAT * 1_000, ahead=40)
    rig.bob.do(rig.bob.half, ev.Fulfill(0, secret))
    (old,) = rig.bob.snapshot()
    revoked = rig.commitment_of(rig.bob)
    await rig.bench.settle()
    await rig.leave(rig.bob)
    rig.bob.restore([old])
    success = spending(rig.bob.half, seen(rig.bob.half, revoked, rig.height + 1)["htlc_success"])
    rig.ledger.sat_per_vbyte = 5
    rig.ledger.mine_only(revoked, success)
    await rig.seen()
    await full_blocks(rig, 2)
    assert not [claim for close in (await rig.ask("closes"))["closes"] for claim in close["claims"]]
    assert 9_000_000 - 5_000 < rig.ledger.balance() < 9_000_000


@EMBEDDED
async def test_the_anchor_reserve_counts_zero_fee_channels_and_pays_for_a_close_without_a_balance(rig):
    await deposit(rig, 1_000_000)
    await rig.bench.open_from(rig.alice, push_msat=0)
    assert (await rig.ask("wallet"))["kept_for_closes_sat"] == 10_000
    with pytest.raises(Refused, match="anchor reserve"):
        await rig.ask("withdraw", address=rig.ledger.rpc("getnewaddress"), amount_sat=995_000)
    await rig.ask("forceclose", channel_id=rig.id_of(rig.alice))
    await rig.seen()
    await rig.blocks()
    assert rig.channel(rig.alice).is_force_close_confirmed


@EMBEDDED
async def test_a_static_channel_backup_recovers_the_balance_from_a_commitment_that_pays_too_little(rig):
    await rig.bench.open_from(rig.alice)
    (coin,) = confirmed(rig.ledger, 1_000_000)
    await rig.seen()
    await rig.lose_disk()
    await rig.bench.start()
    await rig.bench.until(lambda: rig.bench.backend.channels.by_id)
    assert rig.channel(rig.alice).form.is_zero_fee
    rig.ledger.sat_per_vbyte = 8
    await peer_closes(rig, rig.alice, coin, 500)
    await full_blocks(rig, 2)
    assert 396_000 < rig.ledger.balance() < 400_000


@EMBEDDED
async def test_lnnode_opens_the_type_that_is_named(rig):
    async def ask(name, **given):
        if "channels" in given:
            given["channels"] = msgspec.convert(given["channels"], list[ChannelRequest])
        return await rig.ask(name, **given)

    await deposit(rig, 1_000_000, 1_000_000)
    for peer, kind in ((rig.alice, "anchors"), (rig.bob, "zero_fee_commitments")):
        await lnnode(ask, open_channel, [peer.node_id.hex(), "500000"], yes=True, channel_type=kind)
        assert rig.channel(peer).form.name == kind
