"""BOLT 2, channel close: shutdown, legacy and simple fee negotiation, and force close."""

import msgspec
import pytest
from channel_pair import ANCHORS, FEATURES, FEERATES, HEIGHT, SIMPLE_CLOSE, STATIC, End, Pair, params
from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature

from node.bitcoin import transaction
from node.bitcoin.closing import closing_transaction, closing_weight
from node.channel import commitments
from node.channel import effects as fx
from node.channel.chain import classify
from node.channel.closing.legacy import payouts
from node.channel.closing.model import ClosingFeerates
from node.channel.closing.simple import MAX_CLOSES
from node.channel.commitments import published
from node.channel.events import (
    Add,
    DatabaseRestored,
    FundingSpent,
    MessageReceived,
    NewBlock,
    ProposeFeerate,
    SignCommitment,
    StartForceClose,
    StartMutualClose,
)
from node.channel.model import ChannelLifecycle, decode
from node.channel.parameters import ChannelAcceptanceLimits
from node.crypto import keys as secp
from node.wire import bolt1, bolt2, codec

BOTH = pytest.mark.parametrize("features", [FEATURES, SIMPLE_CLOSE], ids=["closing_signed", "simple_close"])


def closes(end):
    return [effect.tx for effect in end.told(fx.PublishTx) if effect.why == "mutual close"]


def phases(pair):
    return [end.channel.phase for end in pair.ends]


def assert_valid(pair, tx):
    """Both signatures are there, the outputs pay both what is theirs less the fee."""
    parsed = transaction.parse(tx)
    assert parsed.inputs[0].txid == pair.alice.channel.funding.txid
    _, *_, script = parsed.inputs[0].witness
    digest = transaction.sighash(tx, 0, script, pair.alice.channel.funding_sat)
    for point, der in zip(
        sorted(end.channel.local.funding_pubkey for end in pair.ends),
        parsed.inputs[0].witness[1:3],
        strict=True,
    ):
        r, s = decode_dss_signature(der[:-1])
        assert secp.verify(point, digest, r.to_bytes(32, "big") + s.to_bytes(32, "big"))
    return {output.script: output.sat for output in parsed.outputs}


@BOTH
@pytest.mark.parametrize("starter", ["alice", "bob"])
@pytest.mark.parametrize("channel_type", [ANCHORS, STATIC], ids=["anchors", "static_remotekey"])
def test_either_side_closes(features, starter, channel_type):
    pair = Pair(features=features).ready(channel_type)
    effects = getattr(pair, starter).do(StartMutualClose(5, b"", FEERATES))
    assert fx.CommandReply(5) in effects
    pair.settle()
    # bolt2.closing_complete.our_turn, bolt2.closing_signed.our_turn, bolt2.closing_signed.agreed
    # bolt1.messages.our_even
    assert phases(pair) == [ChannelLifecycle.CLOSING] * 2, pair.transcript
    # bolt2.shutdown.our_once, bolt2.shutdown.reply
    assert [len(end.sent(bolt2.Shutdown)) for end in pair.ends] == [1, 1]
    assert set(closes(pair.alice)) == set(closes(pair.bob))
    for tx in closes(pair.alice):
        # bolt2.closing_complete.our_signatures, bolt2.closing_complete.answer, bolt2.closing_sig.publish
        # bolt2.closing_signed.our_signature
        outputs = assert_valid(pair, tx)
        assert set(outputs) == {end.channel.shutdown_script for end in pair.ends}
        assert 999_000 < sum(outputs.values()) < 1_000_000


def test_what_is_not_funded_is_not_shut_down():
    pair = Pair().open()
    (reply,) = pair.alice.do(StartMutualClose(5, b"", FEERATES))
    assert reply.error == "the channel is accept_channel"  # bolt2.shutdown.our_time
    pair.deliver(pair.alice)
    for end in pair.ends:
        end.do(MessageReceived(bolt2.Shutdown(end.channel.channel_id, end.channel.shutdown_script)))
        assert end.channel.phase is ChannelLifecycle.FORGOTTEN
        assert end.sent(bolt1.Error)  # bolt2.shutdown.time


@BOTH
def test_a_close_waits_for_htlcs_and_takes_no_new_ones(features):
    pair = Pair(features=features).ready()
    alice, bob = pair.ends
    htlc_id = pair.add(alice)
    pair.settle()
    bob.do(StartMutualClose(5, b"", FEERATES))
    pair.settle()
    assert phases(pair) == [ChannelLifecycle.SHUTTING_DOWN] * 2
    (reply,) = alice.do(Add(6, 1_000_000, bytes(32), HEIGHT + 100, bytes(1366)))
    assert reply.error == "the channel is shutting_down, online"  # bolt2.shutdown.our_adds
    alice.do(ProposeFeerate(3_000))
    pair.settle()
    pair.fulfill(bob, htlc_id)
    pair.settle()
    assert phases(pair) == [ChannelLifecycle.CLOSING] * 2
    assert alice.told(fx.HtlcFulfilled)


def test_no_fee_update_crosses_the_revocation_that_clears_the_channel():  # bolt2.shutdown.our_updates
    pair = Pair().ready()
    htlc_id = pair.add(pair.alice)
    pair.settle()
    pair.alice.do(StartMutualClose(5, b"", FEERATES))
    pair.settle()
    pair.fulfill(pair.bob, htlc_id)
    pair.settle(until=lambda: pair.alice.channel.remote_next is not None)
    assert pair.alice.do(ProposeFeerate(3_000)) == ()
    pair.settle()
    assert phases(pair) == [ChannelLifecycle.CLOSING] * 2


