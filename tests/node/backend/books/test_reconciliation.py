"""`lnnode history --csv` adds up to the wallet plus the channels, to the millisatoshi. On both chains."""

from datetime import datetime
from decimal import Decimal

import pytest
from backend_bench import START_S
from force_closes import seen, spending
from in_process_cli import channels_sat, exported, total, wallet_sat
from ledgers import sat
from road import FEE_MSAT
from wallets import ON_BOTH_WALLETS, ON_BUILTIN, ONLY_BITCOIND

from node.channel import events as ev
from node.channel.model import ChannelLifecycle
from node.channel.onchain.spends import IRREVOCABLE_BLOCKS
from node.crypto.hashes import sha256
from node.errors import Refused
from node.wire.features import ChannelType

EMBEDDED = pytest.mark.parametrize("ledger", ["embedded"], indirect=True)
DELAY_BLOCKS = 144
DAY_S = 86_400

pytestmark = ON_BUILTIN


async def reconciled(rig, **options) -> list[dict]:
    """The CSV, once it is checked against the balances."""
    await rig.seen()
    if rig.ledger.version:
        rig.ledger.rpc("syncwithvalidationinterfacequeue")
    rows = await exported(rig.ask, **options)
    assert "adjustment" not in kinds(rows), rows
    assert all(row["description"] for row in rows if row["txid"])
    assert all(row["sat"] == row["wallet_sat"] + row["channels_sat"] for row in rows)
    assert total(rows, "wallet_sat") == await wallet_sat(rig.ask)
    if not rig.ledger.rpc("getrawmempool"):
        assert total(rows, "channels_sat") == await channels_sat(rig.ask)
    return rows


def kinds(rows) -> set[str]:
    return {row["what"] for row in rows}


def only(rows, what) -> dict:
    (found,) = (row for row in rows if row["what"] == what)
    return found


def mempool_fee(rig) -> int:
    (fee_sat,) = rig.ledger.mempool_fees()
    return fee_sat


async def forwarded(rig, secret, amount_msat):
    rig.bob.answers[sha256(secret)] = lambda number: ev.Fulfill(number, secret)
    await rig.forward(secret, amount_msat)


async def sweep_all(rig):
    """Until every timeout and delay has passed."""
    for blocks in (1, 1, 60, 1, DELAY_BLOCKS, 1, 1):
        await rig.mine(blocks)
        await reconciled(rig)
    assert not [claim for close in (await rig.ask("closes"))["closes"] for claim in close["claims"]]


