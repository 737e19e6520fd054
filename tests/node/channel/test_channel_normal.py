"""BOLT 2, normal operation, between two channel state machines."""

import pytest
from channel_pair import ANCHORS, STATIC, Pair, assert_agree, preimage

from node.channel import effects as fx
from node.channel.events import ProposeFeerate, SignCommitment
from node.channel.model import ChannelLifecycle, UpdateState
from node.wire import bolt2


@pytest.fixture(params=[ANCHORS, STATIC], ids=["anchors", "static_remotekey"])
def pair(request):
    return Pair().ready(request.param)


# bolt2.revoke_and_ack.our_secret, bolt2.revoke_and_ack.our_point, bolt2.revoke_and_ack.our_count
def test_a_payment_goes_through_and_leaves_nothing_behind(pair):
    alice, bob = pair.ends
    htlc_id = pair.add(alice, 10_000_000)
    pair.settle()
    assert [effect.htlc.id for effect in bob.told(fx.HtlcLockedIn)] == [htlc_id]
    assert alice.channel.offered[htlc_id].state is UpdateState.COMMITTED
    assert bob.channel.received[htlc_id].state is UpdateState.COMMITTED
    pair.fulfill(bob, htlc_id)
    pair.settle()
    assert alice.told(fx.HtlcFulfilled) == [fx.HtlcFulfilled(htlc_id, preimage(1))]
    assert bob.told(fx.ReceivedHtlcRemoved) == [fx.ReceivedHtlcRemoved(htlc_id, fulfilled=True)]
    assert not alice.channel.offered
    assert not bob.channel.received
    assert alice.channel.local_msat == 590_000_000
    assert bob.channel.local_msat == 410_000_000
    assert_agree(pair)


def test_the_dance_is_that_of_the_bolt(pair):
    pair.transcript.clear()
    htlc_id = pair.add(pair.alice)
    pair.settle()
    pair.fulfill(pair.bob, htlc_id)
    pair.settle()
    dance = """
        alice: UpdateAddHtlc
        alice: CommitmentSigned
        bob: RevokeAndAck
        bob: CommitmentSigned
        alice: RevokeAndAck
        bob: UpdateFulfillHtlc
        bob: CommitmentSigned
        alice: RevokeAndAck
        alice: CommitmentSigned
        bob: RevokeAndAck
    """
    # bolt2.commitment_signed.our_htlcs, bolt2.commitment_signed.answer
    assert pair.transcript == [line.strip() for line in dance.strip().splitlines()]
    signatures = pair.alice.sent(bolt2.CommitmentSigned) + pair.bob.sent(bolt2.CommitmentSigned)
    # bolt2.commitment_signed.our_funding_txid
    assert {message.funding_txid for message in signatures} == {pair.alice.channel.funding.txid}


def test_an_htlc_is_told_only_once_it_cannot_be_undone(pair):  # bolt2.forwarding.committed
    pair.add(pair.alice)
    pair.settle(until=lambda: pair.transcript[-1] == "bob: CommitmentSigned")
    assert not pair.bob.told(fx.HtlcLockedIn)
    pair.settle()
    assert pair.bob.told(fx.HtlcLockedIn)


# bolt2.update_add_htlc.same_hash, bolt2.update_add_htlc.our_id
def test_two_htlcs_with_one_hash_are_two_and_no_id_comes_again(pair):
    alice, bob = pair.ends
    assert [pair.add(alice, seed=1), pair.add(alice, seed=1)] == [0, 1]
    pair.settle()
    pair.fulfill(bob, 1)
    pair.fail(bob, 0)
    pair.settle()
    assert len(alice.told(fx.HtlcFulfilled)) == len(alice.told(fx.HtlcFailed)) == 1
    assert pair.add(alice, seed=1) == 2


def test_a_preimage_is_told_before_anything_is_committed(pair):  # bolt2.removal.our_haste
    htlc_id = pair.add(pair.alice)
    pair.settle()
    pair.auto_sign = False
    pair.fulfill(pair.bob, htlc_id)
    pair.deliver(pair.bob)
    assert pair.alice.told(fx.HtlcFulfilled)


def test_a_failure_is_told_only_once_it_cannot_be_undone(pair):  # bolt2.forwarding.removed
    alice, bob = pair.ends
    htlc_id = pair.add(alice)
    pair.settle()
    pair.fail(bob, htlc_id)
    pair.settle(until=lambda: "alice: RevokeAndAck" in pair.transcript[-1:])
    assert not alice.told(fx.HtlcFailed)
    pair.settle()
    assert alice.told(fx.HtlcFailed) == [fx.HtlcFailed(htlc_id, b"reason")]
    assert alice.channel.local_msat == 600_000_000
    assert_agree(pair)


def test_both_add_at_once(pair):
    alice, bob = pair.ends
    for seed in range(5):
        pair.add(alice, 1_000_000 + seed, seed)
        pair.add(bob, 2_000_000 + seed, seed)
    pair.settle()
    assert len(alice.told(fx.HtlcLockedIn)) == len(bob.told(fx.HtlcLockedIn)) == 5
    assert_agree(pair)
    for seed in range(5):
        pair.fulfill(bob, seed, seed)
        pair.fail(alice, seed)
    pair.settle()
    assert len(alice.told(fx.HtlcFulfilled)) == len(bob.told(fx.HtlcFailed)) == 5
    assert_agree(pair)


def test_the_opener_changes_the_fee_rate_and_an_unsigned_one_is_replaced(pair):
    pair.auto_sign = False
    for rate in (3_000, 3_500, 4_000):
        pair.alice.do(ProposeFeerate(rate))
    assert pair.alice.channel.feerates[UpdateState.ADD_SENT] == 4_000
    pair.auto_sign = True
    pair.settle()
    assert [end.channel.feerates for end in pair.ends] == [{UpdateState.COMMITTED: 4_000}] * 2
    assert_agree(pair)


def test_sign_without_changes_sends_nothing(pair):  # bolt2.commitment_signed.our_changes
    assert pair.alice.do(SignCommitment()) == ()
    pair.add(pair.alice)
    pair.alice.do(SignCommitment())
    assert not pair.alice.channel.wants_to_sign
    assert pair.alice.do(SignCommitment()) == ()


def test_after_all_the_channel_is_normal_and_quiet(pair):
    assert all(end.channel.is_quiet and end.channel.phase is ChannelLifecycle.NORMAL for end in pair.ends)
    pair.add(pair.alice)
    assert not pair.alice.channel.is_quiet