def test_shutdown_waits_until_our_updates_are_signed():  # bolt2.shutdown.our_pending
    pair = Pair().ready()
    pair.auto_sign = False
    pair.add(pair.alice)
    pair.alice.do(StartMutualClose(5, b"", FEERATES))
    assert not pair.alice.sent(bolt2.Shutdown)
    pair.auto_sign = True
    pair.settle()
    assert pair.transcript.index("alice: CommitmentSigned") < pair.transcript.index("alice: Shutdown")
    assert pair.bob.told(fx.HtlcLockedIn)


def test_an_htlc_that_comes_after_our_shutdown_is_to_be_failed():  # bolt2.shutdown.our_refusal
    pair = Pair().ready()
    pair.add(pair.alice)
    pair.bob.do(StartMutualClose(5, b"", FEERATES))
    pair.settle()
    assert [effect.htlc.must_fail for effect in pair.bob.told(fx.HtlcLockedIn)] == [True]


@pytest.mark.parametrize("is_shutdown_first", [True, False])
def test_an_htlc_that_is_signed_after_the_peers_shutdown_closes_nothing_by_force(is_shutdown_first):
    pair = Pair().ready()
    pair.add(pair.alice)
    add = pair.alice.sent(bolt2.UpdateAddHtlc)[-1]
    shutdown = bolt2.Shutdown(add.channel_id, pair.alice.channel.shutdown_script)
    for message in (shutdown, add) if is_shutdown_first else (add, shutdown):
        pair.bob.do(MessageReceived(message))
    assert pair.bob.channel.phase is ChannelLifecycle.SHUTTING_DOWN
    assert pair.bob.channel.received[0].must_fail is is_shutdown_first


@BOTH
@pytest.mark.parametrize("cut_after", range(12))
def test_the_link_breaks_in_the_middle_of_a_close(features, cut_after):  # bolt2.channel_reestablish.shutdown
    pair = Pair(features=features).ready()
    htlc_id = pair.add(pair.alice)
    pair.settle()
    pair.bob.do(StartMutualClose(5, b"", FEERATES))
    pair.fulfill(pair.bob, htlc_id)
    count = len(pair.transcript)
    pair.settle(until=lambda: len(pair.transcript) >= count + cut_after)
    for end in pair.ends:
        end.restart()
    pair.reconnect()
    pair.settle()
    assert phases(pair) == [ChannelLifecycle.CLOSING] * 2, pair.transcript
    assert closes(pair.alice)[-1] in closes(pair.bob)


def test_different_fee_rates_meet_in_the_overlap_of_the_ranges():
    pair = Pair(bob=End("bob", ChannelAcceptanceLimits(close_feerate_per_kw=3_000))).ready()
    pair.alice.do(StartMutualClose(5, b"", ClosingFeerates(1_000, 500, 2_000)))
    pair.settle()
    assert phases(pair) == [ChannelLifecycle.CLOSING] * 2
    assert closes(pair.alice) == closes(pair.bob)
    agreed_sat = 1_000_000 - sum(assert_valid(pair, closes(pair.alice)[0]).values())
    first, second = pair.alice.sent(bolt2.ClosingSigned)
    (answer,) = pair.bob.sent(bolt2.ClosingSigned)
    assert first.fee_satoshis == fee_sat(pair, 1_000)  # bolt2.closing_signed.our_fee
    # bolt2.closing_signed.our_range
    assert first.fee_range == bolt2.FeeRange(fee_sat(pair, 500), fee_sat(pair, 2_000))
    # bolt2.closing_signed.our_choice
    assert answer.fee_satoshis == fee_sat(pair, 2_000), "as near to its wish as the overlap allows"
    assert answer.fee_range.min_fee_satoshis == fee_sat(pair, 253)
    assert second.fee_satoshis == answer.fee_satoshis == agreed_sat  # bolt2.closing_signed.in_range


def test_who_does_not_pay_accepts_whatever_the_opener_does():  # bolt2.closing_signed.our_free_range
    pair = Pair(bob=End("bob", ChannelAcceptanceLimits(close_feerate_per_kw=300))).ready()
    pair.alice.do(StartMutualClose(5, b"", ClosingFeerates(1_000, 500, 2_000)))
    pair.settle()
    (answer,) = pair.bob.sent(bolt2.ClosingSigned)
    assert answer.fee_satoshis == fee_sat(pair, 500)
    assert answer.fee_range == bolt2.FeeRange(fee_sat(pair, 253), fee_sat(pair, 2_000))


def test_ranges_without_overlap_are_warned_of():
    pair = Pair(
        bob=End("bob", ChannelAcceptanceLimits(close_feerate_per_kw=3_000, min_feerate_per_kw=2_000))
    ).ready(feerate_per_kw=2_500)
    pair.alice.do(StartMutualClose(5, b"", ClosingFeerates(1_000, 500, 1_500)))
    pair.settle()
    assert phases(pair) == [ChannelLifecycle.NEGOTIATING] * 2
    assert pair.bob.sent(bolt1.Warning)  # bolt2.closing_signed.no_overlap


def strip_ranges(pair):
    """Deliver everything, closing_signed without its fee_range, as old peers send it."""
    rounds = 0
    while any(end.outbox for end in pair.ends):
        rounds += 1
        assert rounds < 100
        sender = next(end for end in pair.ends if end.outbox)
        message = codec.decode(sender.outbox.popleft())
        if isinstance(message, bolt2.ClosingSigned):
            message = msgspec.structs.replace(message, fee_range=None)
        pair.other(sender).do(MessageReceived(message))
    return rounds


