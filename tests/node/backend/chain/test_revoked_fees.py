"""Bob keeps a commitment, spends his balance through a new node, and then has that commitment mined."""

from types import SimpleNamespace

import pytest
import wallets
from chain_rig import Rig
from contract_kit import Tx
from full_blocks import deposit, full_blocks
from mempool_attacks import anyones_coin, peers_spend
from msgspec.structs import replace

from node.bitcoin.transaction import Transaction, TxIn
from node.channel import effects as fx
from node.channel import events as ev
from node.channel import views
from node.channel.model import Htlc, UpdateState
from node.channel.normal import ONION_SIZE, add_message
from node.channel.onchain.claim_witness import signed
from node.channel.onchain.claims import claims
from node.channel.updates import with_feerate
from node.config.admission import NEW_NODE_MIN_SAT, AdmissionConfig
from node.config.exposure import ExposureConfig
from node.crypto.hashes import sha256
from node.wire import bolt2, codec
from node.wire.features import ChannelType

STEP_SAT, SECRET = 49_000, sha256(b"large")


@pytest.fixture
async def rig(embedded_ledger, tmp_path):
    embedded_ledger.sat_per_vbyte = 10
    settings = {"exposure": ExposureConfig(enforce=True), **wallets.setting("builtin")}
    rig = await Rig.start(
        embedded_ledger,
        tmp_path / "node",
        admission=AdmissionConfig(min_channel_sat=NEW_NODE_MIN_SAT),
        **settings,
    )
    await deposit(rig, 5_000_000, 5_000_000)
    await rig.bench.open_from(rig.alice, funding_sat=16_000_000, push_msat=12_000_000_000)
    yield rig
    await rig.bench.drop()
    assert not rig.bench.runtime.failures


async def set_feerate(rig, per_kw):
    bob = rig.bob
    ch = with_feerate(bob.channel, bob.channel.feerates | {UpdateState.ADD_SENT: per_kw})
    bob.half.channel = replace(ch, unsigned_changes=True)
    bob.outbox.append(codec.encode(bolt2.UpdateFee(ch.channel_id, per_kw)))
    await rig.bench.settle()


def add_unchecked(peer, sat, expiry):
    ch = peer.channel
    number = ch.next_offered_id
    htlc = Htlc(number, sat * 1_000, sha256(b"%d" % number), expiry, UpdateState.ADD_SENT, bytes(ONION_SIZE))
    peer.half.channel = replace(
        ch,
        remote_view=views.with_htlc(ch.remote_view, htlc, views.dust(ch, local=False), offered=True),
        offered=ch.offered | {number: htlc},
        next_offered_id=number + 1,
        unsigned_changes=True,
    )
    peer.outbox.append(codec.encode(add_message(ch, htlc)))


def assert_refused(rig):
    """Bob has lost his connection, and has no commitment that leaves miners more than half."""
    outputs = Tx(rig.commitment_of(rig.bob).hex()).parsed.outputs
    assert rig.bob.place is None
    assert 2 * sum(output.sat for output in outputs) >= rig.bob.channel.funding_sat


async def spend_balance(rig):
    """In forwards to Alice that are each within the exposure limit."""
    alice, bob = rig.alice, rig.bob
    rig.alice, rig.bob = bob, alice
    count = (bob.channel.local_msat // 1_000 - bob.channel.remote.channel_reserve_sat - 8_000) // (
        STEP_SAT + 200
    )
    for secret in (sha256(b"step %d" % n) for n in range(count)):
        alice.answers[sha256(secret)] = lambda htlc_id, secret=secret: ev.Fulfill(htlc_id, secret)
        await rig.forward(secret, STEP_SAT * 1_000)
    rig.alice, rig.bob = alice, bob


@pytest.mark.parametrize(
    ("anchors", "funding_sat", "per_kw", "htlc_sat"),
    [
        pytest.param(False, 5_000_000, 250_000, 158_900, id="trimmed"),
        pytest.param(False, 6_550_000, 250_000, 166_700, id="second_stage"),
        pytest.param(False, 220_000, 10_000, 6_900, id="usual_feerate"),
        pytest.param(True, 3_200_000, 250_000, 1_000, id="anchors"),
    ],
)
async def test_a_revoked_state_leaves_miners_at_most_half(rig, anchors, funding_sat, per_kw, htlc_sat):
    bob, kept = rig.bob, []
    kind = ChannelType(anchors=anchors)
    await rig.bench.open_from(bob, funding_sat=funding_sat, push_msat=0, type=kind)
    await rig.seen()
    await set_feerate(rig, per_kw)
    for _ in range(30):
        add_unchecked(bob, htlc_sat, rig.height)

    def is_over():
        if any(each.state is UpdateState.COMMITTED for each in bob.channel.offered.values()):
            kept.append((bob.channel, rig.commitment_of(bob)))
        return bool(kept) or bob.place is None

    await rig.bench.until(is_over)
    if not kept:
        assert_refused(rig)
        return
    old, commitment = kept[0]
    await rig.bench.settle()
    await set_feerate(rig, 2_500)
    await spend_balance(rig)
    ours_sat = rig.channel(bob).local_msat // 1_000
    await rig.leave(bob)
    left_sat, timeouts = sum(each.sat for each in Tx(commitment.hex()).parsed.outputs), []
    bob.half.channel = old
    bob.do(bob.half, ev.FundingSpent(commitment, rig.height + 1))
    for claim in () if anchors else claims(bob.channel, bob.half.keys):
        if claim.pays is not None:
            inputs = (TxIn(*claim.outpoint, claim.sequence),)
            bare = Transaction(claim.version, inputs, (claim.pays,), claim.locktime).serialize()
            timeouts.append(signed(bob.channel, bob.half.keys, claim, bare, 0))
            left_sat -= claim.sat - claim.pays.sat
    rig.ledger.mine_only(commitment, *timeouts)
    await rig.seen()
    await full_blocks(rig, 2)
    assert rig.channel(bob).spent.kind == "revoked"
    assert left_sat >= min(ours_sat, funding_sat // 2), (
        f"we owned {ours_sat} sat, and {left_sat} sat are left"
    )


