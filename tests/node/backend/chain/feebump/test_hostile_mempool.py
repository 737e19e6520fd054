"""Peers and payees that pin, replace and outbid our claims. On both chains."""

import pytest
from contract_kit import send, spend
from full_blocks import HTLC_SAT, claimed_in_time, deposit, full_blocks
from mempool_attacks import (
    anyones_coin,
    broadcast_commitment,
    peers_spend,
    pin_by_count,
    pin_by_size,
    spend_own_anchor,
    withdraw_to_anyone,
)
from wallets import ON_BOTH_WALLETS, ON_BUILTIN

from node.channel import events as ev
from node.channel.deadlines import CLOSE_FOR_FULFILLED_BLOCKS
from node.errors import Refused
from node.wire.features import ChannelType

pytestmark = ON_BUILTIN
CORE = pytest.mark.parametrize("ledger", ["core"], indirect=True)


async def two_channels(rig, *utxos_sat, **of_alice):
    await deposit(rig, *utxos_sat)
    await rig.bench.open_from(rig.alice, funding_sat=10_000_000, **of_alice)
    await rig.bench.open_from(rig.bob, funding_sat=9_000_000, push_msat=8_000_000_000)


async def empty_blocks_until(rig, height):
    for _ in range(height - rig.height):
        rig.ledger.mine_only()
    await rig.seen()


async def owed_near_the_close(rig, count=1, amount_sat=HTLC_SAT):
    expiry = await rig.owed_by_alice(count, amount_sat)
    await empty_blocks_until(rig, expiry - CLOSE_FOR_FULFILLED_BLOCKS - 2)
    return expiry


async def pinned_idle_close(rig):
    """Our child of Carol's commitment has the wallet's UTXO, and her descendants fill its cluster."""
    await rig.bench.open_from(carol := await rig.peer("carol"), feerate_per_kw=253)
    coin = anyones_coin(rig)
    rig.ledger.sat_per_vbyte = 5
    await rig.leave(carol)
    await broadcast_commitment(rig, carol, commitment := rig.commitment_of(carol))
    assert len(rig.ledger.rpc("getrawmempool")) == 2
    pin_by_count(rig, spend_own_anchor(rig, carol, commitment, coin))


async def settle_forwards(rig, *secrets):
    for htlc_id, secret in zip(list(rig.bob.channel.received), secrets, strict=True):
        rig.bob.do(rig.bob.half, ev.Fulfill(htlc_id, secret))
    await rig.bench.settle()


async def is_outbid(rig, rival):
    rig.ledger.rpc("sendrawtransaction", rival.hex, 0)
    rig.bench.backend.chain.sweeper.look()
    await rig.seen()
    return rival.txid not in rig.ledger.rpc("getrawmempool")


@pytest.mark.parametrize(("channel_per_kw", "sat_per_vbyte"), [(253, 5), (2_500, 40)])
async def test_our_commitment_replaces_one_without_our_anchor(rig, channel_per_kw, sat_per_vbyte):
    await two_channels(rig, 1_000_000, push_msat=0, feerate_per_kw=channel_per_kw)
    first = rig.commitment_of(rig.alice)
    await owed_near_the_close(rig)
    rig.ledger.sat_per_vbyte = sat_per_vbyte
    await broadcast_commitment(rig, rig.alice, first)
    await full_blocks(rig, 4)
    assert await rig.claims("htlc_delayed")


async def test_a_revoked_commitment_that_will_confirm_is_left_for_the_penalty(rig):
    await two_channels(rig, 1_000_000, push_msat=0, feerate_per_kw=2_500)
    first = rig.commitment_of(rig.alice)
    await owed_near_the_close(rig)
    rig.ledger.sat_per_vbyte = 5
    await broadcast_commitment(rig, rig.alice, first)
    await rig.blocks(3, empty=True)
    await full_blocks(rig)
    assert await rig.claims("penalty")