@pytest.mark.parametrize("bobs_rate", [900, 1_000, 1_100])
def test_without_ranges_the_two_haggle_until_they_agree(bobs_rate):
    bob = End("bob", ChannelAcceptanceLimits(close_feerate_per_kw=bobs_rate, min_feerate_per_kw=bobs_rate))
    pair = Pair(bob=bob).ready(feerate_per_kw=2_500)
    pair.alice.do(StartMutualClose(5, b"", ClosingFeerates(1_000, 900, 1_100)))
    strip_ranges(pair)
    assert phases(pair) == [ChannelLifecycle.CLOSING] * 2
    assert closes(pair.alice)[-1] == closes(pair.bob)[-1]


def test_who_pays_never_leaves_its_range_and_may_name_another():
    pair = Pair(
        bob=End("bob", ChannelAcceptanceLimits(close_feerate_per_kw=2_000, min_feerate_per_kw=2_000))
    ).ready()
    pair.alice.do(StartMutualClose(5, b"", ClosingFeerates(1_000, 900, 1_100)))
    strip_ranges(pair)
    assert phases(pair) == [ChannelLifecycle.NEGOTIATING] * 2
    assert fee_sat(pair, 1_100) == max(offer.fee_satoshis for offer in pair.alice.sent(bolt2.ClosingSigned))
    pair.alice.do(NewBlock(HEIGHT + 500))
    assert fx.CommandReply(6) in pair.alice.do(StartMutualClose(6, b"", ClosingFeerates(2_000, 1_000, 4_000)))
    assert pair.alice.channel.closing.began_height == HEIGHT + 500, "the peer has its time once more"
    assert pair.alice.told(fx.DisconnectPeer)
    pair.disconnect()
    pair.reconnect()
    strip_ranges(pair)
    assert phases(pair) == [ChannelLifecycle.CLOSING] * 2


def test_a_close_command_with_the_same_feerates_does_not_interrupt_the_negotiation():
    pair = Pair().ready()
    pair.bob.do(StartMutualClose(5, b"", FEERATES))
    pair.settle(until=lambda: pair.alice.channel.phase is ChannelLifecycle.NEGOTIATING)
    effects = pair.alice.do(StartMutualClose(6, b"", pair.alice.channel.closing.feerates))
    assert effects == (fx.CommandReply(6),)
    pair.settle()
    assert phases(pair) == [ChannelLifecycle.CLOSING] * 2


def fee_sat(pair, feerate_per_kw):
    return feerate_per_kw * closing_weight([end.channel.shutdown_script for end in pair.ends]) // 1_000


def closing_signed(end, fee_sat, fee_range=None):
    """An offer of this side, whatever it thinks of it."""
    channel = end.channel
    close = closing_transaction(commitments.side(channel, local=True), *payouts(channel), fee_sat)
    signature = secp.sign(end.keys.funding_secret, close.sighash)
    return bolt2.ClosingSigned(channel.channel_id, fee_sat, signature, fee_range=fee_range)


def test_a_fee_outside_of_what_both_named_fails_the_channel():  # bolt2.closing_signed.out_of_overlap
    pair = Pair().ready()
    pair.alice.do(StartMutualClose(5, b"", ClosingFeerates(1_000, 500, 2_000)))
    pair.settle(until=lambda: bool(pair.alice.sent(bolt2.ClosingSigned)))
    too_much = fee_sat(pair, 3_000)
    pair.alice.do(MessageReceived(closing_signed(pair.bob, too_much, bolt2.FeeRange(1, too_much))))
    assert pair.alice.channel.phase is ChannelLifecycle.FORCE_CLOSED


def test_the_opener_can_not_go_below_the_range_that_it_was_answered_with():  # bolt2.closing_signed.other_fee
    bob = End("bob", ChannelAcceptanceLimits(close_feerate_per_kw=3_000, min_feerate_per_kw=1_000))
    pair = Pair(bob=bob).ready()
    pair.alice.do(StartMutualClose(5, b"", ClosingFeerates(500, 253, 2_000)))
    pair.settle(until=lambda: bool(bob.sent(bolt2.ClosingSigned)))
    too_little = fee_sat(pair, 900)
    pair.bob.do(MessageReceived(closing_signed(pair.alice, too_little, bolt2.FeeRange(1, 10 * too_little))))
    assert bob.channel.phase is ChannelLifecycle.FORCE_CLOSED


def test_without_ranges_offers_come_nearer_to_each_other():  # bolt2.closing_signed.between
    pair = Pair().ready()
    pair.alice.do(StartMutualClose(5, b"", ClosingFeerates(1_000, 900, 1_100)))
    pair.settle(until=lambda: bool(pair.alice.sent(bolt2.ClosingSigned)))
    pair.alice.do(MessageReceived(closing_signed(pair.bob, fee_sat(pair, 4_000))))
    assert pair.alice.channel.phase is ChannelLifecycle.NEGOTIATING
    pair.alice.do(MessageReceived(closing_signed(pair.bob, fee_sat(pair, 4_001) + 1)))
    assert "not between" in pair.alice.told(fx.DisconnectPeer)[0].reason


