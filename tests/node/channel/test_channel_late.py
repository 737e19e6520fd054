"""Messages after a channel has failed: late preimages, and the errors that the peer must get."""

import pytest
from channel_pair import ANCHORS, FEERATES, HEIGHT, ONION, Pair, assert_agree, preimage
from msgspec.structs import replace

from node.bitcoin.transaction import Transaction, TxIn, TxOut, with_witness
from node.channel import effects as fx
from node.channel.balance import expected_claims
from node.channel.commitments import published
from node.channel.deadlines import DOUBT_BLOCKS
from node.channel.events import (
    FundingConfirmed,
    FundingSpent,
    MessageReceived,
    NewBlock,
    NodeStarted,
    OutputSpent,
    OutputUnspent,
    PeerDisconnected,
    SignCommitment,
    StartForceClose,
    StartMutualClose,
)
from node.channel.model import ChannelLifecycle, FulfillResolution, decode
from node.channel.onchain.received import outcomes
from node.channel.onchain.spends import watched_outputs
from node.channel.opening import output_script
from node.wire import bolt1, bolt2


def test_a_preimage_that_crosses_our_forced_close_is_told():
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    htlc_id = pair.add(alice)
    pair.settle()
    pair.fulfill(bob, htlc_id)
    alice.do(StartForceClose(7, "the operator, a block, or an error of the peer"))
    pair.deliver(bob)
    assert alice.log[-2:] == [fx.StoreChannel(), fx.HtlcFulfilled(htlc_id, preimage(1))]
    assert decode(alice.stored).offered[htlc_id].resolution == FulfillResolution(preimage(1))


def test_a_preimage_outweighs_a_failure_that_was_not_final():
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    htlc_id = pair.add(alice)
    pair.settle()
    pair.fail(bob, htlc_id)
    pair.settle(until=lambda: bool(alice.sent(bolt2.RevokeAndAck)[1:]))
    alice.do(StartForceClose(7, "before the failure is final"))
    late = bolt2.UpdateFulfillHtlc(alice.channel.channel_id, htlc_id, preimage(1))
    alice.do(MessageReceived(late))
    assert alice.told(fx.HtlcFulfilled) == [fx.HtlcFulfilled(htlc_id, preimage(1))]
    assert not alice.told(fx.HtlcFailed)


def test_a_wrong_preimage_after_the_end_tells_nothing():
    pair = Pair().ready(ANCHORS)
    htlc_id = pair.add(pair.alice)
    pair.settle()
    pair.alice.do(StartForceClose(7, "now"))
    wrong = bolt2.UpdateFulfillHtlc(pair.alice.channel.channel_id, htlc_id, preimage(2))
    assert pair.alice.do(MessageReceived(wrong)) == ()


@pytest.mark.parametrize("height", [None, 0, HEIGHT + 9], ids=["unspent", "in the mempool", "in a block"])
def test_the_error_is_repeated_only_to_a_peer_that_asks_for_the_channel(height):
    """Core Lightning hangs up at an error about a channel that it has closed."""
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    alice.do(StartForceClose(7, "now"))
    if height is not None:
        alice.do(FundingSpent(published(alice.channel, alice.keys), height))
    alice.do(PeerDisconnected())
    sent = len(alice.sent(bolt1.Error))
    pair.reconnect()
    assert len(alice.sent(bolt1.Error)) - sent == 0
    alice.do(MessageReceived(bob.sent(bolt2.ChannelReestablish)[-1]))
    assert len(alice.sent(bolt1.Error)) - sent == 1


def closed_with_htlcs(count):
    """Alice, whose peer's commitment with her HTLCs is in a block, and that commitment's id."""
    pair = Pair().ready(ANCHORS)
    for seed in range(count):
        pair.add(pair.alice, seed=seed)
    pair.settle()
    pair.alice.do(FundingSpent(published(pair.bob.channel, pair.bob.keys), HEIGHT + 9))
    return pair.alice, pair.bob.channel.local_commit.txid


def spend(*witnesses, txid=bytes(32)):
    inputs = tuple(TxIn(txid, index, witness=witness) for index, witness in enumerate(witnesses))
    return Transaction(2, inputs, (TxOut(1_000, b"\0\x14" + bytes(20)),), 0).serialize()


