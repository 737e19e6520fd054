"""A peer that breaks the rules of splicing gets tx_abort or a warning, and the channel goes on."""

import pytest
from channel_pair import HEIGHT, ONION, ZERO_FEE, funding_tx, params
from msgspec.structs import replace
from splice_pair import ADDRESS, SPLICING, SplicePair

from node.bitcoin.transaction import txid_of
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.fundings import is_withdrawn, on_candidates
from node.channel.model import NEVER_SPLICED, ChannelLifecycle
from node.channel.opening import output_script
from node.channel.splicing.negotiation import MAX_RESERVED_BLOCKS, MAX_TIMEOUTS
from node.channel.splicing.requests import MAX_CANDIDATES, MAX_PEER_CANDIDATES
from node.wire import bolt1, bolt2


def assert_aborted(pair, end, words):
    pair.settle()
    assert words in end.sent(bolt2.TxAbort)[0].data.decode()
    assert not end.sent(bolt2.TxSignatures)
    assert not end.told(fx.DisconnectPeer)
    pair.pay(pair.alice, seed=9)
    assert end.channel.splicing is NEVER_SPLICED
    pair.assert_healthy()


def assert_warned(effects, words):
    (warning,) = (e.message for e in effects if isinstance(getattr(e, "message", None), bolt1.Warning))
    assert words in warning.data.decode()
    assert fx.DisconnectPeer in map(type, effects)
    assert fx.ForceClosed not in map(type, effects)


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"funding_contribution_satoshis": -400_001}, "above its reserve"),  # bolt2.splice.balance
        ({"funding_contribution_satoshis": -393_999}, "above its reserve"),  # bolt2.splice.reserve
        ({"funding_contribution_satoshis": -(2**63)}, "above its reserve"),
        ({"funding_contribution_satoshis": 2**63 - 1}, "above the limit"),
        ({"funding_contribution_satoshis": -5_000}, "funding output"),
        ({"funding_feerate_perkw": 252}, "below 253"),  # bolt2.splice_init.feerate
        ({"funding_feerate_perkw": 5_000}, "the feerate needs"),
        ({"locktime": 0x2000_0000}, "locktime"),
        ({"funding_pubkey": b"\2" + bytes(32)}, "no point"),
    ],
)
def test_a_bad_splice_init(changes, words):
    pair = SplicePair()
    pair.start(pair.bob, -100_000)
    pair.until(pair.bob, bolt2.SpliceInit)
    pair.alter(pair.bob, **changes)
    assert_aborted(pair, pair.alice, words)
    assert words in pair.bob.reply.error


def test_the_accepter_takes_more_than_its_balance():
    pair = SplicePair()
    pair.start(pair.alice, 100_000)
    pair.until(pair.bob, bolt2.SpliceAck)
    pair.alter(pair.bob, funding_contribution_satoshis=-400_000)
    assert_aborted(pair, pair.alice, "above its reserve")
    assert pair.alice.told(fx.ReleaseContribution) == [fx.ReleaseContribution()]


def test_an_htlc_in_flight_cannot_be_spliced_out():
    pair = SplicePair()
    pair.add(pair.bob, 300_000_000)
    pair.start(pair.bob, -1_000)
    pair.until(pair.bob, bolt2.SpliceInit)
    pair.alter(pair.bob, funding_contribution_satoshis=-200_000)
    assert_aborted(pair, pair.alice, "above its reserve")


def test_the_peer_presents_the_shared_input_as_its_own():
    pair = SplicePair()
    pair.start(pair.bob, 100_000)
    pair.until(pair.bob, bolt2.TxAddInput)
    pair.alter(
        pair.bob, prevtx=funding_tx(output_script(pair.bob.channel), 1_000_000), shared_input_txid=None
    )
    assert_aborted(pair, pair.alice, "of the peer's own")


def test_an_oversized_splice_transaction_is_aborted():
    pair = SplicePair()
    pair.start(pair.bob, 100_000)
    pair.until(pair.alice, bolt2.SpliceAck)
    for serial_id in range(0, 600, 2):
        pair.alice.get(bolt2.TxAddOutput(pair.alice.channel.channel_id, serial_id, 1_000, ADDRESS))
    abort = pair.alice.outbox.pop()
    pair.alice.outbox.clear()
    pair.alice.outbox.append(abort)
    assert_aborted(pair, pair.alice, "252 outputs")