def test_a_peer_that_comes_down_in_steps_is_waited_for():  # bolt2.closing_signed.our_step
    """As LND does: from its own estimate a tenth at a time, until the other's offer is within a third."""
    pair = Pair().ready()
    pair.alice.do(StartMutualClose(5, b"", ClosingFeerates(253, 253, 506)))
    pair.settle(until=lambda: bool(pair.alice.sent(bolt2.ClosingSigned)))
    wanted_sat = fee_sat(pair, 4_475)
    while pair.alice.sent(bolt2.ClosingSigned)[-1].fee_satoshis < wanted_sat * 7 // 10:
        pair.alice.do(MessageReceived(closing_signed(pair.bob, wanted_sat)))
        wanted_sat = wanted_sat * 9 // 10
    agreed_sat = pair.alice.sent(bolt2.ClosingSigned)[-1].fee_satoshis
    pair.alice.do(MessageReceived(closing_signed(pair.bob, agreed_sat)))
    assert pair.alice.channel.phase is ChannelLifecycle.CLOSING
    assert agreed_sat == fee_sat(pair, 506)


def test_a_peer_that_asks_for_the_close_can_not_burn_the_openers_money():
    """Who does not pay may pick the fee within the range of who does."""
    pair = Pair().ready(push_msat=0)
    pair.bob.do(StartMutualClose(5, b"", ClosingFeerates(100_000, 253, 100_000)))
    pair.settle()
    assert phases(pair) == [ChannelLifecycle.CLOSING] * 2
    paid_sat = 1_000_000 - sum(assert_valid(pair, closes(pair.alice)[0]).values())
    assert paid_sat == fee_sat(pair, 2 * ChannelAcceptanceLimits().close_feerate_per_kw)


def test_a_close_that_release_0_1_0_began_is_not_dearer():
    pair = Pair().ready(push_msat=0)
    pair.alice.do(StartMutualClose(5, b"", ClosingFeerates(1_000, 253, 100_000)))
    pair.settle(until=lambda: bool(pair.alice.sent(bolt2.ClosingSigned)))
    offer = pair.alice.sent(bolt2.ClosingSigned)[0]
    assert offer.fee_range.max_fee_satoshis == fee_sat(pair, 2_000)


def test_whatever_the_chain_asks_for_a_close_leaves_most_of_the_channel():
    pair = Pair(alice=End("alice", ChannelAcceptanceLimits(close_feerate_per_kw=1_250_000))).ready(
        push_msat=0
    )
    pair.bob.do(StartMutualClose(5, b"", FEERATES))
    pair.settle()
    assert phases(pair) == [ChannelLifecycle.CLOSING] * 2
    assert sum(assert_valid(pair, closes(pair.alice)[0]).values()) >= 800_000


@BOTH
def test_the_highest_fee_leaves_an_output_that_is_relayed(features):
    pair = Pair(features=features).ready(funding_sat=20_000, push_msat=0)
    pair.alice.do(StartMutualClose(5, b"", ClosingFeerates(100_000, 253, 200_000)))
    pair.settle()
    assert phases(pair) == [ChannelLifecycle.CLOSING] * 2
    ((script, sat),) = assert_valid(pair, closes(pair.alice)[0]).items()
    assert script == pair.alice.channel.shutdown_script
    assert sat >= 294  # bolt2.closing_complete.our_fee, bolt2.closing_complete.our_relay


@BOTH
def test_a_close_that_the_peer_never_agrees_to_ends_on_our_commitment(features):
    pair = Pair(features=features).ready()
    alice = pair.alice
    alice.do(StartMutualClose(5, b"", FEERATES))
    pair.settle(until=lambda: alice.channel.phase is ChannelLifecycle.NEGOTIATING)
    pair.bob.outbox.clear()  # whatever it says to this
    alice.do(NewBlock(HEIGHT + 5 + alice.policy.close_patience_blocks))
    assert alice.channel.phase is ChannelLifecycle.NEGOTIATING
    alice.do(NewBlock(HEIGHT + 6 + alice.policy.close_patience_blocks))
    assert alice.channel.phase is ChannelLifecycle.FORCE_CLOSED  # bolt2.closing_signed.our_patience


def test_a_wrong_signature_of_the_close_is_rejected():  # bolt2.closing_signed.signature
    pair = Pair().ready()
    pair.alice.do(StartMutualClose(5, b"", FEERATES))
    pair.settle(until=lambda: bool(pair.alice.sent(bolt2.ClosingSigned)))
    offer = pair.alice.sent(bolt2.ClosingSigned)[0]
    pair.bob.do(MessageReceived(msgspec.structs.replace(offer, fee_satoshis=offer.fee_satoshis + 1)))
    assert pair.bob.told(fx.DisconnectPeer)
    assert not pair.bob.told(fx.PublishTx)


def test_a_simple_close_is_paid_more_for_by_asking_again():
    pair = Pair(features=SIMPLE_CLOSE).ready()
    pair.alice.do(StartMutualClose(5, b"", FEERATES))
    pair.settle()
    assert len(closes(pair.alice)) == 2  # one paid by each
    pair.bob.do(StartMutualClose(6, b"", ClosingFeerates(4_000, 253, 10_000)))
    pair.settle()
    txs = closes(pair.bob)
    assert len(txs) == 3
    outputs = assert_valid(pair, txs[-1])
    assert outputs[pair.bob.channel.shutdown_script] < 400_000 - 4_000 * 600 // 1000
    assert outputs[pair.alice.channel.shutdown_script] == 600_000
    assert pair.alice.channel.closing.txs[-1] == txs[-1]


def test_only_one_closing_complete_is_under_way():
    pair = Pair(features=SIMPLE_CLOSE).ready()
    alice = pair.alice
    alice.do(StartMutualClose(5, b"", FEERATES))
    pair.settle(until=lambda: bool(alice.sent(bolt2.ClosingComplete)))
    # bolt2.closing_complete.our_locktime
    assert alice.sent(bolt2.ClosingComplete)[0].locktime == alice.channel.height
    (reply,) = alice.do(StartMutualClose(6, b"", ClosingFeerates(4_000, 253, 10_000)))
    # bolt2.closing_complete.our_next
    assert reply.error == "the peer has not answered our last closing_complete"