@ON_BOTH_WALLETS
async def test_a_day_reconciles_from_the_csv_alone(rig):
    alice, bob, carol = rig.alice, rig.bob, await rig.peer("carol")
    rig.ledger.give(7_000_000, 3_000_000)
    await rig.bench.open_from(alice, funding_sat=2_000_000, push_msat=400_000_123)
    await rig.bench.open_to(carol, funding_sat=500_000, push_msat=77)
    await rig.bench.open_to(bob, funding_sat=1_500_000, push_msat=300_000_456)
    rows = await reconciled(rig)
    assert total(rows, what="deposit") == 10_000_000
    assert {row["sat"] for row in rows if row["what"] == "push"} == set(
        map(Decimal, ("400000.123", "-0.077", "-300000.456"))
    )

    made = await rig.ask("invoice", amount_msat=12_345_678, description="=rent")
    await rig.pay_us(alice, made["bolt11"])
    preimage = b"k" * 32
    bob.answers[sha256(preimage)] = lambda number: ev.Fulfill(number, preimage)
    await rig.ask("keysend", node_id=bob.node_id.hex(), amount_msat=5_000_001, preimage=preimage.hex())
    await forwarded(rig, b"f" * 32, 20_000_999)
    await rig.forward(b"pending", 30_000_555)
    await rig.forward(b"trimmed", 100_250)
    address = rig.ledger.rpc("getnewaddress")
    await rig.ask("withdraw", address=address, amount_sat=250_000, label="tax")
    fee_sat, rows = mempool_fee(rig), await reconciled(rig)
    withdrawal = only(rows, "withdrawal")
    assert (withdrawal["sat"], withdrawal["fee_sat"], withdrawal["with"]) == (
        -250_000 - fee_sat,
        fee_sat,
        address,
    )
    assert withdrawal["description"] == "tax; on-chain payment (unconfirmed)"
    assert (only(rows, "received")["sat"], only(rows, "received")["description"]) == (
        Decimal("12345.678"),
        "'=rent",
    )
    assert only(rows, "sent")["sat"] == Decimal("-5000.001")
    assert only(rows, "forwards")["sat"] == FEE_MSAT // 1_000
    await rig.blocks(1)

    await rig.ask("close", channel_id=rig.id_of(carol))
    # miners also get one satoshi of both sides' millisatoshis
    await rig.bench.until(lambda: rig.ledger.rpc("getrawmempool"))
    await rig.seen()
    fee_sat, rows = mempool_fee(rig), await reconciled(rig)
    assert (only(rows, "close")["sat"], only(rows, "dust")["sat"]) == (1 - fee_sat, Decimal("-0.923"))
    await rig.blocks(1)

    await rig.leave(alice)  # so her HTLCs are pending when she closes
    await rig.ask("forceclose", channel_id=rig.id_of(bob))
    await reconciled(rig)
    await rig.blocks(1)
    rig.ledger.mine_only(rig.commitment_of(alice))
    await sweep_all(rig)
    await rig.mine(IRREVOCABLE_BLOCKS + 1)
    await rig.seen()
    before = await reconciled(rig)
    assert await rig.ask("channels") == []
    await rig.restart()
    assert await reconciled(rig) == before
    assert total(before) == rig.ledger.balance()
    assert kinds(before) == {
        *("deposit", "open", "push", "received", "sent", "forwards", "withdrawal", "close", "sweep", "dust"),
        "cpfp",
    }
    for row in before:
        if row["what"] in ("open", "close", "sweep"):
            assert row["sat"] == -row["fee_sat"], "they cost their fee, and move the rest"
    assert {-row["sat"] for row in before if row["what"] == "dust"} == set(
        map(Decimal, ("0.923", "0.8", "101.544"))
    )


@ON_BOTH_WALLETS
async def test_replaced_transactions_and_reorgs_count_once(rig):
    rig.ledger.give(5_000_000)
    await rig.bench.open_from(rig.alice)
    await rig.bench.open_from(rig.bob)
    await rig.forward(b"pending", 50_000_000)
    name = rig.id_of(rig.bob)
    await rig.ask("forceclose", channel_id=name)
    await rig.seen()
    commitment_fee_sat = max(rig.ledger.mempool_fees())  # its first child pays less
    for feerate_per_kw in (5_000, 10_000):
        await rig.ask("bump", channel_id=name, feerate_per_kw=feerate_per_kw)
        child = only(await reconciled(rig), "cpfp")
        assert -child["sat"] == child["fee_sat"] == sum(rig.ledger.mempool_fees()) - commitment_fee_sat - 330
    await rig.blocks(1)
    assert only(await reconciled(rig), "close")["fee_sat"] == 0, "the peer opened it, and pays"

    rig.ledger.rpc("invalidateblock", rig.ledger.rpc("getbestblockhash"))
    rig.ledger.mine_only(rig.commitment_of(rig.bob))
    await rig.blocks(1, empty=True)
    rows = await reconciled(rig)
    assert only(rows, "close")["description"].startswith("force close by the peer")
    assert "cpfp" not in kinds(rows)
    await rig.ask("bump", channel_id=name, feerate_per_kw=20_000)
    assert only(await reconciled(rig), "sweep")["fee_sat"] == mempool_fee(rig)
    await sweep_all(rig)
    assert total(await reconciled(rig), "channels_sat") == 400_000