@pytest.mark.parametrize("changes", [{"signature": bytes(64)}, {"funding_txid": bytes(32)}])
def test_a_bad_first_commitment(changes):  # bolt2.splice.commitment
    pair = SplicePair()
    pair.start(pair.bob, -100_000)
    pair.until(pair.bob, bolt2.CommitmentSigned)
    pair.alter(pair.bob, **changes)
    assert_aborted(pair, pair.alice, "commitment")


@pytest.mark.parametrize("signature", [None, bytes(range(64))])
def test_a_bad_shared_input_signature_before_ours(signature):  # bolt2.splice.signature
    pair = SplicePair()
    pair.start(pair.alice, 100_000)
    pair.until(pair.bob, bolt2.TxSignatures)
    pair.alter(pair.bob, shared_input_signature=signature)
    pair.flush(pair.bob)
    assert b"shared_input_signature" in pair.alice.sent(bolt2.TxAbort)[0].data
    assert not pair.alice.sent(bolt2.TxSignatures)
    assert pair.alice.told(fx.ReleaseContribution)


def test_bad_tx_signatures_after_ours_can_be_corrected_and_repeated():
    pair = SplicePair()
    pair.start(pair.alice, 100_000)
    pair.until(pair.alice, bolt2.TxSignatures)
    good = pair.alice.sent(bolt2.TxSignatures)[0]
    assert_warned(pair.bob.get(replace(good, witnesses=(b"\1\1x",))), "witness")
    assert not pair.bob.sent(bolt2.TxAbort)
    pair.bounce()
    assert pair.bob.published("splice") == pair.alice.published("splice")
    assert pair.bob.get(replace(good, shared_input_signature=bytes(64))) == ()
    pair.assert_healthy()


def test_a_peer_that_stalls_before_signing():  # bolt2.stfu.timeout
    pair = SplicePair()
    pair.start(pair.alice, 100_000)
    assert_warned(pair.alice.do(ev.QuiescenceTimedOut()), "timed out")
    assert "timed out" in pair.alice.reply.error
    assert pair.alice.told(fx.ReleaseContribution)
    pair.bounce()
    pair.assert_healthy()
    assert pair.alice.do(ev.QuiescenceTimedOut()) == ()


def withheld(pair):
    """Bob signs first, and Alice gets only his commitment_signed."""
    pair.start(pair.alice, 100_000)
    pair.until(pair.bob, bolt2.TxSignatures)
    pair.deliver(pair.bob)
    pair.bob.outbox.clear()


def test_a_peer_that_never_signs_first():
    pair = SplicePair()
    withheld(pair)
    for _ in range(MAX_TIMEOUTS):
        assert not pair.alice.told(fx.ReleaseContribution)
        assert_warned(pair.alice.do(ev.QuiescenceTimedOut()), "timed out")
        pair.disconnect()
        pair.reconnect()
        pair.deliver(pair.bob)
    assert pair.alice.told(fx.ReleaseContribution)
    assert pair.alice.sent(bolt2.TxAbort)
    assert pair.alice.channel.phase is ChannelLifecycle.NORMAL


def test_a_peer_that_leaves_does_not_keep_our_utxos():
    pair = SplicePair()
    withheld(pair)
    pair.disconnect()
    pair.mine(blocks=MAX_RESERVED_BLOCKS - 1)
    assert not is_withdrawn(pair.alice.channel, pair.alice.reply.value)
    pair.mine(blocks=1)
    assert is_withdrawn(pair.alice.channel, pair.alice.reply.value)
    pair.alice.do(ev.SpliceAttemptDoubleSpent(pair.alice.reply.value))
    pair.bounce()  # he has signed it, so she finishes it
    pair.pay(pair.bob)
    pair.assert_healthy()


@pytest.mark.parametrize("kind", [bolt2.Stfu, bolt2.TxAddInput])
def test_our_splice_is_abandoned(kind):
    pair = SplicePair()
    pair.start(pair.alice, 100_000)
    if kind is not bolt2.Stfu:
        pair.until(pair.alice, kind)
    pair.alice.do(ev.AbandonSplice("the order has expired"))
    assert pair.alice.reply.error == "the order has expired"
    pair.settle() if kind is not bolt2.Stfu else pair.bounce()
    pair.assert_healthy()


def test_a_peer_that_never_signs_second_does_not_stop_payments():
    pair = SplicePair()
    pair.start(pair.alice, 100_000)
    pair.until(pair.alice, bolt2.TxSignatures)
    assert_warned(pair.bob.do(ev.QuiescenceTimedOut()), "timed out")
    pair.disconnect()
    pair.reconnect()
    pair.alter(pair.bob, next_funding=None)  # so that she withholds them again
    pair.settle()
    pair.pay(pair.alice)
    pair.pay(pair.bob, seed=2)
    assert not pair.bob.candidates[0].splice.tx
    pair.lock(pair.alice.published("splice")[0])