def refusal(end, message):
    """What it says to this message; it signs nothing, and ends the connection or the channel."""
    known = closes(end)
    effects = end.do(MessageReceived(message))
    assert closes(end) == known
    assert end.channel.phase is ChannelLifecycle.FORCE_CLOSED or end.told(fx.DisconnectPeer)
    (said,) = [e.message for e in effects if isinstance(e, fx.SendMessage)]
    assert isinstance(said, bolt1.Error | bolt1.Warning)
    return said.data.decode()


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({"fee_satoshis": 600_001}, "fee exceeds the balance"),  # bolt2.closing_complete.fee
        ({"closer_scriptpubkey": b"\x51"}, "no standard form"),  # bolt2.closing_complete.script
        ({"closer_and_closee_outputs": None, "closer_output_only": None}, "lacks the signature"),
        ({"closer_and_closee_outputs": b"\1" * 64}, "invalid"),  # bolt2.closing_complete.signature
    ],
    ids=["too dear", "script", "no signature", "wrong signature"],
)
def test_a_closing_complete_that_can_not_be_signed_is_refused(changes, why):
    pair = Pair(features=SIMPLE_CLOSE).ready()
    pair.alice.do(StartMutualClose(5, b"", FEERATES))
    pair.settle(until=lambda: bool(pair.alice.sent(bolt2.ClosingComplete)))
    honest = pair.alice.sent(bolt2.ClosingComplete)[0]
    assert why in refusal(pair.bob, msgspec.structs.replace(honest, **changes))


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({"fee_satoshis": 1}, "not for our closing_complete"),  # bolt2.closing_sig.other
        ({"closer_output_only": b"\1" * 64}, "must carry one"),  # bolt2.closing_sig.variant
        ({"closer_and_closee_outputs": None, "closee_output_only": b"\1" * 64}, "must carry one"),
        ({"closer_and_closee_outputs": b"\1" * 64}, "invalid"),  # bolt2.closing_sig.signature
    ],
    ids=["another close", "two signatures", "not offered", "wrong signature"],
)
def test_a_closing_sig_that_does_not_answer_us_is_refused(changes, why):
    pair = Pair(features=SIMPLE_CLOSE).ready()
    pair.alice.do(StartMutualClose(5, b"", FEERATES))
    pair.settle(until=lambda: bool(pair.bob.sent(bolt2.ClosingSig)))
    honest = pair.bob.sent(bolt2.ClosingSig)[0]
    assert why in refusal(pair.alice, msgspec.structs.replace(honest, **changes))


def test_a_close_that_can_not_be_mined_for_years_is_not_signed():
    pair = Pair(features=SIMPLE_CLOSE).ready()
    alice, bob = pair.ends
    bob.channel = msgspec.structs.replace(bob.channel, height=450_000_000)
    bob.do(StartMutualClose(5, b"", FEERATES))
    pair.settle(until=lambda: bool(alice.told(fx.DisconnectPeer)))
    assert not closes(alice)


def test_what_both_have_signed_ends_the_channel_whatever_the_peer_says():  # bolt5.failing.mutual_close
    """A forced close would cost more, and its money would be late."""
    pair = Pair().ready()
    alice = pair.alice
    alice.do(StartMutualClose(5, b"", FEERATES))
    pair.settle()
    assert alice.channel.phase is ChannelLifecycle.CLOSING
    alice.do(MessageReceived(bolt1.Error(alice.channel.channel_id, b"no")))
    alice.do(MessageReceived(bolt2.FundingSigned(alice.channel.channel_id, bytes(64))))
    assert alice.channel.phase is ChannelLifecycle.CLOSING
    assert not alice.told(fx.ForceClosed)


@BOTH
def test_a_close_that_no_block_takes_ends_on_our_commitment(features):
    pair = Pair(features=features).ready()
    alice = pair.alice
    alice.do(StartMutualClose(5, b"", FEERATES))
    pair.settle()
    alice.do(FundingSpent(closes(alice)[0], 0))
    patience = alice.policy.close_patience_blocks
    for height in range(HEIGHT + 6, HEIGHT + 6 + patience):
        alice.do(NewBlock(height))
    assert alice.channel.phase is ChannelLifecycle.CLOSING
    alice.do(NewBlock(HEIGHT + 6 + patience))
    assert alice.channel.phase is ChannelLifecycle.FORCE_CLOSED
    assert transaction.txid_of(alice.told(fx.PublishTx)[-1].tx) == alice.channel.local_commit.txid
    alice.do(FundingSpent(closes(alice)[0], HEIGHT + 2_000))  # it comes all the same
    alice.do(NewBlock(HEIGHT + 2_005))
    assert alice.channel.phase is ChannelLifecycle.CLOSED


def test_a_simple_close_pays_more_when_the_chain_asks_for_more():
    pair = Pair(features=SIMPLE_CLOSE).ready()
    alice = pair.alice
    alice.do(StartMutualClose(5, b"", ClosingFeerates(1_000, 253, 2_000)))
    pair.settle()
    alice.policy = ChannelAcceptanceLimits(close_feerate_per_kw=50_000)
    for height in range(HEIGHT + 7, HEIGHT + 30):
        alice.do(NewBlock(height))
        pair.settle()
    fees_sat = [offer.fee_satoshis for offer in alice.sent(bolt2.ClosingComplete)]
    assert fees_sat == [fee_sat(pair, 1_000), fee_sat(pair, 2_000)], "as far as the user allowed"
    assert assert_valid(pair, closes(alice)[-1])[alice.channel.shutdown_script] == 600_000 - fees_sat[-1]


