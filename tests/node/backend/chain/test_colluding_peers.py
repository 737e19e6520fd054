"""Alice and Bob work together against a node with a new node's exposure rules. Blocks take 10 sat/vB."""

from contextlib import suppress

import pytest
import town
import wallets
from chain_rig import Rig
from contract_kit import ANYONES, OP_TRUE, Tx, send
from full_blocks import claimed_in_time, deposit, full_blocks
from ledgers import ChainError
from mempool_attacks import anyones_coin, peers_spend, pin_by_count, spend_own_anchor
from msgspec.structs import replace

from lnsim.chain.policy import CORE_POLICIES
from node.bitcoin.transaction import REPLACEABLE_SEQUENCE, Transaction, TxIn, TxOut
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.model import ChannelLifecycle, FulfillResolution, UpdateState
from node.channel.onchain.claim_witness import signed
from node.channel.onchain.claims import anchor
from node.config.exposure import ExposureConfig
from node.crypto.hashes import sha256
from node.link.messages import Heartbeat
from node.wire import bolt1, bolt2, codec

SECRET, LARGE_SAT = sha256(b"large"), 900_000


@pytest.fixture
async def rig(embedded_ledger, tmp_path):
    embedded_ledger.sat_per_vbyte = 10
    embedded_ledger.node.chain.mempool.policy = CORE_POLICIES[31]
    settings = {"exposure": ExposureConfig(enforce=True), **wallets.setting("builtin")}
    rig = await Rig.start(embedded_ledger, tmp_path / "node", **settings)
    await deposit(rig, 5_000_000, 5_000_000)
    await rig.bench.open_from(rig.alice, funding_sat=10_000_000, push_msat=2_000_000_000)
    await rig.bench.open_from(rig.bob, funding_sat=9_000_000, push_msat=8_000_000_000, feerate_per_kw=300)
    await rig.seen()
    yield rig
    await rig.bench.drop()
    assert not rig.bench.runtime.failures


class SlowLine:
    """A peer stays connected, and reads and answers only when the test says so."""

    def __init__(self, rig, peer):
        self.rig, self.peer, self.unread = rig, peer, []
        self.place, self.goodbyes, self.disconnect = peer.place, peer.goodbyes, peer.disconnect
        self.receive = self.unread.append
        peer.place[0].sessions[peer.place[1]] = self
        rig.bench.peers.remove(peer)

    def read(self):
        while self.unread:
            self.peer.receive(self.unread.pop(0))
        self.peer.do(self.peer.half, ev.SignCommitment())

    async def answer(self, count=99):
        for _ in range(min(count, len(self.peer.outbox))):
            self.place[0].message(self.place[1], self.peer.outbox.popleft())
        await self.rig.bench.settle()


async def ten_minutes(rig):
    rig.bench.runtime.time_s += 600
    for _ in range(3):
        for frontend in rig.bench.frontends:
            frontend.tell(Heartbeat(1))
        await town.elapse(0.8)
    await rig.bench.settle()


async def first_commitment_of_a_spent_channel(rig):
    """A new Bob opens without a push, and pays Alice. His revoked first commitment has no anchor of ours."""
    alice, bob = rig.alice, await rig.peer("another bob")
    await rig.bench.open_from(bob, funding_sat=1_000_000, push_msat=0, feerate_per_kw=300)
    first = rig.commitment_of(bob)
    alice.answers[sha256(bytes(32))] = lambda htlc_id: ev.Fulfill(htlc_id, bytes(32))
    rig.alice, rig.bob = bob, alice
    await rig.forward(bytes(32), 980_000_000)
    rig.alice, rig.bob = alice, bob
    assert bob.told(fx.HtlcFulfilled)
    return first


def is_unspent(rig, tx, index):
    return rig.ledger.rpc("gettxout", tx.txid, index, False) is not None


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


