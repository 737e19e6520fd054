"""Pins and partial settlements against a node with a new node's exposure rules. Blocks take 10 sat/vB."""

from contextlib import suppress

import abandoned_opens
import pytest
import town
import wallets
from chain_rig import Rig
from contract_kit import ANYONES, OP_TRUE, Tx, send, spend
from full_blocks import HTLC_SAT, deposit, full_blocks, raw
from interceptor import Listener
from mempool_attacks import anyones_coin, fill_cluster, peers_spend, pin_by_count, spend_own_anchor
from msgspec.structs import replace

from lnsim.chain.policy import CORE_POLICIES
from node.bitcoin.transaction import REPLACEABLE_SEQUENCE, Transaction, TxIn, TxOut
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.model import FulfillResolution
from node.channel.onchain.claim_witness import signed
from node.channel.onchain.claims import anchor
from node.config.exposure import ExposureConfig
from node.errors import Refused
from node.wire import bolt1

SECRET, OTHER = b"s" * 32, b"o" * 32


@pytest.fixture
async def rig(embedded_ledger, tmp_path):
    embedded_ledger.sat_per_vbyte = 10
    embedded_ledger.node.chain.mempool.policy = CORE_POLICIES[31]
    settings = {"exposure": ExposureConfig(enforce=True), **wallets.setting("builtin")}
    rig = await Rig.start(embedded_ledger, tmp_path / "node", **settings)
    yield rig
    await rig.bench.drop()
    assert not rig.bench.runtime.failures


async def prepare(rig, utxos_sat, channel_per_kw):
    await deposit(rig, *utxos_sat)
    coins = [anyones_coin(rig) for _ in range(3)]
    await rig.bench.open_from(rig.alice, funding_sat=10_000_000, push_msat=0, feerate_per_kw=channel_per_kw)
    await rig.bench.open_from(rig.bob, funding_sat=9_000_000, push_msat=8_000_000_000)
    await rig.seen()
    return coins


async def forward(rig, secret=SECRET, sat=HTLC_SAT):
    count = len(rig.bob.channel.received)
    await rig.forward(secret, sat * 1_000, ahead=10)
    assert len(rig.bob.channel.received) == count + 1, "it was refused"
    return rig.height + 90


async def provoke(rig, peer):
    """Returns our commitment, if it is in the mempool."""
    await abandoned_opens.send(rig, peer, bolt1.Error(peer.channel.channel_id, b"goodbye"))
    await rig.seen()
    txid = rig.channel(peer).local_commit.txid[::-1].hex()
    return raw(rig.ledger, txid) if txid in rig.ledger.rpc("getrawmempool") else None


def send_with_child(rig, peer, commitment, coin, fee_sat):
    own = anchor(peer.channel, commitment)
    inputs = (
        TxIn(*own.outpoint, REPLACEABLE_SEQUENCE),
        TxIn(*coin.outpoint, REPLACEABLE_SEQUENCE, witness=(OP_TRUE,)),
    )
    bare = Transaction(2, inputs, (TxOut(coin.sat - fee_sat, ANYONES),), 0).serialize()
    child = signed(peer.channel, peer.half.keys, own, bare, 0)
    result = rig.ledger.rpc("submitpackage", [commitment.hex(), child.hex()])
    assert result["package_msg"] == "success", result
    return Tx(child.hex())[0]


async def assert_claimed(rig, expiry):
    rig.bob.do(rig.bob.half, ev.Fulfill(0, SECRET))
    await rig.bench.settle()
    while rig.height < expiry:  # `claimed_in_time` would take any HTLC's claim for this one
        await full_blocks(rig)
        if any(claim["sat"] >= HTLC_SAT for claim in await rig.claims("htlc_delayed")):
            return
    spent, fees_sat = rig.channel(rig.alice).spent, sum(rig.ledger.mempool_fees())
    pytest.fail(f"expired; the close has height {spent and spent.height}, the mempool {fees_sat} sat of fees")