def test_a_simple_close_may_move_to_another_script():
    pair = Pair(features=SIMPLE_CLOSE).ready()
    pair.alice.do(StartMutualClose(5, b"", FEERATES))
    pair.settle()
    other = b"\0\x14" + b"n" * 20
    pair.bob.do(StartMutualClose(6, other, ClosingFeerates(4_000, 253, 10_000)))
    pair.settle()
    assert assert_valid(pair, closes(pair.alice)[-1])[other] > 390_000  # bolt2.closing_complete.our_scripts
    pair.alice.do(StartMutualClose(7, b"", ClosingFeerates(5_000, 253, 10_000)))
    pair.settle()
    assert assert_valid(pair, closes(pair.alice)[-1])[other] == 400_000  # bolt2.closing_complete.new_script


def test_both_moving_their_script_at_once_ends_in_warnings_and_a_reconnection_repairs_it():
    pair = Pair(features=SIMPLE_CLOSE).ready()
    pair.alice.do(StartMutualClose(5, b"", FEERATES))
    pair.settle()
    scripts = [b"\0\x14" + letter * 20 for letter in (b"x", b"y")]
    for end, script in zip(pair.ends, scripts, strict=True):
        end.do(StartMutualClose(6, script, ClosingFeerates(4_000, 253, 10_000)))
    pair.settle()
    # bolt2.closing_complete.our_old_script
    assert all("out of date" in end.told(fx.DisconnectPeer)[0].reason for end in pair.ends)
    pair.disconnect()
    pair.reconnect()
    pair.settle()
    for tx in closes(pair.alice)[-2:]:
        assert set(assert_valid(pair, tx)) == set(scripts)


def test_a_side_without_a_balance_lets_the_other_pay_the_fee():
    pair = Pair(features=SIMPLE_CLOSE).ready(push_msat=0)
    pair.bob.do(StartMutualClose(5, b"", FEERATES))
    pair.settle()
    assert phases(pair) == [ChannelLifecycle.CLOSING] * 2
    assert len(closes(pair.bob)) == 1
    assert set(assert_valid(pair, closes(pair.bob)[0])) == {pair.alice.channel.shutdown_script}


def test_a_promised_script_is_kept_and_held_against_the_peer():
    features = msgspec.structs.replace(FEATURES, upfront_shutdown_script=True)
    pair = Pair(features=features).ready(alice=params("alice", commit_to_shutdown_script=True))
    other = b"\0\x14" + b"o" * 20
    (reply,) = pair.alice.do(StartMutualClose(5, other, FEERATES))
    assert "promised" in reply.error  # bolt2.shutdown.our_promise
    effects = pair.bob.do(MessageReceived(bolt2.Shutdown(pair.bob.channel.channel_id, other)))
    assert [type(effect) for effect in effects[:2]] == [
        fx.SendMessage,
        fx.DisconnectPeer,
    ]  # bolt2.shutdown.promise
    assert pair.bob.channel.phase is ChannelLifecycle.NORMAL


def test_a_promised_script_binds_whatever_the_peers_features_say_later():
    features = msgspec.structs.replace(FEATURES, upfront_shutdown_script=True)
    pair = Pair(features=features).ready(bob=params("bob", commit_to_shutdown_script=True))
    pair.disconnect()
    pair.features = FEATURES
    pair.reconnect()
    pair.settle()
    other = b"\0\x14" + b"thief".ljust(20, b".")
    pair.alice.do(MessageReceived(bolt2.Shutdown(pair.alice.channel.channel_id, other)))
    assert pair.alice.told(fx.DisconnectPeer)
    assert pair.alice.channel.phase is ChannelLifecycle.NORMAL


def test_a_script_of_no_standard_form_is_warned_of():
    pair = Pair().ready()
    (reply,) = pair.alice.do(StartMutualClose(5, b"\x51", FEERATES))
    assert reply.error == "the peer would not accept this script"  # bolt2.shutdown.our_script
    effects = pair.bob.do(MessageReceived(bolt2.Shutdown(pair.bob.channel.channel_id, b"\x51")))
    assert isinstance(effects[0].message, bolt1.Warning)  # bolt2.shutdown.script
    assert pair.bob.channel.phase is ChannelLifecycle.NORMAL


@BOTH
def test_a_close_is_history_only_when_it_is_buried(features):
    pair = Pair(features=features).ready()
    pair.alice.do(StartMutualClose(5, b"", FEERATES))
    pair.settle()
    tx = closes(pair.alice)[0]
    pair.alice.do(FundingSpent(tx, HEIGHT + 10))
    pair.alice.do(NewBlock(HEIGHT + 14))
    assert pair.alice.channel.phase is ChannelLifecycle.CLOSING
    pair.alice.do(FundingSpent(tx, 0))  # a reorganisation
    pair.alice.do(NewBlock(HEIGHT + 16))
    assert pair.alice.channel.phase is ChannelLifecycle.CLOSING
    pair.alice.do(FundingSpent(tx, HEIGHT + 16))
    effects = pair.alice.do(NewBlock(HEIGHT + 21))
    assert effects == (fx.StoreChannel(), fx.ChannelFullyClosed())
    assert pair.alice.channel.phase is ChannelLifecycle.CLOSED