def test_nothing_is_revoked_for_a_peer_that_aborts_after_our_tx_signatures():  # bolt2.tx_abort.signed
    pair = SplicePair()
    alice, bob = pair.ends
    before = alice.channel
    pair.start(alice, 100_000)
    pair.until(bob, bolt2.TxSignatures)
    bob.get(bolt2.TxAbort(before.channel_id, b"\x1b[2J"))
    assert len(bob.candidates) == 1
    assert "paused" in bob.do(ev.Add(1, 1_000_000, bytes(32), HEIGHT + 200, ONION))[0].error
    alice.channel = before
    alice.do(ev.ProposeFeerate(3_000))
    alice.do(ev.SignCommitment())
    assert_warned(bob.get(alice.sent(bolt2.CommitmentSigned)[-1]), "missing")
    assert not bob.sent(bolt2.RevokeAndAck)

    bob.do(ev.FundingConflictConfirmed(bob.candidates[0].outpoint))
    pair.bounce()
    pair.pay(bob)
    pair.assert_healthy()


def test_replacements_are_limited():  # bolt2.splice_rbf.count, bolt2.splice_rbf.our_count
    pair = SplicePair()
    alice, bob = pair.ends
    alice.policy = replace(alice.policy, close_feerate_per_kw=5_000)
    rates = iter(range(1_000, 4_000, 100))
    pair.splice(bob, -1_000, next(rates))
    while not bob.reply.error:
        pair.start(bob, -1_000, next(rates), is_rbf=True)
        pair.settle()
    assert (len(alice.candidates), "below 5000" in bob.reply.error) == (11, True)
    assert "at least 5000" in pair.start(alice, 0, 4_000, is_rbf=True)[0].error
    rates = iter(range(5_000, 20_000, 500))
    for _ in range(11, MAX_PEER_CANDIDATES):
        pair.splice(bob, -1_000, next(rates), is_rbf=True)
    pair.start(bob, -1_000, next(rates), is_rbf=True)
    pair.settle()
    assert "15 candidates" in bob.reply.error
    pair.pay(alice)
    pair.assert_healthy()
    assert alice.sent(bolt2.StartBatch)[-1].batch_size == MAX_PEER_CANDIDATES + 1 < MAX_CANDIDATES


def test_an_htlc_within_a_raised_reserve_is_failed_back():
    """Core Lightning goes on using the reserve of the opening."""
    pair = SplicePair()
    pair.lock(pair.splice(pair.alice, 4_000_000))
    bob = pair.bob
    bob.channel = replace(bob.channel, remote=replace(bob.channel.remote, channel_reserve_sat=10_000))
    pair.add(bob, 350_000_000)
    pair.add(bob, 1_000, seed=2)
    pair.settle()
    assert [each.htlc.must_fail for each in pair.alice.told(fx.HtlcLockedIn)] == [False, True]


@pytest.mark.parametrize("is_opener", [True, False])
def test_an_htlc_that_only_the_present_funding_can_pay_costs_the_connection_and_not_the_channel(is_opener):
    """Core Lightning overlooks its pending splice-out. It cannot sign that HTLC, and drops it at the reconnection."""
    pair = SplicePair()
    payer, payee = pair.ends if is_opener else pair.ends[::-1]
    pair.splice(payer, -300_000)
    add = bolt2.UpdateAddHtlc(payer.channel.channel_id, 0, 350_000_000, bytes(32), HEIGHT + 99, ONION)
    assert_warned(payee.get(add), "pending splice")
    assert not payee.channel.received
    pair.bounce()
    pair.assert_healthy()


@pytest.mark.parametrize("is_opener", [True, False])
@pytest.mark.parametrize("is_lost", [False, True])
def test_an_htlc_within_the_reserve_of_a_pending_splice_is_failed_back(is_opener, is_lost, monkeypatch):
    """This one it can sign, and would retransmit on every connection."""
    pair = SplicePair()
    payer, payee = pair.ends if is_opener else pair.ends[::-1]
    tx = pair.splice(payer, -300_000)
    (spliced,) = on_candidates(payer.channel)
    with monkeypatch.context() as careless:
        careless.setattr("node.channel.limits._check_own_balance", lambda *_, **__: None)
        pair.add(payer, spliced.local_msat - 6_000_000)
    if is_lost:  # until the splice has locked
        payer.do(ev.SignCommitment())
        pair.disconnect()
        pair.mine(tx, 6)
        pair.reconnect()
    pair.settle()
    assert [locked.htlc.must_fail for locked in payee.told(fx.HtlcLockedIn)] == [True]
    assert not payee.channel.failure