async def test_with_the_carve_out_a_cycled_child_comes_back(rig):
    """On Bitcoin Core 31 this attack succeeds: see docs/operate/mempool-attacks.md."""
    rig.ledger.node.chain.mempool.policy = CORE_POLICIES[29]
    coins = await prepare(rig, [5_000_000] * 2, 300)
    expiry = await forward(rig)
    hers = rig.commitment_of(rig.alice)
    ours = await provoke(rig, rig.alice)
    fee_sat = sum(rig.ledger.mempool_fees()) + 1_000
    send_with_child(rig, rig.alice, hers, coins[0], fee_sat)
    send(rig.ledger, spend(coins[0], fee=fee_sat + 1_000))
    pin_by_count(rig, send_with_child(rig, rig.alice, ours, coins[1], 700))
    await assert_claimed(rig, expiry)


async def test_many_small_utxos_get_past_a_full_cluster(rig):
    coins = await prepare(rig, [4_000] * 80, 2_500)
    expiry = await forward(rig)
    for n in range(28):
        await forward(rig, bytes([n]) * 32, 1_000)
    fill_cluster(rig, spend_own_anchor(rig, rig.alice, await provoke(rig, rig.alice), coins[0]))
    rig.ledger.sat_per_vbyte = 12
    await assert_claimed(rig, expiry)


@pytest.mark.parametrize(("utxos", "channel_per_kw"), [(1, 2_500), (1, 300), (2, 2_500)])
async def test_a_second_close_gets_a_child_too(rig, utxos, channel_per_kw):
    """Carol's close takes the only UTXO, and she pins its change."""
    coins = await prepare(rig, [5_000_000] * utxos, channel_per_kw)
    alice, carol = rig.alice, await rig.peer("carol")
    await rig.bench.open_from(carol, funding_sat=1_000_000, push_msat=0)
    expiry = await forward(rig)
    rig.alice = carol
    await forward(rig, OTHER, 60_000)
    rig.alice = alice
    for peer, coin in zip((carol, alice), coins, strict=False):
        ours = await provoke(rig, peer)
        if ours:
            pin_by_count(rig, spend_own_anchor(rig, peer, ours, coin))
    rig.ledger.sat_per_vbyte = 10 if channel_per_kw == 300 else 12
    await assert_claimed(rig, expiry)


async def test_an_interceptor_settles_all_parts_of_a_payment_or_none(rig):
    await prepare(rig, [40_000], 2_500)
    alice, carol = rig.alice, await rig.peer("carol")
    await rig.bench.open_from(carol)
    async with Listener(rig) as listener:
        rig.alice = carol
        await rig.forward(SECRET, 1_000_000)
        rig.alice = alice
        await rig.forward(SECRET, HTLC_SAT * 1_000)
        await rig.bench.until(lambda: len(listener.heard) == 2)
        rig.ledger.sat_per_vbyte = 25
        await rig.blocks(7)
        await town.elapse(1)
        for told in listener.heard:
            with suppress(Refused):
                await listener.answer(told, "settle", preimage=SECRET.hex())
        await rig.bench.settle()
        await rig.mine(95)
        await town.elapse(1)
        await rig.bench.settle()
        assert not (carol.told(fx.HtlcFulfilled) and alice.told(fx.HtlcFailed))


@pytest.mark.parametrize("is_restarted", [False, True])
async def test_a_forward_that_only_the_peers_commitment_holds_is_settled(rig, is_restarted):
    coins, bob = await prepare(rig, [5_000_000] * 2, 2_500), rig.bob
    rig.bench.peers.remove(bob)  # he reads, and does not answer
    await forward(rig)
    commitment = rig.commitment_of(bob)
    known = replace(bob.channel.received[0], resolution=FulfillResolution(SECRET))
    bob.half.channel = replace(bob.channel, received={0: known})
    rig.ledger.mine_only(commitment)
    success = peers_spend(bob, commitment, rig.height, "htlc_success", 5_000, coins[0])
    await full_blocks(rig, 7)
    rig.ledger.mine_only(bytes.fromhex(success.hex))
    if is_restarted:
        await rig.restart()
        await rig.meet(rig.alice)
    await rig.seen()
    assert rig.alice.told(fx.HtlcFulfilled)
