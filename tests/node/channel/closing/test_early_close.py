"""A peer whose closing signature comes before we are ready for it, or that leaves a fee update unfinished."""

import pytest
from channel_pair import FEATURES, FEERATES, HEIGHT, SIMPLE_CLOSE, Pair
from msgspec.structs import replace

from node.channel import effects as fx
from node.channel.closing.legacy import begin_legacy
from node.channel.closing.model import ClosingFeerates, MutualCloseState
from node.channel.closing.simple import begin_simple
from node.channel.events import (
    AwaitRetransmission,
    MessageReceived,
    ProposeFeerate,
    SignCommitment,
    StartMutualClose,
)
from node.channel.model import ChannelLifecycle, PeerConnectivity
from node.waits.channel_waits import channel_waits
from node.waits.wait_table import WaitKind
from node.wire import bolt1, bolt2, codec

BOTH = pytest.mark.parametrize("features", [FEATURES, SIMPLE_CLOSE], ids=["closing_signed", "simple_close"])
RATES = ClosingFeerates(2_000, 253, 4_000)  # not the other side's, so that the fee is negotiated


def begin_negotiation(pair, end):
    """Whatever is still pending, and with the peer's script even if it was never received."""
    closing = end.channel.closing or MutualCloseState(RATES, end.channel.shutdown_script)
    closing = replace(closing, remote_script=pair.other(end).channel.shutdown_script, started=True)
    begin = begin_simple if pair.features.simple_close else begin_legacy
    end.channel, effects = begin(
        replace(end.channel, phase=ChannelLifecycle.NEGOTIATING, closing=closing), end.keys
    )
    end.take(effects)


def settle_with_core_lightning(pair, peer):
    """Its channeld ends once both have sent shutdown and it is owed no revocation (`shutdown_complete`), and signs
    nothing after its own shutdown. Its closingd hangs up at any commitment message. Returns whether it did.
    """
    ours = pair.other(peer)
    while True:
        ch, closing = peer.channel, peer.channel.closing
        is_done = closing and closing.shutdown_sent and closing.remote_script and ch.remote_next is None
        if is_done and ch.link is PeerConnectivity.ONLINE and not closing.started:
            begin_negotiation(pair, peer)
        ours.do(SignCommitment())
        if peer.outbox:
            pair.deliver(peer)
        elif not ours.outbox:
            return False
        elif is_done and isinstance(codec.decode(ours.outbox[0]), bolt2.CommitmentSigned):
            pair.disconnect()
            return True
        else:
            pair.deliver(ours)


def cross_fee_update_with_shutdown(features):
    pair = Pair(features=features).ready()
    pair.alice.do(ProposeFeerate(3_000))
    pair.alice.do(SignCommitment())
    pair.bob.do(StartMutualClose(5, b"", RATES))
    return pair


def assert_closed_together(pair):
    assert [end.channel.phase for end in pair.ends] == [ChannelLifecycle.CLOSING] * 2, pair.transcript
    assert pair.alice.channel.closing.txs[-1] in pair.bob.channel.closing.txs
    assert not [error for end in pair.ends for error in end.sent(bolt1.Error)]


def waits(end):
    return [each.wait for each in channel_waits(end.channel)]


@BOTH
@pytest.mark.parametrize("restarts", [False, True])
def test_an_opener_that_does_not_wait_for_our_signature_of_its_fee_update(features, restarts):
    pair = cross_fee_update_with_shutdown(features)
    assert settle_with_core_lightning(pair, pair.alice)
    assert not pair.bob.channel.failure  # bolt2.closing_signed.early
    if restarts:
        pair.bob.restart()
    pair.reconnect()
    assert not settle_with_core_lightning(pair, pair.alice), "our commitment_signed is not retransmitted"
    assert_closed_together(pair)


def test_a_fee_update_that_we_had_not_signed_yet_is_never_signed():
    pair = cross_fee_update_with_shutdown(FEATURES)
    pair.auto_sign = False
    pair.settle()
    begin_negotiation(pair, pair.alice)
    pair.deliver(pair.alice)
    pair.disconnect()
    pair.reconnect()
    pair.deliver(pair.alice)
    assert not pair.bob.channel.wants_to_sign
    assert not settle_with_core_lightning(pair, pair.alice)
    assert_closed_together(pair)


def test_an_accepter_that_never_signs_our_fee_update_gets_our_offer_after_a_reconnection():
    pair = cross_fee_update_with_shutdown(FEATURES)
    settle_with_core_lightning(pair, pair.bob)
    assert not pair.alice.sent(bolt2.ClosingSigned), "other peers are about to sign"
    assert waits(pair.alice) == [WaitKind.COMMITMENT_SIGNED]
    pair.disconnect()
    pair.reconnect()
    assert not settle_with_core_lightning(pair, pair.bob)
    assert_closed_together(pair)


@BOTH
@pytest.mark.parametrize("cut_after", range(10))
def test_a_peer_that_finishes_the_fee_update_closes_wherever_the_connection_breaks(features, cut_after):
    pair = cross_fee_update_with_shutdown(features)
    count = len(pair.transcript)
    for signs in (False, True):  # the accepter signs as late as it can
        pair.auto_sign = signs
        pair.settle(until=lambda: len(pair.transcript) >= count + cut_after)
    for end in pair.ends:
        end.restart()
    pair.reconnect()
    pair.settle()
    assert_closed_together(pair)