async def test_a_slow_revoked_commitment_gets_a_child_although_ours_is_cheaper(rig):
    await two_channels(rig, 1_000_000, feerate_per_kw=253)
    for secret in (secrets := [bytes([n]) * 32 for n in range(8)]):
        await rig.forward(secret, 5_000_000, ahead=20)
    revoked = rig.commitment_of(rig.alice)
    await settle_forwards(rig, *secrets)
    await rig.owed_by_alice(1, HTLC_SAT)
    rig.ledger.sat_per_vbyte = 1
    await broadcast_commitment(rig, rig.alice, revoked)
    await rig.ask("forceclose", channel_id=rig.id_of(rig.alice))
    rig.ledger.sat_per_vbyte = 20
    await rig.blocks(empty=True)
    await full_blocks(rig)
    assert await rig.claims("penalty")


async def test_a_slow_revoked_commitment_is_not_replaced_without_a_deadline(rig):
    await two_channels(rig, 1_000_000, push_msat=0, feerate_per_kw=253)
    first = rig.commitment_of(rig.alice)
    await rig.forward(secret := b"s" * 32, HTLC_SAT * 1_000, ahead=20)
    await settle_forwards(rig, secret)
    await rig.leave(rig.alice)
    rig.ledger.sat_per_vbyte = 10
    await broadcast_commitment(rig, rig.alice, first)
    await rig.ask("forceclose", channel_id=rig.id_of(rig.alice))
    await rig.blocks(2, empty=True)
    await rig.blocks()
    assert await rig.claims("penalty")


@CORE
@pytest.mark.parametrize("has_child", [False, True])
async def test_the_peers_pinned_commitment_is_replaced_unless_our_child_was_there_first(rig, has_child):
    """Before Bitcoin Core 31, package RBF replaces no cluster of more than two."""
    if rig.ledger.rpc("getnetworkinfo")["version"] < 310_000:
        pytest.skip("needs Bitcoin Core 31")
    await two_channels(rig, 1_000_000, feerate_per_kw=253)
    coin = anyones_coin(rig)
    await owed_near_the_close(rig)
    rig.ledger.sat_per_vbyte = 5 if has_child else 1
    await rig.bench.drop()
    rig.ledger.rpc("sendrawtransaction", (commitment := rig.commitment_of(rig.alice)).hex())
    if has_child:
        await rig.bench.start()
        await rig.bench.until(lambda: len(rig.ledger.rpc("getrawmempool")) == 2)
    pin_by_count(rig, spend_own_anchor(rig, rig.alice, commitment, coin))
    rig.ledger.sat_per_vbyte = 40
    if not has_child:
        await rig.bench.start()
    await full_blocks(rig, 10)
    assert rig.channel(rig.alice).spent.kind == ("remote" if has_child else "local")
    assert rig.channel(rig.alice).is_force_close_confirmed


@ON_BOTH_WALLETS
async def test_an_htlc_takes_the_utxo_of_a_pinned_idle_close(rig):
    await two_channels(rig, 100_000_000)
    await pinned_idle_close(rig)
    rig.ledger.sat_per_vbyte = 40
    assert await claimed_in_time(rig, await owed_near_the_close(rig))


async def test_package_rbf_gets_its_confirmed_utxo_from_a_pinned_idle_close(rig):
    await two_channels(rig, 100_000_000, push_msat=0, feerate_per_kw=253)
    first = rig.commitment_of(rig.alice)
    await pinned_idle_close(rig)
    rig.ledger.sat_per_vbyte = 40
    expiry = await owed_near_the_close(rig)
    await broadcast_commitment(rig, rig.alice, first)
    assert await claimed_in_time(rig, expiry)


@pytest.mark.parametrize("pin", [pin_by_count, pin_by_size])
async def test_an_htlc_replaces_a_withdrawal_that_its_payee_has_pinned(rig, pin):
    await two_channels(rig, 100_000_000)
    expiry = await owed_near_the_close(rig)
    pin(rig, await withdraw_to_anyone(rig, 2_000_000))
    rig.ledger.sat_per_vbyte = 40
    assert await claimed_in_time(rig, expiry)


