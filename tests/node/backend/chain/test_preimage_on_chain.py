"""A payee that claims on the chain shows the preimage there: whoever forwarded the payment to it must read it.

Alice pays Bob through us. His channel ends by force, on his commitment or on ours, and he takes the HTLC there.
"""

import asyncio

import pytest
from core_node import ON_BOTH_CHAINS
from crash_story import onion
from wallets import ON_BUILTIN

from node.bitcoin.commitment import holder_htlc_sighash, signed_htlc
from node.bitcoin.transaction import Transaction, TxIn, TxOut, script_signature, sighash, with_witness
from node.channel import commitments, views
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.model import ChannelLifecycle
from node.crypto import keys as secp
from node.crypto.derivation import derive_secret, per_commitment_point
from node.crypto.hashes import sha256
from node.wire.bolt4 import HopPayload
from node.wire.features import ChannelType

pytestmark = [ON_BOTH_CHAINS, ON_BUILTIN]

PREIMAGE, AMOUNT_MSAT, FEE_MSAT = sha256(b"a preimage"), 20_000_000, 200_000
CLAIM_FEE_SAT = 1_000
STATIC = ChannelType(anchors=False)  # its HTLC transactions pay their own fee


@pytest.fixture
async def bench(chain, start_bench):
    return await start_bench(chain)


async def forwarded(bench):
    """Alice and Bob, and her payment that waits for his preimage."""
    alice, bob = bench.peer("alice"), bench.peer("bob")
    frontend = bench.frontend()
    for peer in (alice, bob):
        await bench.connect(peer, frontend)
        await bench.open_from(peer, type=STATIC)
    us, expiry, digest = bench.backend.node_id, bench.chain.chain.height + 50, sha256(PREIMAGE)
    last = HopPayload(amt_to_forward=AMOUNT_MSAT, outgoing_cltv_value=expiry)
    hop = HopPayload(
        amt_to_forward=AMOUNT_MSAT,
        outgoing_cltv_value=expiry,
        short_channel_id=bench.record(bob).channel.alias,
    )
    packet = onion(us, digest, (us, hop), (bob.node_id, last))
    alice.do(alice.half, ev.Add(99, AMOUNT_MSAT + FEE_MSAT, digest, expiry + 80, packet))
    await bench.settle()
    assert [payment_hash for _, payment_hash in bob.receives] == [digest]
    return alice, bob


def claim_from_his(half) -> tuple[bytes, bytes]:
    """Bob's commitment, and his HTLC-success transaction."""
    channel, keys = half.channel, half.keys
    side, commit = commitments.side(channel, local=True), channel.local_commit
    (htlc,) = commitments.local_commitment(channel, keys, commit).htlcs
    secret = derive_secret(keys.htlc_base_secret, per_commitment_point(keys.commitment_seed, commit.number))
    own = secp.sign(secret, holder_htlc_sighash(htlc, side, AMOUNT_MSAT // 1_000))
    claim = signed_htlc(htlc, side, own, commit.htlc_signatures, PREIMAGE)
    return commitments.published(channel, keys), claim


def claim_from_ours(half) -> bytes:
    """Bob spends the HTLC output of our commitment directly."""
    channel, commit = half.channel, half.channel.remote_commit
    balances = commitments.CommitmentBalances(commit.feerate_per_kw, commit.local_msat, commit.remote_msat)
    ours = commitments.build(
        channel, views.UNREVOKED, commit.number, channel.revocations.point, balances, local=False
    )
    (htlc,) = ours.htlcs
    spent, paid = (
        TxIn(ours.txid, htlc.output_index),
        TxOut(AMOUNT_MSAT // 1_000 - CLAIM_FEE_SAT, b"\0\x14" + bytes(20)),
    )
    claim = Transaction(2, (spent,), (paid,), 0).serialize()
    secret = derive_secret(half.keys.htlc_base_secret, channel.revocations.point)
    signature = secp.sign(secret, sighash(claim, 0, htlc.script, AMOUNT_MSAT // 1_000))
    return with_witness(claim, 0, (script_signature(signature), PREIMAGE, htlc.script))


async def close_by_force(bench, bob) -> None:
    channel_id = bench.record(bob).channel.channel_id.hex()
    closing = asyncio.ensure_future(bench.backend.commands.forceclose(channel_id=channel_id))
    await bench.until(closing.done)
    closing.result()
    await bench.settle()


def paid(alice) -> list[bytes]:
    return [effect.preimage for effect in alice.told(fx.HtlcFulfilled)]


async def test_a_claim_from_the_payees_commitment_is_read_in_the_mempool(bench):  # bolt5.htlcs.read_preimage
    alice, bob = await forwarded(bench)
    commitment, claim = claim_from_his(bob.half)
    for tx in (commitment, claim):
        await bench.chain.client("").send_raw_transaction(tx)
    await bench.until(lambda: bool(paid(alice)))
    assert paid(alice) == [PREIMAGE]
    await bench.settle()
    assert bench.record(alice).channel.phase is ChannelLifecycle.NORMAL
    assert not bench.record(alice).channel.received


async def test_a_claim_from_our_commitment_is_read_too(bench):  # bolt5.htlcs.read_preimage
    alice, bob = await forwarded(bench)
    claim = claim_from_ours(bob.half)
    await close_by_force(bench, bob)
    bench.chain.mine(1)
    await bench.settle()
    await bench.chain.client("").send_raw_transaction(claim)
    bench.chain.mine(1)
    await bench.until(lambda: bool(paid(alice)))
    assert paid(alice) == [PREIMAGE]


@pytest.mark.parametrize("is_seen", [False, True], ids=["unseen", "seen in the mempool"])
async def test_a_claim_that_was_mined_while_we_were_away_is_read_at_the_start(bench, is_seen):
    alice, bob = await forwarded(bench)
    commitment, claim = claim_from_his(bob.half)
    client = bench.chain.client("")
    if is_seen:
        await client.send_raw_transaction(commitment)
        await bench.until(lambda: bench.record(bob).channel.spent is not None)
        await bench.settle()
    await bench.drop()
    if not is_seen:
        await client.send_raw_transaction(commitment)
    await client.send_raw_transaction(claim)
    bench.chain.mine(3)
    await bench.start()
    await bench.connect(alice, bench.frontend())
    await bench.until(lambda: bool(paid(alice)))
    assert paid(alice) == [PREIMAGE]