@pytest.mark.parametrize("amount_sat", [99_000, 401_000])
def test_an_htlc_that_leaves_no_output_in_the_splice_or_fits_no_funding_is_rejected(amount_sat):
    pair = SplicePair()
    pair.splice(pair.bob, -300_000)
    pair.alice.get(
        bolt2.UpdateAddHtlc(pair.bob.channel.channel_id, 0, 1_000 * amount_sat, bytes(32), HEIGHT + 99, ONION)
    )
    assert "cannot afford" in pair.alice.told(fx.DisconnectPeer)[0].reason
    assert not pair.alice.channel.received


@pytest.mark.parametrize(("kept_sat", "is_accepted"), [(20_000, False), (60_000, True)])
def test_a_splice_out_must_leave_room_above_the_reserve_that_we_keep_from_the_opening(kept_sat, is_accepted):
    """Else our balance could never rise above it, and neither side could send in the end."""
    pair = SplicePair(alice=params("alice", reserve_ppm=100_000), push_msat=70_000_000)
    alice, bob = pair.ends
    pair.start(alice, kept_sat - 930_000)
    if not is_accepted:
        assert_aborted(pair, bob, "reserve of 100,000 sat")
        return
    pair.settle()
    pair.lock(alice.published("splice")[-1])
    pair.pay(alice, 35_000_000)
    pair.pay(bob, 5_000_000, seed=2)


def test_the_peer_repeats_our_aborted_splice_out_as_its_own():
    """It holds our signature of a commitment on that transaction, in which we pay for the output."""
    pair = SplicePair()
    alice = pair.alice
    pair.start(alice, -100_000)
    pair.until(alice, bolt2.CommitmentSigned)
    proposal, ours = alice.sent(bolt2.SpliceInit)[0], alice.sent(bolt2.TxAddInput | bolt2.TxAddOutput)
    channel_id = proposal.channel_id
    alice.get(bolt2.TxAbort(channel_id, b""))
    alice.restart()
    pair.bounce()
    stfu = bolt2.Stfu(channel_id, 1)
    for message in (stfu, replace(proposal, funding_pubkey=alice.channel.remote.funding_pubkey), *ours):
        alice.get(message)
    alice.get(bolt2.TxComplete(channel_id))
    assert b"negotiated before" in alice.sent(bolt2.TxAbort)[-1].data
    assert len(alice.sent(bolt2.CommitmentSigned)) == 1


def test_we_may_repeat_our_own_aborted_splice():
    pair = SplicePair()
    pair.start(pair.alice, -100_000)
    pair.until(pair.alice, bolt2.CommitmentSigned)
    pair.bounce()
    (aborted,) = pair.alice.channel.splicing.aborted
    assert txid_of(pair.splice(pair.alice, -100_000)) == aborted.txid


def test_the_peer_adds_another_channels_funding_to_our_splice_out():
    """With equal splice-outs of two channels in one transaction, one output would pass for both."""
    pair = SplicePair()
    pair.start(pair.alice, -100_000)
    pair.until(pair.alice, bolt2.TxAddInput)
    channel_id, other = pair.alice.channel.channel_id, funding_tx(ADDRESS, 500_000)
    pair.alice.get(bolt2.TxAddInput(channel_id, 1, other, 0, 0))
    for _ in range(3):
        pair.alice.get(bolt2.TxComplete(channel_id))
    assert "P2WSH inputs" in pair.alice.reply.error


@pytest.mark.parametrize("part", ["input", "output"])
def test_the_peer_adds_nothing_to_our_splice_in(part):
    """It could keep the splice out of the mempool until its LSP order is refunded, and then publish it."""
    pair = SplicePair()
    alice, bob = pair.ends
    channel_id = alice.channel.channel_id
    pair.start(alice, 100_000)
    pair.until(bob, bolt2.SpliceAck)
    added = bolt2.TxAddInput(channel_id, 1, bob.wallet.utxo(50_000_000).prevtx, 0, 0)
    if part == "output":
        pair.alter(bob, funding_contribution_satoshis=-20_000)
        added = bolt2.TxAddOutput(channel_id, 1, 10_000, ADDRESS)
    pair.flush(bob)
    alice.get(added)
    for _ in range(4):
        alice.get(bolt2.TxComplete(channel_id))
    assert not alice.told(fx.SignContribution)
    assert "no inputs or outputs of the peer" in alice.reply.error