def test_a_close_that_the_peer_completed_silently_is_recognised():
    pair = Pair().ready()
    pair.alice.do(StartMutualClose(5, b"", FEERATES))
    pair.settle(until=lambda: bool(closes(pair.bob)))
    pair.alice.do(FundingSpent(closes(pair.bob)[0], HEIGHT + 10))
    assert pair.alice.channel.spent.kind == "mutual"
    assert pair.alice.channel.phase is ChannelLifecycle.CLOSING


def test_a_forced_close_stores_then_tells_then_publishes():  # bolt5.failing.publish
    pair = Pair().ready()
    pair.add(pair.alice)
    pair.settle()
    effects = pair.alice.do(StartForceClose(7, "the operator asked for it"))
    kinds = [type(effect) for effect in effects]
    assert kinds == [fx.StoreChannel, fx.SendMessage, fx.PublishTx, fx.ForceClosed, fx.CommandReply]
    tx = effects[2].tx
    assert (
        transaction.txid_of(tx) == pair.alice.channel.local_commit.txid == pair.bob.channel.remote_commit.txid
    )
    pair.settle()
    assert pair.bob.channel.phase is ChannelLifecycle.FORCE_CLOSED
    assert "operator" in pair.bob.channel.failure
    for end, kind in zip(pair.ends, ("local", "remote"), strict=True):
        end.do(FundingSpent(tx, HEIGHT + 20))
        assert end.channel.spent.kind == kind
        assert decode(end.stored) == end.channel
    assert pair.alice.do(StartForceClose(8, "again"))[0].error


def test_the_peers_commitment_on_the_chain_ends_the_channel():
    pair = Pair().ready()
    revoked = pair.bob.channel
    pair.add(pair.alice)
    pair.settle()
    old = published(revoked, pair.bob.keys)
    current = published(pair.bob.channel, pair.bob.keys)
    for tx, kind in ((current, "remote"), (old, "revoked")):
        before = pair.alice.channel
        pair.alice.do(FundingSpent(tx, HEIGHT + 9))
        assert pair.alice.channel.spent.kind == kind
        assert pair.alice.channel.phase is ChannelLifecycle.FORCE_CLOSED
        pair.alice.channel = before


def test_the_peers_signed_but_unacknowledged_commitment_is_known_too():  # bolt2.channel_reestablish.not_lost
    pair = Pair().ready()
    pair.auto_sign = False
    pair.add(pair.alice)
    pair.alice.do(SignCommitment())
    pair.deliver(pair.alice)
    pair.deliver(pair.alice)
    pair.alice.do(FundingSpent(published(pair.bob.channel, pair.bob.keys), HEIGHT + 9))
    assert pair.alice.channel.spent.kind == "remote_next"
    assert 0 in pair.alice.channel.offered


def test_an_error_from_the_peer_closes_by_force_and_its_text_is_tamed():
    pair = Pair().ready()
    pair.bob.do(MessageReceived(bolt1.Error(pair.bob.channel.channel_id, b"\x1b[31m" + b"x" * 1_000)))
    assert pair.bob.channel.phase is ChannelLifecycle.FORCE_CLOSED
    assert "\x1b" not in pair.bob.channel.failure
    assert len(pair.bob.channel.failure) < 300
    assert not pair.bob.sent(bolt1.Error)


def test_a_timed_out_htlc_closes_the_channel_after_a_grace():
    pair = Pair().ready()
    pair.add(pair.alice, expiry=HEIGHT + 100)
    pair.settle()
    pair.alice.do(NewBlock(HEIGHT + 101))
    assert pair.alice.channel.phase is ChannelLifecycle.NORMAL  # bolt2.deadlines.offered
    pair.alice.do(NewBlock(HEIGHT + 102))
    assert pair.alice.channel.phase is ChannelLifecycle.FORCE_CLOSED  # bolt2.deadlines.offered_passed


def test_a_failure_that_the_peer_never_signs_does_not_stop_the_clock():
    pair = Pair().ready()
    htlc_id = pair.add(pair.alice, expiry=HEIGHT + 100)
    pair.settle()
    pair.auto_sign = False
    pair.fail(pair.bob, htlc_id)
    pair.deliver(pair.bob)
    pair.alice.do(NewBlock(HEIGHT + 102))
    assert pair.alice.channel.phase is ChannelLifecycle.FORCE_CLOSED


def test_a_fulfilled_htlc_that_the_peer_does_not_remove_closes_the_channel_in_time():
    pair = Pair().ready()
    htlc_id = pair.add(pair.alice, expiry=HEIGHT + 100)
    pair.settle()
    pair.bob.do(NewBlock(HEIGHT + 99))
    assert pair.bob.channel.phase is ChannelLifecycle.NORMAL
    pair.fulfill(pair.bob, htlc_id)
    pair.bob.do(NewBlock(HEIGHT + 82))  # bolt2.deadlines.received, bolt2.deadlines.received_passed
    assert pair.bob.channel.phase is ChannelLifecycle.FORCE_CLOSED
    assert pair.bob.channel.received[htlc_id].resolution is not None


@pytest.mark.parametrize("amount_msat", [200_000, 1_500_000], ids=["trimmed", "less than the fee"])
def test_no_channel_is_closed_for_less_than_it_costs(amount_msat):
    pair = Pair().ready()
    pair.add(pair.alice, amount_msat, expiry=HEIGHT + 100)
    pair.settle()
    pair.fulfill(pair.bob, 0)
    for end in pair.ends:
        end.do(NewBlock(HEIGHT + 102))
        assert end.channel.phase is ChannelLifecycle.NORMAL