@pytest.mark.parametrize(
    ("in_mempool", "core"),
    [("nothing", 31), ("commitment", 31), ("pinned", 31), ("revoked", 29), ("revoked", 31)],
)
async def test_a_forward_that_was_failed_upstream_is_never_signed(rig, in_mempool, core):
    rig.ledger.node.chain.mempool.policy = CORE_POLICIES[core]
    revoked = await first_commitment_of_a_spent_channel(rig) if in_mempool == "revoked" else None
    bob, coins = rig.bob, [anyones_coin(rig) for _ in range(3)]
    await rig.seen()
    line = SlowLine(rig, bob)
    await rig.forward(sha256(b"dust"), 100_000, ahead=500)
    line.read()  # Bob keeps his revoke_and_ack
    htlc_id = await rig.forward(SECRET, LARGE_SAT * 1_000, ahead=10)
    assert rig.channel(bob).offered[1].state is UpdateState.ADD_SENT
    if in_mempool != "nothing":
        send(rig.ledger, Tx((revoked or rig.commitment_of(bob)).hex()))
        if in_mempool == "pinned":
            pin_by_count(rig, spend_own_anchor(rig, bob, rig.commitment_of(bob), coins[0]))
        await rig.bench.until(lambda: rig.channel(bob).spent)
    began = rig.height
    while htlc_id in rig.alice.channel.offered:
        assert rig.height < began + 90
        await ten_minutes(rig)
        await full_blocks(rig)
    assert rig.alice.told(fx.HtlcFailed)
    blocks = rig.height - began

    await line.answer()
    line.read()
    commitment = rig.commitment_of(bob)
    if LARGE_SAT not in [each.sat for each in Tx(commitment.hex()).parsed.outputs]:
        return
    send_with_child(rig, bob, commitment, coins[1], 12_000)
    await full_blocks(rig)
    htlc = bob.channel.received[1]
    known = replace(htlc, resolution=FulfillResolution(SECRET))
    bob.half.channel = replace(bob.channel, received=bob.channel.received | {1: known})
    success = peers_spend(bob, commitment, rig.height, "htlc_success", 10_000, coins[2])
    with suppress(ChainError):
        send(rig.ledger, success)
    await ten_minutes(rig)
    await rig.seen()
    await full_blocks(rig)
    assert not is_unspent(rig, success, 0), (
        f"Alice was refunded after {blocks} blocks, and Bob has {success[0].sat} sat"
    )


@pytest.mark.parametrize("messages", range(5))
@pytest.mark.parametrize("is_revoked", [False, True])
async def test_a_close_in_any_state_of_a_failed_forward_loses_nothing(rig, messages, is_revoked):
    """Bob closes with the last commitment that has the HTLC, or with the first, and claims it."""
    bob, coin = rig.bob, anyones_coin(rig)
    await rig.seen()
    await rig.forward(SECRET, LARGE_SAT * 1_000)
    old, commitment = bob.channel, rig.commitment_of(bob)
    if is_revoked:
        await rig.forward(sha256(b"next"), 100_000_000)
    line = SlowLine(rig, bob)
    bob.do(bob.half, ev.Fail(0, bytes(292)))
    for _ in range(messages):
        line.read()
        await line.answer(1)
    await rig.leave(bob)
    bob.half.channel = old
    bob.do(bob.half, ev.Fulfill(0, SECRET))
    rig.ledger.mine_only(commitment)
    success = peers_spend(bob, commitment, rig.height, "htlc_success", 5_000, coin)
    rig.ledger.mine_only(bytes.fromhex(success.hex))
    await rig.seen()
    if messages == 4:  # both are reorganised away, and confirm again during a restart
        rig.ledger.rpc("invalidateblock", rig.ledger.rpc("getblockhash", rig.height - 1))
        for _ in range(3):
            rig.ledger.mine_only()
        await rig.seen()
        rig.ledger.mine_only(commitment)
        rig.ledger.mine_only(bytes.fromhex(success.hex))
        await rig.restart()
    await full_blocks(rig, 4)
    if is_revoked or messages >= 3:
        tx = Tx(commitment.hex())
        assert not is_unspent(rig, success, 0)
        assert not any(is_unspent(rig, tx, n) for n, each in enumerate(tx.parsed.outputs) if each.sat > 330)
    else:
        assert rig.alice.told(fx.HtlcFulfilled)


async def test_violations_do_not_delay_a_claim(rig):
    expiry = await rig.owed_by_alice(1, LARGE_SAT)
    await rig.mine(expiry - 33 - rig.height)
    for _ in range(3):
        await rig.bench.connect(rig.alice, rig.bench.frontend(f"again{rig.height}"))
        wrong = bolt2.UpdateFulfillHtlc(rig.alice.channel.channel_id, 77, SECRET)
        rig.alice.outbox.append(codec.encode(wrong))
        await rig.bench.settle()
        assert rig.channel(rig.alice).phase is ChannelLifecycle.NORMAL
        assert rig.channel(rig.alice).received
        await full_blocks(rig)
    assert await claimed_in_time(rig, expiry)


@pytest.mark.parametrize("blocks_left", [4, 13, 18])
async def test_an_error_after_a_late_start_does_not_delay_a_claim(rig, blocks_left):
    expiry = await rig.owed_by_alice(1, LARGE_SAT)
    await rig.bench.drop()
    rig.ledger.mine(expiry - blocks_left - rig.height)
    await rig.bench.start()
    await rig.seen()
    await rig.bench.connect(rig.alice, rig.bench.frontend())
    rig.alice.outbox.clear()
    rig.alice.outbox.append(codec.encode(bolt1.Error(rig.alice.channel.channel_id, b"no")))
    await rig.bench.settle()
    assert await claimed_in_time(rig, expiry)