STRAY = [
    bolt2.SpliceInit(b"", 0, 1_000, 0, b"\2" * 33),  # bolt2.splice_init.quiescence
    bolt2.TxInitRbf(b"", 0, 1_000),  # bolt2.splice_rbf.quiescence
    bolt2.SpliceAck(b"", 0, b"\2" * 33),  # bolt2.splice_ack.unasked
    bolt2.TxAckRbf(b""),
    bolt2.TxComplete(b""),
    bolt2.TxSignatures(b"", bytes(32), ()),
    bolt2.SpliceLocked(b"", bytes(32)),  # bolt2.splice_locked.unknown
    bolt2.StartBatch(b"", 21, 132),  # bolt2.start_batch.large
    bolt2.Stfu(b"", 0),
]


@pytest.mark.parametrize("message", STRAY, ids=lambda message: type(message).__name__)
def test_a_message_out_of_turn(message):
    pair = SplicePair()
    assert_warned(pair.alice.get(message), "")
    pair.bounce()
    pair.assert_healthy()


def test_stfu_without_the_feature_twice_or_before_an_update():
    pair = SplicePair(features=replace(SPLICING, quiesce=False))
    stfu = bolt2.Stfu(pair.alice.channel.channel_id, 1)
    assert_warned(pair.alice.get(stfu), "option_quiesce")
    pair.features = SPLICING
    add = bolt2.UpdateAddHtlc(stfu.channel_id, 0, 1_000, bytes(32), HEIGHT + 99, ONION)
    for message in (stfu, add, bolt2.CommitmentSigned(stfu.channel_id, bytes(64), ())):
        pair.bounce()
        pair.alice.get(stfu)
        assert_warned(pair.alice.get(message), "")


@pytest.mark.parametrize(("size", "kind"), [(1, 132), (2, None), (2, 128)])
def test_a_batch_that_is_none(size, kind):  # bolt2.start_batch.small, bolt2.start_batch.type
    pair = SplicePair()
    pair.alice.get(bolt2.StartBatch(pair.alice.channel.channel_id, size, kind))
    assert len(pair.alice.sent(bolt1.Warning)) == (size == 1)
    pair.pay(pair.bob)
    pair.assert_healthy()


def signed_batch():
    pair = SplicePair()
    pair.splice(pair.alice, 100_000)
    pair.add(pair.alice)
    pair.alice.do(ev.SignCommitment())
    return pair


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"funding_txid": None}, "no funding_txid"),  # bolt2.commitment_signed.batch_txid
        ({"funding_txid": bytes(32)}, "missing"),  # bolt2.commitment_signed.batch_missing
        ({"signature": bytes(64)}, "invalid signature"),
    ],
)
def test_nothing_is_revoked_without_a_signature_for_every_funding(changes, words):
    pair = signed_batch()
    pair.alter(pair.alice, **changes)
    pair.flush(pair.alice)
    is_warning = "signature" in changes
    assert words in (pair.bob.told(fx.DisconnectPeer)[0].reason if is_warning else pair.bob.channel.failure)
    assert not pair.bob.sent(bolt2.RevokeAndAck)


def test_another_message_within_a_batch():
    pair = signed_batch()
    for _ in range(3):
        pair.deliver(pair.alice)
    assert_warned(pair.bob.get(bolt2.UpdateFee(pair.bob.channel.channel_id, 3_000)), "within a batch")
    pair.bounce()
    pair.assert_healthy()


def test_channel_reestablish_after_tx_abort_on_the_same_connection():
    pair = SplicePair()
    pair.bounce()
    again = pair.bob.sent(bolt2.ChannelReestablish)[-1]
    pair.alice.policy = replace(pair.alice.policy, accepts_splices=False)
    pair.start(pair.bob, 100_000)
    pair.settle()
    assert "does not accept" in pair.bob.reply.error
    assert_warned(pair.alice.get(again), "unexpected")
    pair.bounce()
    pair.assert_healthy()


def test_the_peer_keeps_a_reserve_in_a_zero_fee_channel_where_we_have_nothing():
    pair = SplicePair(ZERO_FEE, replace(SPLICING, zero_fee=True), push_msat=0, feerate_per_kw=0)
    pair.start(pair.alice, -100_000)
    pair.until(pair.alice, bolt2.SpliceInit)
    pair.alter(pair.alice, funding_contribution_satoshis=-1_000_000)
    pair.settle()
    assert pair.bob.sent(bolt2.TxAbort)
    assert not pair.bob.sent(bolt2.SpliceAck)