@pytest.mark.parametrize("anchors", [True, False])
@EMBEDDED
async def test_htlcs_that_the_chain_settles_both_ways(rig, anchors):
    """Bob claims downstream with the preimage, and we claim upstream from our own commitment."""
    rig.ledger.give(5_000_000)
    for peer in (rig.alice, rig.bob):
        await rig.bench.open_from(peer, type=ChannelType(anchors=anchors))
    secret = b"s" * 32
    await rig.forward(secret, 50_000_321)
    for peer in (rig.alice, rig.bob):
        await rig.leave(peer)
        await rig.ask("forceclose", channel_id=rig.id_of(peer))
    await rig.blocks(1)
    await reconciled(rig)
    ours = rig.channel(rig.bob).spent
    rig.bob.do(rig.bob.half, ev.Fulfill(0, secret))
    rig.ledger.mine_only(spending(rig.bob.half, seen(rig.bob.half, ours.tx, ours.height)["success"]))
    await sweep_all(rig)
    rows = await reconciled(rig, each_forward=True)
    assert kinds(rows) == {
        "deposit",
        "open",
        "push",
        "close",
        "forward",
        "sweep",
        "dust",
        *["cpfp"] * anchors,
    }
    assert total(rows) == 5_800_000 + FEE_MSAT // 1_000 - total(rows, "fee_sat") - 1, "0.321 + 0.679 of dust"


@EMBEDDED
async def test_a_penalty_is_income(rig):
    await rig.bench.open_from(rig.alice)
    revoked = rig.commitment_of(rig.alice)
    await rig.pay_us(
        rig.alice, (await rig.ask("invoice", amount_msat=1_000_000, description="tea"))["bolt11"]
    )
    rig.ledger.mine_only(revoked)
    await rig.blocks(3)
    rows = await reconciled(rig)
    assert 590_000 < only(rows, "penalty")["sat"] < 599_000
    assert total(rows) == rig.ledger.balance()


@EMBEDDED
async def test_a_close_to_another_wallet_is_a_withdrawal(rig):
    await rig.bench.open_from(rig.alice)
    await rig.ask(
        "close", channel_id=rig.id_of(rig.alice), address=(address := rig.ledger.rpc("getnewaddress"))
    )
    await rig.bench.until(lambda: rig.channel(rig.alice).phase is ChannelLifecycle.CLOSING)
    await rig.blocks(1)
    rows = await reconciled(rig)
    (coin,) = rig.ledger.rpc("listunspent", 1, 9, [address])
    assert only(rows, "withdrawal")["with"] == address
    assert (only(rows, "withdrawal")["sat"], total(rows)) == (-sat(coin["amount"]), 0)


@EMBEDDED
async def test_after_a_lost_disk_the_close_is_a_recovery(rig):
    rig.ledger.give(5_000_000)
    await rig.bench.open_to(rig.alice)
    await rig.seen()
    await rig.lose_disk()
    await rig.bench.start()
    await rig.bench.until(lambda: rig.bench.backend.channels.by_id)
    assert only(await reconciled(rig), "recovery")["sat"] == -1_000_000
    rig.ledger.mine_only(rig.commitment_of(rig.alice))
    await rig.blocks(2)
    assert total(await reconciled(rig)) == rig.ledger.balance() > 4_690_000


@EMBEDDED
async def test_a_period_begins_with_the_balance_that_the_one_before_ended_with(rig):
    rig.ledger.give(5_000_000)
    await rig.bench.open_from(rig.alice)
    await rig.bench.open_to(rig.bob)
    await forwarded(rig, b"a" * 32, 1_000_000)
    rig.bench.runtime.time_s = START_S + 365 * DAY_S  # and is set right again
    await forwarded(rig, b"b" * 32, 1_000_000)
    rig.bench.runtime.time_s = START_S + DAY_S
    await forwarded(rig, b"c" * 32, 1_000_000)
    first, second = map(datetime.fromisoformat, ("2025-10-09", "2025-10-10"))
    for each_forward in (False, True):
        earlier = await exported(rig.ask, first, until=first, each_forward=each_forward)
        opening, *later = await reconciled(rig, since=second, each_forward=each_forward)
        assert (opening["what"], opening["sat"]) == ("opening balance", total(earlier))
        assert [row["time"][:10] for row in later] == ["2025-10-10", "2026-10-09"]
    since, until = map(datetime.fromisoformat, ("0001-01-01", "9999-12-31"))
    assert await exported(rig.ask, since, until=until) == await reconciled(rig)


@EMBEDDED
@ONLY_BITCOIND
async def test_without_the_wallet_there_is_no_partial_export(rig):
    rig.ledger.failing["listsinceblock"] = -18
    with pytest.raises(Refused, match="injected"):
        await exported(rig.ask)