@pytest.mark.parametrize(
    ("htlc_sat", "fee_sat", "is_worth_it"),
    [(HTLC_SAT, 200_000, True), (HTLC_SAT, 880_000, False), (990_000, 900_000, True)],
)
async def test_a_timeout_on_the_peers_commitment_is_outbid_up_to_the_htlcs_budget(
    rig, htlc_sat, fee_sat, is_worth_it
):
    await two_channels(rig, 1_000_000)
    coin = anyones_coin(rig)
    expiry = await rig.owed_by_alice(1, htlc_sat)
    await empty_blocks_until(rig, expiry - 1)
    rig.ledger.mine_only(commitment := rig.commitment_of(rig.alice))
    await rig.seen()
    timeout = peers_spend(rig.alice, commitment, rig.height, "htlc_timeout", fee_sat, coin)
    assert await is_outbid(rig, timeout) == is_worth_it


async def test_a_cheaters_sweep_is_outbid_beyond_bitcoinds_maxfeerate(rig):
    await two_channels(rig, 1_000_000)
    revoked, cheater = rig.commitment_of(rig.alice), rig.alice.channel
    await rig.owed_by_alice(1, HTLC_SAT)
    rig.alice.half.channel = cheater
    rig.ledger.mine_only(revoked)
    closed_height = rig.height
    await rig.bench.drop()
    for _ in range(cheater.remote.to_self_delay):
        rig.ledger.mine_only()
    await rig.bench.start()
    await rig.seen()
    assert await is_outbid(rig, peers_spend(rig.alice, revoked, closed_height, "to_local", 2_000_000))


async def test_a_timeout_with_a_child_is_outbid_on_our_commitment(rig):
    """Together they are smaller than our HTLC-success, so their fee alone makes no better feerate diagram."""
    await two_channels(rig, 5_000_000)
    expiry = await owed_near_the_close(rig)
    await rig.blocks(3)
    ours = rig.channel(rig.alice).spent
    await rig.bench.drop()
    for _ in range(expiry - rig.height):
        rig.ledger.mine_only()
    timeout = send(rig.ledger, peers_spend(rig.alice, ours.tx, ours.height, "timeout", 20_000))
    send(rig.ledger, spend(timeout[0], fee=300_000))
    await rig.bench.start()
    await rig.seen()
    assert timeout.txid not in rig.ledger.rpc("getrawmempool")


async def test_no_cpfp_is_paid_for_htlcs_that_are_not_worth_claiming(rig):
    await two_channels(rig, 5_000_000)
    expiry = await owed_near_the_close(rig, 12, 20_000)
    rig.ledger.sat_per_vbyte = 125
    await full_blocks(rig, expiry - rig.height)
    assert not rig.channel(rig.alice).is_force_close_confirmed


async def test_bump_replaces_a_commitment_without_our_anchor(rig):
    await two_channels(rig, 1_000_000, push_msat=0, feerate_per_kw=2_500)
    first = rig.commitment_of(rig.alice)
    await rig.owed_by_alice(1, HTLC_SAT)
    await broadcast_commitment(rig, rig.alice, first)
    await rig.ask("forceclose", channel_id=rig.id_of(rig.alice))
    await rig.ask("bump", channel_id=rig.id_of(rig.alice), feerate_per_kw=10_000)
    rig.ledger.sat_per_vbyte = 40
    await full_blocks(rig)
    assert (rig.channel(rig.alice).spent.kind, rig.channel(rig.alice).spent.height) == ("local", rig.height)


@pytest.mark.parametrize(("has_anchors", "reason"), [(True, "wallet has no UTXO"), (False, "has no anchor")])
async def test_a_bump_that_can_do_nothing_says_why(rig, has_anchors, reason):
    await rig.bench.open_from(rig.alice, type=ChannelType(anchors=has_anchors))
    await rig.ask("forceclose", channel_id=rig.id_of(rig.alice))
    with pytest.raises(Refused, match=reason):
        await rig.ask("bump", channel_id=rig.id_of(rig.alice), feerate_per_kw=20_000)


@ON_BOTH_WALLETS
@pytest.mark.parametrize("withdrawal_per_kw", [253, 5_000])
async def test_withdrawing_everything_leaves_a_reserve_that_can_pay(rig, withdrawal_per_kw):
    await two_channels(rig, 1_000_000, *[1_100] * 19)
    await rig.ask("withdraw", address=rig.ledger.rpc("getnewaddress"), feerate_per_kw=withdrawal_per_kw)
    await rig.blocks()
    expiry = await owed_near_the_close(rig)
    rig.ledger.sat_per_vbyte = 20
    assert await claimed_in_time(rig, expiry)