@pytest.mark.parametrize("first", ["mempool", "block"])
@pytest.mark.parametrize("restarts", [False, True])
async def test_a_revoked_commitment_that_replaces_the_last_one_is_punished(rig, first, restarts):
    bob, coin = rig.bob, anyones_coin(rig)
    await rig.bench.open_from(bob, funding_sat=9_000_000, push_msat=8_000_000_000)
    await rig.seen()
    await rig.forward(SECRET, 900_000_000)
    old, revoked = bob.channel, rig.commitment_of(bob)
    await rig.forward(sha256(b"next"), 100_000_000)
    await rig.leave(bob)
    if first == "block":
        rig.ledger.mine_only(rig.commitment_of(bob))
        await rig.seen()
        rig.ledger.rpc("invalidateblock", rig.ledger.rpc("getblockhash", rig.height))
    else:
        rig.ledger.rpc("sendrawtransaction", rig.commitment_of(bob).hex())
        await rig.bench.until(lambda: rig.channel(bob).spent)
    bob.half.channel = old
    bob.do(bob.half, ev.Fulfill(0, SECRET))
    rig.ledger.mine_only(revoked)
    success = peers_spend(bob, revoked, rig.height, "htlc_success", 5_000, coin)
    rig.ledger.mine_only(bytes.fromhex(success.hex))
    if restarts:
        await rig.restart()
        await rig.meet(rig.alice)
    await rig.seen()
    await full_blocks(rig, 7)
    tx = Tx(revoked.hex())
    due = [(success.txid, 0), *((tx.txid, n) for n, each in enumerate(tx.parsed.outputs) if each.sat > 330)]
    assert not any(rig.ledger.rpc("gettxout", *each, False) for each in due)
    assert len(rig.alice.told(fx.HtlcFulfilled)) == len(rig.alice.told(fx.HtlcFailed)) == 1


@pytest.mark.parametrize(
    ("own", "payers", "funding_sat", "is_fee_first"),
    [
        pytest.param(30, 0, 1_650_000, False, id="own_htlcs"),
        pytest.param(0, 4, 5_550_000, False, id="our_htlcs"),
        pytest.param(0, 4, 5_650_000, True, id="unsigned_fee"),
    ],
)
async def test_a_feerate_that_crosses_htlcs_leaves_miners_at_most_half(
    rig, own, payers, funding_sat, is_fee_first
):
    """With anchors. Bob sends update_fee before the HTLCs are acknowledged, and needs no miner's help."""
    alice, bob, unread, kept = rig.alice, rig.bob, [], set()
    await rig.bench.open_from(bob, funding_sat=funding_sat, push_msat=25_000_000 * payers)
    others = [await rig.peer(f"payer {n}") for n in range(payers)]
    for each in others:
        await rig.bench.open_from(each, funding_sat=200_000, push_msat=0)
    await rig.seen()
    frontend, session = bob.place
    frontend.sessions[session] = SimpleNamespace(
        receive=unread.append, place=bob.place, goodbyes=bob.goodbyes, disconnect=bob.disconnect
    )
    if is_fee_first:  # and no commitment_signed yet
        bob.outbox.append(codec.encode(bolt2.UpdateFee(bob.channel.channel_id, 250_000)))
        await rig.bench.settle()
    for n in range(30 * payers):
        rig.alice = others[n // 30]
        await rig.forward(sha256(b"small %d" % n), 360_000)
    rig.alice = alice
    for _ in range(own):
        add_unchecked(bob, 360, rig.height)
    await set_feerate(rig, 250_000)
    if bob.place is None:
        assert_refused(rig)
        return
    frontend.sessions[session] = bob
    for raw in unread:
        bob.receive(raw)

    def is_committed():
        kept.add(rig.commitment_of(bob))
        htlcs = (*bob.channel.offered.values(), *bob.channel.received.values())
        return bob.place is None or all(each.state >= UpdateState.COMMITTED for each in htlcs)

    await rig.bench.until(is_committed)
    await rig.bench.settle()
    if bob.place is None:
        assert_refused(rig)
        return
    left_sat, commitment = min((sum(o.sat for o in Tx(tx.hex()).parsed.outputs), tx) for tx in kept)
    for htlc_id in list(bob.channel.received):
        bob.do(bob.half, ev.Fail(htlc_id, bytes(292)))
    await rig.bench.settle()
    await set_feerate(rig, 2_500)
    await spend_balance(rig)
    ours_sat = rig.channel(bob).local_msat // 1_000
    await rig.leave(bob)
    rig.ledger.rpc("sendrawtransaction", commitment.hex(), 0)
    await full_blocks(rig, 2)
    assert rig.channel(bob).spent.kind == "revoked"
    assert left_sat >= min(ours_sat, funding_sat // 2), (
        f"we owned {ours_sat} sat, and {left_sat} sat are left"
    )