def test_one_transaction_shows_the_preimages_of_all_that_it_takes():
    alice, txid = closed_with_htlcs(4)
    success = [(b"", b"sig", b"sig", preimage(seed), b"script") for seed in range(2)]
    direct, timeout = (b"sig", preimage(2), b"script"), (b"", b"sig", b"sig", b"", b"script")
    wallets_own = (b"sig", b"\2" * 33)
    alice.do(OutputSpent(2, spend(wallets_own, *success, direct, timeout, txid=txid)))
    assert {effect.preimage for effect in alice.told(fx.HtlcFulfilled)} == {
        preimage(seed) for seed in range(3)
    }
    assert alice.channel.offered[3].resolution is None


def shown(alice, seed=1):
    """The peer's commitment is in the mempool, and so is a claim with the preimage."""
    alice.do(OutputSpent(0, spend((b"sig", preimage(seed), b"script"))))


def test_a_preimage_in_the_mempool_does_not_disturb_a_channel_in_use():
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    htlc_id = pair.add(alice)
    pair.settle()
    shown(alice)
    assert alice.told(fx.HtlcFulfilled) == [fx.HtlcFulfilled(htlc_id, preimage(1))]
    pair.fulfill(bob, htlc_id)
    pair.settle()
    assert alice.channel.phase is ChannelLifecycle.NORMAL
    assert_agree(pair)


def test_a_failure_on_its_way_goes_its_way_whatever_the_mempool_shows():
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    htlc_id = pair.add(alice)
    pair.settle()
    pair.fail(bob, htlc_id)
    pair.deliver(bob)
    shown(alice)
    assert alice.told(fx.HtlcFulfilled) == [fx.HtlcFulfilled(htlc_id, preimage(1))]
    pair.settle()
    assert alice.channel.phase is ChannelLifecycle.NORMAL
    assert_agree(pair)


def test_outputs_are_watched_until_their_spends_are_final():  # bolt5.general.watch
    alice, _ = closed_with_htlcs(1)
    watched = watched_outputs(alice.channel)
    assert set(watched.values()) == {HEIGHT + 9}
    alice.do(OutputSpent(min(watched), spend((b"sig", b"", b"script")), HEIGHT + 20))
    assert watched_outputs(alice.channel)[min(watched)] == HEIGHT + 20
    alice.do(NewBlock(HEIGHT + 120))
    assert watched_outputs(alice.channel).keys() == watched.keys() - {min(watched)}, "its spend is final"
    alice.do(OutputUnspent(min(watched)))
    assert watched_outputs(alice.channel) == watched


def test_what_is_known_of_the_outputs_outlives_news_of_the_same_close():
    alice, _ = closed_with_htlcs(1)
    index = min(watched_outputs(alice.channel))
    alice.do(OutputSpent(index, spend((b"sig", b"", b"script")), HEIGHT + 20))
    alice.do(FundingSpent(alice.channel.spent.tx, HEIGHT + 10))
    assert alice.channel.spent.outputs == {index: HEIGHT + 20}


def test_an_htlc_added_after_our_closing_signature_is_no_evidence_of_a_stale_database():
    """The peer holds a signed close, reconnects without a shutdown, adds an HTLC and broadcasts the close."""
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    alice.do(StartMutualClose(5, b"", FEERATES))
    pair.settle(until=lambda: bool(bob.told(fx.PublishTx)))
    pair.disconnect()
    pair.reconnect()
    pair.deliver(bob)
    add = bolt2.UpdateAddHtlc(alice.channel.channel_id, 0, 10_000_000, preimage(1), HEIGHT + 200, ONION)
    alice.do(MessageReceived(add))
    assert alice.channel.received
    alice.do(FundingSpent(bob.told(fx.PublishTx)[0].tx, HEIGHT + 9))
    assert (alice.channel.phase, alice.told(fx.DataLossDetected)) == (ChannelLifecycle.CLOSING, [])