def test_a_revocation_that_follows_the_early_offer_is_accepted():
    pair = cross_fee_update_with_shutdown(FEATURES)
    alice, bob = pair.ends
    pair.settle(until=lambda: alice.channel.remote_next is None)
    before = alice.channel
    begin_negotiation(pair, alice)
    pair.deliver(alice)
    alice.channel = before
    pair.deliver(bob)
    assert isinstance(pair.deliver(alice), bolt2.RevokeAndAck)
    assert bob.channel.remote_next is None
    assert not bob.channel.failure
    assert not bob.sent(bolt1.Warning)


def test_no_htlc_is_accepted_once_we_have_stopped_signing():
    pair = cross_fee_update_with_shutdown(FEATURES)
    settle_with_core_lightning(pair, pair.alice)
    pair.reconnect()
    pair.deliver(pair.alice)
    add = bolt2.UpdateAddHtlc(pair.bob.channel.channel_id, 0, 5_000_000, bytes(32), HEIGHT + 99, bytes(1366))
    pair.bob.do(MessageReceived(add))
    assert not pair.bob.channel.received


@BOTH
def test_a_closing_signature_stands_for_a_shutdown_that_is_not_retransmitted(features):
    pair = Pair(features=features).ready()
    pair.bob.do(StartMutualClose(5, b"", RATES))
    pair.settle(until=lambda: pair.bob.channel.closing.shutdown_received)
    pair.disconnect()
    pair.reconnect()
    pair.deliver(pair.alice)
    pair.deliver(pair.bob)
    assert isinstance(codec.decode(pair.alice.outbox.pop()), bolt2.Shutdown)
    pair.settle()
    assert_closed_together(pair)


@BOTH
def test_one_without_any_shutdown_is_ignored_until_a_reconnection(features):
    pair = Pair(features=features).ready()
    pair.bob.do(StartMutualClose(5, b"", RATES))
    pair.deliver(pair.bob)
    assert isinstance(codec.decode(pair.alice.outbox.popleft()), bolt2.Shutdown)
    pair.settle()
    assert pair.bob.sent(bolt1.Warning)
    assert not pair.bob.told(fx.DisconnectPeer)
    assert waits(pair.bob) == [WaitKind.SHUTDOWN]
    pair.disconnect()
    pair.reconnect()
    pair.settle()
    assert_closed_together(pair)


@BOTH
def test_none_is_signed_while_an_htlc_is_pending(features):
    pair = Pair(features=features).ready()
    alice, bob = pair.ends
    htlc_id = pair.add(alice)
    pair.settle()
    bob.do(StartMutualClose(5, b"", FEERATES))
    pair.settle()
    before = alice.channel, bob.channel
    begin_negotiation(pair, alice)
    pair.deliver(alice)
    assert bob.channel == before[1]
    assert bob.sent(bolt1.Warning)
    alice.channel = before[0]
    pair.fulfill(bob, htlc_id)
    pair.settle()
    assert_closed_together(pair)


def test_a_closing_sig_of_the_last_connection_is_ignored():
    pair = Pair(features=SIMPLE_CLOSE).ready()
    pair.alice.do(StartMutualClose(5, b"", RATES))
    pair.settle(until=lambda: bool(pair.alice.sent(bolt2.ClosingSig) or pair.bob.sent(bolt2.ClosingSig)))
    late = pair.bob.sent(bolt2.ClosingSig)[0]
    pair.disconnect()
    pair.reconnect()
    pair.deliver(pair.bob)
    pair.alice.do(MessageReceived(late))
    pair.settle()
    assert_closed_together(pair)


@BOTH
def test_a_closing_signature_for_a_channel_in_use_is_rejected(features):
    pair = Pair(features=features).ready()
    begin_negotiation(pair, pair.alice)
    pair.deliver(pair.alice)
    assert pair.bob.told(fx.DisconnectPeer)
    assert (pair.bob.channel.phase, pair.bob.channel.closing) == (ChannelLifecycle.NORMAL, None)


@BOTH
@pytest.mark.parametrize("update", ["HTLC of the accepter", "HTLC of the opener", "update_fee"])
@pytest.mark.parametrize("is_awaited", [True, False])
def test_a_shutdown_that_is_retransmitted_before_a_signed_update(features, update, is_awaited):
    pair = Pair(features=features).ready()
    ours, theirs = pair.ends if update == "HTLC of the accepter" else reversed(pair.ends)
    if update == "update_fee":
        theirs.do(ProposeFeerate(3_000))
    else:
        pair.add(theirs)
    theirs.do(SignCommitment())
    theirs.do(StartMutualClose(1, b"", FEERATES))
    pair.disconnect()
    pair.reconnect()
    pair.deliver(theirs)
    pair.deliver(ours)
    theirs.outbox.rotate(1)
    ours.do(AwaitRetransmission(is_awaited))
    assert isinstance(pair.deliver(theirs), bolt2.Shutdown)
    assert ours.channel.closing.started is not is_awaited
    pair.deliver(theirs)
    ours.do(AwaitRetransmission(is_waiting=False))
    pair.settle()
    for locked_in in ours.told(fx.HtlcLockedIn):
        assert locked_in.htlc.must_fail
        pair.fail(ours, locked_in.htlc.id)
    pair.settle()
    assert_closed_together(pair)