def test_many_small_htlcs_are_worth_a_close_together():
    pair = Pair().ready()
    for seed in range(5):
        pair.add(pair.alice, 3_000_000, seed, expiry=HEIGHT + 100)
    pair.settle()
    pair.alice.do(NewBlock(HEIGHT + 102))
    assert pair.alice.channel.phase is ChannelLifecycle.FORCE_CLOSED


def test_an_unsigned_htlc_is_dropped_by_a_forced_close():
    pair = Pair().ready()
    pair.add(pair.alice)
    pair.alice.do(StartForceClose(7, "now"))
    assert pair.alice.told(fx.HtlcDropped) == [fx.HtlcDropped(0)]


def test_an_unsigned_htlc_of_a_restored_channel_keeps_its_id_through_the_close():
    pair = Pair().ready()
    pair.add(pair.alice)
    theirs = published(pair.bob.channel, pair.bob.keys)
    for event in (DatabaseRestored(), StartForceClose(7, "now"), FundingSpent(theirs, HEIGHT + 10)):
        pair.alice.do(event)
        assert (list(pair.alice.channel.offered), pair.alice.channel.next_offered_id) == ([0], 1)
    assert pair.alice.channel.spent.kind == "remote"
    assert not pair.alice.told(fx.HtlcDropped)


@BOTH
@pytest.mark.parametrize(
    ("push_msat", "limit_per_kw"), [(0, 2_500), (300_000_000, 2_500), (300_000_000, 253)]
)
def test_a_close_keeps_to_the_operators_cap_by_its_real_size(features, push_msat, limit_per_kw):
    pair = Pair(features=features).ready(ANCHORS, push_msat=push_msat)
    pair.bob.policy = msgspec.structs.replace(
        pair.bob.policy, close_feerate_per_kw=50_000, min_feerate_per_kw=253
    )
    pair.alice.do(StartMutualClose(5, b"", ClosingFeerates(50_000, 5_000, 100_000).capped(limit_per_kw)))
    pair.settle()
    script, own_sat = pair.alice.channel.closing.local_script, pair.alice.channel.local_msat // 1_000
    paid = [(own_sat - assert_valid(pair, tx)[script], tx) for tx in closes(pair.alice)]
    fee_sat, tx = max(paid)
    parsed = transaction.parse(tx)
    bare = msgspec.structs.replace(parsed, inputs=(msgspec.structs.replace(parsed.inputs[0], witness=()),))
    vbytes = -(-(3 * len(bare.serialize()) + len(tx)) // 4)
    assert vbytes <= fee_sat <= max(vbytes * limit_per_kw // 250, vbytes + 2)


@BOTH
@pytest.mark.parametrize("push_msat", [0, 100_000, 300_000_000])
def test_a_close_offers_its_feerate_for_the_outputs_that_it_has(features, push_msat):
    pair = Pair(features=features).ready(ANCHORS, push_msat=push_msat)
    pair.alice.do(StartMutualClose(5, b"", ClosingFeerates(9_250, 4_625, 18_500)))
    pair.settle()
    offer, *_ = *pair.alice.sent(bolt2.ClosingSigned), *pair.alice.sent(bolt2.ClosingComplete)
    scripts = [output.script for output in transaction.parse(closes(pair.alice)[0]).outputs]
    assert len(scripts) == (2 if push_msat > 1_000_000 else 1)
    assert offer.fee_satoshis == 9_250 * closing_weight(scripts) // 1_000


def test_a_peer_gets_a_limited_number_of_closes_signed_and_each_is_recognised():
    pair = Pair(features=SIMPLE_CLOSE).ready()
    for number in range(MAX_CLOSES + 5):
        pair.bob.do(StartMutualClose(6, b"\0\x14%020d" % number, FEERATES))
        pair.settle()
    assert len(closes(pair.alice)) == MAX_CLOSES
    assert {classify(pair.alice.channel, tx, pair.alice.keys)[0] for tx in closes(pair.alice)} == {"mutual"}


def test_a_close_is_recognised_that_the_peer_kept_to_itself_before_it_changed_its_script():
    pair = Pair(features=SIMPLE_CLOSE).ready(push_msat=10_000_000)
    pair.alice.do(StartMutualClose(5, b"", FEERATES))
    pair.deliver(pair.alice)
    pair.deliver(pair.bob)
    pair.deliver(pair.alice)
    (kept,) = closes(pair.bob)
    pair.alice.do(MessageReceived(bolt2.Shutdown(pair.alice.channel.channel_id, b"\0\x14" + b"n" * 20)))
    assert classify(pair.alice.channel, kept, pair.alice.keys)[0] == "mutual"


def test_a_forward_that_has_timed_out_waits_for_no_peer_after_an_outage():
    pair = Pair().ready()
    pair.add(pair.alice, 100_000_000, expiry=HEIGHT + 50)
    pair.settle()
    pair.disconnect()
    pair.alice.do(NewBlock(HEIGHT + 60, follows_outage=True))
    assert pair.alice.channel.phase is ChannelLifecycle.FORCE_CLOSED


@BOTH
def test_a_close_to_taproot_pays_for_its_size_and_an_empty_script_is_refused(features):
    pair = Pair(features=features).ready()
    assert "standard" in refusal(pair.bob, bolt2.Shutdown(pair.bob.channel.channel_id, b""))
    pair = Pair(features=features).ready()
    for end in pair.ends:
        end.do(StartMutualClose(5, b"\x51\x20" + end.node_id[1:], FEERATES))
    pair.settle()
    tx = closes(pair.alice)[-1]
    paid_sat = 1_000_000 - sum(assert_valid(pair, tx).values())
    assert paid_sat >= transaction.weight(tx) * FEERATES.preferred_per_kw // 1_000