@pytest.mark.parametrize(
    ("sequence", "locktime", "script"),
    [(0, 0, b"\0\x14" + bytes(20)), (0, 0, b"\0\x20" + bytes(32)), (0x80 << 24, 0x20 << 24, b"\x51")],
    ids=["payment", "like a splice", "like a commitment"],
)
def test_the_spend_of_an_old_output_that_a_peer_named_is_no_evidence_of_a_stale_database(
    sequence, locktime, script
):
    """It confirmed before the open, so its script is never checked."""
    pair = Pair().open()
    pair.settle()
    named = TxIn(*pair.bob.channel.funding.outpoint, sequence, witness=(b"signature", b"key"))
    tx = Transaction(2, (named,), (TxOut(1_000, script),), locktime).serialize()
    pair.bob.do(FundingSpent(tx, HEIGHT + 1))
    assert (pair.bob.channel.phase, pair.bob.told(fx.DataLossDetected)) == (ChannelLifecycle.FORGOTTEN, [])


def test_our_commitment_without_our_signature_is_no_evidence_of_a_stale_database():
    """The peer knows that transaction, and can sign it alone if it named an output of its own."""
    pair = Pair().open()
    pair.settle()
    bob = pair.bob
    bob.do(
        FundingSpent(with_witness(published(bob.channel, bob.keys), 0, (b"signature", b"key")), HEIGHT + 1)
    )
    assert (bob.channel.phase, bob.told(fx.DataLossDetected)) == (ChannelLifecycle.FORGOTTEN, [])


def test_a_newer_commitment_is_evidence_of_a_stale_database_before_the_funding_is_seen():
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    old = replace(bob.channel, funding=replace(bob.channel.funding, height=0))
    pair.add(alice)
    pair.settle()
    bob.channel = old
    bob.do(FundingSpent(published(alice.channel, alice.keys), HEIGHT + 9))
    assert bob.told(fx.DataLossDetected)


@pytest.mark.parametrize("is_funded", [True, False])
def test_after_a_start_an_error_does_not_forget_a_pending_channel_before_the_rescan(is_funded):
    pair = Pair().open()
    pair.settle()
    bob = pair.bob
    bob.do(NodeStarted(HEIGHT + 500))
    bob.do(MessageReceived(bolt1.Error(bob.channel.channel_id, b"the channel is closed")))
    assert not bob.told(fx.ForgetChannel)
    if is_funded:
        bob.do(FundingConfirmed(HEIGHT + 1, 7, output_script(bob.channel), bob.channel.funding_sat))
    bob.do(NewBlock(HEIGHT + 500 + DOUBT_BLOCKS))
    assert bob.channel.phase is (ChannelLifecycle.FORCE_CLOSED if is_funded else ChannelLifecycle.FORGOTTEN)


def test_an_htlc_that_the_confirmed_commitment_has_in_our_balance_has_paid_us():
    """The peer's commitment is in the mempool when we fulfill; the one that we sign then confirms instead."""
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    htlc_id = pair.add(alice)
    pair.settle()
    bob.do(FundingSpent(published(alice.channel, alice.keys)))
    pair.fulfill(bob, htlc_id)
    pair.settle(until=lambda: bool(alice.outbox))
    bob.do(FundingSpent(published(alice.channel, alice.keys), HEIGHT + 9))
    assert bob.channel.spent.kind == "remote_next"
    assert outcomes(bob.channel, bob.keys, HEIGHT + 20) == {htlc_id: True}


@pytest.mark.parametrize(("is_the_newer", "kind"), [(True, "remote"), (False, "revoked")])
def test_a_revocation_changes_what_the_peers_commitment_in_the_mempool_is(is_the_newer, kind):
    pair = Pair().ready(ANCHORS)
    alice, bob = pair.ends
    older = published(bob.channel, bob.keys)
    pair.auto_sign = False
    pair.add(alice)
    alice.do(SignCommitment())
    pair.deliver(alice)
    pair.deliver(alice)
    alice.do(FundingSpent(published(bob.channel, bob.keys) if is_the_newer else older))
    pair.deliver(bob)
    assert alice.channel.spent.kind == kind
    assert ("timeout" in {claim.what for claim in expected_claims(alice.channel, alice.keys)}) == is_the_newer
