"""BOLT 2's limits, for what we send (refused) and for what the peer sends (a warning, or the channel fails)."""

import msgspec
import pytest
from channel_pair import ANCHORS, HEIGHT, ONION, STATIC, End, Pair, assert_agree, params, preimage

from node.bitcoin.fees import opener_cost_sat
from node.bitcoin.transaction import parse
from node.channel import effects as fx
from node.channel import limits, views
from node.channel.commitments import published
from node.channel.events import (
    Add,
    Fail,
    FailMalformed,
    Fulfill,
    MessageReceived,
    ProposeFeerate,
    SignCommitment,
)
from node.channel.feerates import with_recent_feerates
from node.channel.model import ChannelLifecycle, RevokedHtlc, UpdateState
from node.channel.normal import receive_add
from node.channel.onchain.revoked import htlcs_of_commitment
from node.channel.parameters import ChannelAcceptanceLimits, format_of
from node.channel.reestablish import disconnected
from node.crypto.hashes import ripemd160, sha256
from node.wire import bolt1, bolt2

GOOD = Add(9, 1_000_000, sha256(preimage(1)), HEIGHT + 100, ONION)


def replace(value, **changes):
    return msgspec.structs.replace(value, **changes)


def refused(end, event):
    before = end.channel
    (reply,) = end.do(event)
    assert end.channel == before
    return reply.error


@pytest.mark.parametrize(
    "changes",
    [
        {"amount_msat": 0},
        {"amount_msat": 999},  # bolt2.update_add_htlc.our_amount
        {"amount_msat": 600_000_000},
        {"cltv_expiry": HEIGHT},
        {"cltv_expiry": HEIGHT + 5_000},
        {"cltv_expiry": 500_000_000},  # bolt2.update_add_htlc.our_expiry
        {"onion": b"short"},
        {"payment_hash": b"short"},
    ],
    ids=str,
)
def test_an_htlc_out_of_bounds_is_refused(changes):
    pair = Pair().ready(bob=params("bob", htlc_minimum_msat=1_000))
    assert refused(pair.alice, replace(GOOD, **changes))


def test_limits_of_the_peer_bind_us():
    pair = Pair().ready(bob=params("bob", max_accepted_htlcs=3, max_htlc_value_in_flight_msat=10_000_000))
    # bolt2.update_add_htlc.our_value
    assert "in flight" in refused(pair.alice, replace(GOOD, amount_msat=10_000_001))
    for seed in range(3):
        pair.add(pair.alice, 3_000_000, seed)
    assert "no more" in refused(pair.alice, GOOD)  # bolt2.update_add_htlc.our_count
    pair.settle()
    assert "no more" in refused(pair.alice, GOOD)
    assert limits.spendable_msat(pair.alice.channel, pair.alice.policy) == 0


@pytest.mark.parametrize("channel_type", [ANCHORS, STATIC], ids=["anchors", "static_remotekey"])
# bolt2.update_add_htlc.our_fee, bolt2.update_add_htlc.our_buffer
def test_the_opener_keeps_its_reserve_and_the_fee_of_one_htlc_more_at_twice_the_rate(channel_type):
    pair = Pair().ready(channel_type)
    cost_sat = opener_cost_sat(format_of(channel_type), 2 * 2_500, 2)
    most_msat = (600_000 - 10_000 - cost_sat) * 1_000
    assert "balance" in refused(pair.alice, replace(GOOD, amount_msat=most_msat + 1))
    pair.add(pair.alice, most_msat)
    pair.settle()
    assert_agree(pair)
    assert limits.spendable_msat(pair.alice.channel, pair.alice.policy) == 0


def test_the_accepter_keeps_its_reserve_and_lets_the_opener_pay():
    pair = Pair().ready()
    assert "balance" in refused(pair.bob, replace(GOOD, amount_msat=390_000_001))
    pair.add(pair.bob, 390_000_000)
    pair.settle()
    assert_agree(pair)
    poor = Pair().ready(push_msat=987_000_000)
    assert "could not pay" in refused(poor.bob, GOOD)  # bolt2.update_add_htlc.our_peers_fee
    assert limits.spendable_msat(poor.bob.channel, poor.bob.policy) == 0


@pytest.mark.parametrize("amount_msat", [1_000_000, 100_000])
def test_spendable_is_what_can_be_offered(amount_msat):
    pair = Pair().ready()
    for end in pair.ends:
        spendable_msat = limits.spendable_msat(end.channel, end.policy)
        receivable_msat = limits.receivable_msat(pair.other(end).channel)
        assert spendable_msat <= receivable_msat
        pair.add(end, spendable_msat)
        pair.settle()
    assert_agree(pair)


def test_dust_is_bounded_when_offered_and_to_be_failed_when_received():
    pair = Pair(alice=End("alice", ChannelAcceptanceLimits(max_dust_exposure_msat=500_000))).ready()
    pair.add(pair.alice, 300_000)
    assert "dust" in refused(pair.alice, replace(GOOD, amount_msat=300_000))  # bolt2.dust.offered
    pair.add(pair.bob, 300_000)
    pair.add(pair.bob, 350_000)
    pair.add(pair.bob, 400_000_000 // 2)
    pair.settle()
    ready = [effect.htlc.must_fail for effect in pair.alice.told(fx.HtlcLockedIn)]
    assert ready == [True, True, False]  # bolt2.dust.received


def test_a_fee_rate_that_turns_too_much_into_dust_is_not_asked_for_and_not_accepted():
    careful = ChannelAcceptanceLimits(max_dust_exposure_msat=5_000_000)
    pair = Pair(alice=End("alice", careful), bob=End("bob", careful)).ready(STATIC)
    for seed in range(4):
        pair.add(pair.alice, 5_000_000, seed)
    pair.settle()
    assert pair.alice.do(ProposeFeerate(20_000)) == ()
    pair.bob.do(MessageReceived(bolt2.UpdateFee(pair.bob.channel.channel_id, 20_000)))
    assert pair.bob.told(fx.DisconnectPeer)
    assert pair.bob.channel.phase is ChannelLifecycle.NORMAL


def test_dust_that_the_opener_cannot_know_of_is_not_held_against_it():
    careful = ChannelAcceptanceLimits(max_dust_exposure_msat=5_500_000)
    pair = Pair(alice=End("alice", careful), bob=End("bob", careful)).ready(STATIC)
    pair.add(pair.alice, 5_000_000)
    pair.settle()
    pair.auto_sign = False
    pair.add(pair.bob, 1_000_000)
    pair.alice.do(ProposeFeerate(9_000))
    pair.deliver(pair.alice)
    assert pair.bob.channel.phase is ChannelLifecycle.NORMAL
    assert pair.bob.channel.feerates[UpdateState.ADD_SENT] == 9_000


def test_a_fee_rate_that_cannot_be_paid_is_not_asked_for():
    pair = Pair().ready(push_msat=980_000_000)
    assert pair.alice.do(ProposeFeerate(90_000)) == ()
    assert pair.bob.do(ProposeFeerate(3_000)) == ()  # bolt2.update_fee.our_side


def faults(pair, message, *, at="bob"):
    """The warning. The message has changed nothing, and the connection ends."""
    end = getattr(pair, at)
    offline, _ = disconnected(end.channel)
    warning, hangup, *_ = end.do(MessageReceived(message))
    assert end.channel == offline
    assert (type(warning.message), hangup.backs_off) == (bolt1.Warning, True)
    return hangup.reason


def fails(pair, message, *, at="bob"):
    end = getattr(pair, at)
    effects = end.do(MessageReceived(message))
    assert end.channel.phase is ChannelLifecycle.FORCE_CLOSED
    # bolt1.error.our_use, bolt1.error.our_end
    assert [type(e) for e in effects[:3]] == [fx.StoreChannel, fx.SendMessage, fx.PublishTx]
    return end.channel.failure


def add_message(pair, **changes):
    channel_id = pair.bob.channel.channel_id
    good = bolt2.UpdateAddHtlc(channel_id, 0, 1_000_000, sha256(preimage(1)), HEIGHT + 100, ONION)
    return replace(good, **changes)


@pytest.mark.parametrize(("signal", "kept"), [(b"\7", 7), (None, None), (b"", None), (b"too long", None)])
def test_an_accountable_signal_of_the_wrong_length_is_ignored(signal, kept):
    pair = Pair().ready()
    channel, _ = receive_add(
        pair.bob.channel, add_message(pair, accountable=signal), ChannelAcceptanceLimits()
    )
    assert channel.received[0].accountable == kept


@pytest.mark.parametrize(
    "changes",
    [
        {"id": 1},
        {"amount_msat": 0},
        {"amount_msat": 999},  # bolt2.update_add_htlc.amount
        {"amount_msat": 1 << 63},
        {"amount_msat": 11_000_000},  # bolt2.update_add_htlc.value
        {"cltv_expiry": 500_000_000},  # bolt2.update_add_htlc.expiry
    ],
    ids=str,
)
def test_an_htlc_that_must_not_be_offered_is_rejected(changes):
    pair = Pair().ready(bob=params("bob", htlc_minimum_msat=1_000, max_htlc_value_in_flight_msat=10_000_000))
    faults(pair, add_message(pair, **changes))


def test_an_htlc_that_the_peer_cannot_afford_is_rejected():  # bolt2.update_add_htlc.afford
    pair = Pair().ready()
    cost_sat = opener_cost_sat(format_of(ANCHORS), feerate_per_kw=2_500, untrimmed_count=1)
    most_msat = (600_000 - 10_000 - cost_sat) * 1_000
    assert "afford" in faults(pair, add_message(pair, amount_msat=most_msat + 1))
    other = Pair().ready()
    other.bob.do(MessageReceived(add_message(other, amount_msat=most_msat)))
    assert other.bob.channel.phase is ChannelLifecycle.NORMAL


def test_one_htlc_too_many_is_rejected():  # bolt2.update_add_htlc.count
    pair = Pair().ready(bob=params("bob", max_accepted_htlcs=2))
    for htlc_id in range(2):
        pair.bob.do(MessageReceived(add_message(pair, id=htlc_id)))
    assert "more HTLCs" in faults(pair, add_message(pair, id=2))


def committed():
    pair = Pair().ready()
    pair.add(pair.alice)
    pair.settle()
    return pair, pair.alice.channel.channel_id


def test_a_wrong_preimage_is_rejected():  # bolt2.removal.preimage
    pair, channel_id = committed()
    faults(pair, bolt2.UpdateFulfillHtlc(channel_id, 0, bytes(32)), at="alice")


def test_removing_what_is_not_there_is_rejected():  # bolt2.removal.id
    pair, channel_id = committed()
    faults(pair, bolt2.UpdateFailHtlc(channel_id, 1, b""), at="alice")


def test_removing_what_is_not_committed_is_rejected():
    pair = Pair().ready()
    pair.add(pair.alice)
    pair.alice.do(SignCommitment())
    faults(pair, bolt2.UpdateFailHtlc(pair.alice.channel.channel_id, 0, b""), at="alice")


def test_a_malformed_failure_without_badonion_is_rejected():  # bolt2.removal.badonion
    pair, channel_id = committed()
    faults(pair, bolt2.UpdateFailMalformedHtlc(channel_id, 0, bytes(32), 0x4005), at="alice")


def test_failing_after_fulfilling_is_rejected_and_the_preimage_stays():
    pair, channel_id = committed()
    pair.alice.do(MessageReceived(bolt2.UpdateFulfillHtlc(channel_id, 0, preimage(1))))
    faults(pair, bolt2.UpdateFailHtlc(channel_id, 0, b""), at="alice")
    assert pair.alice.channel.offered[0].resolution.preimage == preimage(1)
    assert len(pair.alice.told(fx.HtlcFulfilled)) == 1


def test_a_settlement_said_twice_counts_once():
    pair, channel_id = committed()
    for _ in range(2):
        pair.alice.do(MessageReceived(bolt2.UpdateFulfillHtlc(channel_id, 0, preimage(1))))
    assert len(pair.alice.told(fx.HtlcFulfilled)) == 1
    assert pair.alice.channel.phase is ChannelLifecycle.NORMAL


def test_our_own_decisions_are_idempotent_and_checked():
    pair, _ = committed()
    assert pair.bob.do(Fulfill(0, bytes(32))) == ()
    assert pair.bob.do(Fail(0, bytes(60_000))) == ()
    assert pair.bob.do(FailMalformed(0, bytes(32), 1)) == ()
    assert pair.bob.do(Fulfill(7, preimage(1))) == ()
    pair.fulfill(pair.bob, 0)
    assert pair.bob.do(Fulfill(0, preimage(1))) == ()
    assert pair.bob.do(Fail(0, b"late")) == ()
    pair.settle()
    assert pair.bob.do(Fail(0, b"much too late")) == ()
    assert_agree(pair)


def test_what_could_still_be_undone_is_not_settled():  # bolt2.removal.our_time
    pair = Pair().ready()
    pair.add(pair.alice)
    pair.settle(until=lambda: pair.transcript[-1] == "bob: CommitmentSigned")
    for event in (Fulfill(0, preimage(1)), Fail(0, b"no"), FailMalformed(0, bytes(32), 0xC005)):
        assert pair.bob.do(event) == ()
    assert pair.bob.channel.received[0].resolution is None


def test_a_malformed_onion_is_reported_as_such():
    pair, _ = committed()
    pair.bob.do(FailMalformed(0, sha256(ONION), 0xC005))
    pair.settle()
    assert pair.alice.told(fx.HtlcMalformed) == [fx.HtlcMalformed(0, sha256(ONION), 0xC005)]


def test_a_huge_failure_reason_is_cut():  # bolt4.errors.truncate
    pair, channel_id = committed()
    pair.alice.do(MessageReceived(bolt2.UpdateFailHtlc(channel_id, 0, bytes(60_000))))
    assert pair.alice.channel.offered[0].resolution.reason == bytes(32_768)


def test_few_large_answers_are_kept_at_once(monkeypatch):
    monkeypatch.setattr("node.channel.normal.MAX_LARGE", 1)
    pair, large = Pair().ready(), bytes(5_000)
    for _ in range(3):
        pair.add(pair.alice)
    pair.settle()
    for event in (Fail(0, large), Fail(1, large), Fulfill(2, preimage(1), fulfillment_payload=large)):
        pair.bob.do(event)
    pair.settle()
    assert [len(each.reason) for each in pair.alice.told(fx.HtlcFailed)] == [5_000, 4_096]
    assert [each.fulfillment_payload for each in pair.alice.told(fx.HtlcFulfilled)] == [None]


def test_a_fee_rate_that_the_opener_can_not_pay_is_rejected():  # bolt2.update_fee.afford
    pair = Pair().ready(push_msat=900_000_000)
    faults(pair, bolt2.UpdateFee(pair.bob.channel.channel_id, 99_000))


def warned(pair, feerate_per_kw):
    """Whether Bob minds this rate; whatever Alice sent with it does not fail the channel."""
    pair.auto_sign = False
    alice, bob = pair.ends
    alice.policy = ChannelAcceptanceLimits(max_fee_ppm=1_000_000)
    alice.do(ProposeFeerate(feerate_per_kw))
    alice.do(SignCommitment())
    while alice.outbox:
        pair.deliver(alice)
    assert bob.channel.phase is ChannelLifecycle.NORMAL
    return bool(bob.told(fx.DisconnectPeer))


@pytest.mark.parametrize(
    ("kind", "chain_per_kw", "feerate_per_kw", "expected"),
    [
        (STATIC, 2_500, 150_000, False),  # the opener heard of a spike before us
        (STATIC, 2_500, 260_000, True),
        (STATIC, 150_000, 260_000, False),
        (STATIC, 50_000, 1_000, True),  # it would never be mined
        (STATIC, 50_000, 3_000, False),  # nor would this, but it is better than before
        (ANCHORS, 50_000, 1_000, False),
    ],
)
# bolt2.update_fee.rate
def test_what_the_chain_asks_for_bounds_the_fee_rate(kind, chain_per_kw, feerate_per_kw, expected):
    bob = End("bob", with_recent_feerates(ChannelAcceptanceLimits(), [chain_per_kw]))
    bob.policy, policy = ChannelAcceptanceLimits(), bob.policy
    pair = Pair(bob=bob).ready(kind, push_msat=0)
    bob.policy = policy
    assert warned(pair, feerate_per_kw) is expected


@pytest.mark.parametrize(("chain_per_kw", "expected"), [(2_500, True), (80_000, False)])
def test_a_peer_burns_no_channel_that_may_be_ours_once_it_cheats(chain_per_kw, expected):
    """What an old commitment gives to miners no penalty brings back, and the miner may be the peer."""
    bob = End("bob")
    pair = Pair(bob=bob).ready(ANCHORS, funding_sat=500_000, push_msat=0)
    bob.policy = with_recent_feerates(ChannelAcceptanceLimits(), [chain_per_kw])
    assert warned(pair, 150_000) is expected


def burning(**more):
    """A channel whose opener, Alice, chose a rate that is just no fifth of it while there are no HTLCs."""
    pair = Pair().ready(ANCHORS, funding_sat=1_000_000, **more)
    pair.alice.policy = ChannelAcceptanceLimits(
        max_fee_ppm=1_000_000, usual_feerate_per_kw=1_000_000, fee_spike_factor=1
    )
    pair.alice.do(ProposeFeerate(90_000))
    pair.settle()
    assert pair.bob.channel.feerates[UpdateState.COMMITTED] == 90_000
    return pair


def test_a_peers_htlcs_cannot_exceed_the_fee_exposure_limit(monkeypatch):
    """Each adds to the weight, and so to what miners get."""
    # or Alice would stop by herself
    monkeypatch.setattr("node.channel.limits.MAX_FEE_EXPOSURE_SAT", 1_000_000)
    pair = burning(push_msat=0)
    for seed in range(30):
        if pair.bob.told(fx.DisconnectPeer):
            break
        pair.add(pair.alice, 1_000_000, seed)
        pair.settle()
    assert pair.bob.told(fx.DisconnectPeer)
    held = pair.bob.channel.remote_commit
    assert held.local_msat + held.remote_msat > 500_000_000
    assert len(pair.bob.channel.received) < 30


def test_nor_do_we_help_a_peer_with_that():
    pair = burning(push_msat=400_000_000)
    offered = 0
    while not (effects := pair.bob.do(replace(GOOD, payment_hash=sha256(preimage(offered)))))[-1].error:
        offered += 1
        pair.settle()
    assert "miners" in effects[-1].error
    assert 0 < offered < 10


def test_a_fee_rate_is_judged_by_the_estimates_of_the_last_blocks():
    policy = with_recent_feerates(ChannelAcceptanceLimits(), [2_500, 150_000])
    assert (policy.min_feerate_per_kw, policy.max_feerate_per_kw) == (253, 1_500_000)
    assert policy.close_feerate_per_kw == 150_000


def test_at_an_extreme_estimate_most_of_the_channel_is_not_for_miners():
    pair = Pair(bob=End("bob", ChannelAcceptanceLimits(max_feerate_per_kw=10**9))).ready(STATIC, push_msat=0)
    pair.alice.do(ProposeFeerate(1_250_000))
    pair.settle()
    outputs = parse(published(pair.bob.channel, pair.bob.keys)).outputs
    assert 800_000 <= sum(output.sat for output in outputs) < 801_000


def test_the_accepter_must_not_set_the_fee_rate():  # bolt2.update_fee.side
    pair = Pair().ready()
    faults(pair, bolt2.UpdateFee(pair.bob.channel.channel_id, 3_000), at="alice")


@pytest.mark.parametrize("broken", ["signature", "htlc", "count"])
def test_a_commitment_that_is_not_fully_signed_is_rejected(broken):
    pair = Pair().ready()
    pair.add(pair.alice)
    pair.alice.do(SignCommitment())
    pair.deliver(pair.alice)
    signed = pair.alice.sent(bolt2.CommitmentSigned)[0]
    other = signed.signature
    changes = {
        "signature": {"signature": signed.htlc_signatures[0]},  # bolt2.commitment_signed.signature
        "htlc": {"htlc_signatures": (other,)},  # bolt2.commitment_signed.htlc_signature
        "count": {"htlc_signatures": ()},  # bolt2.commitment_signed.count
    }[broken]
    assert "signature" in faults(pair, replace(signed, **changes))


def test_a_high_s_signature_is_not_accepted():
    order = 0xFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFEBAAEDCE6AF48A03BBFD25E8CD0364141
    pair = Pair().ready()
    pair.add(pair.alice, 300_000)
    pair.alice.do(SignCommitment())
    pair.deliver(pair.alice)
    signed = pair.alice.sent(bolt2.CommitmentSigned)[0]
    high = order - int.from_bytes(signed.signature[32:], "big")
    faults(pair, replace(signed, signature=signed.signature[:32] + high.to_bytes(32, "big")))


# bolt2.revoke_and_ack.secret
@pytest.mark.parametrize("field", ["per_commitment_secret", "next_per_commitment_point"])
def test_a_revocation_that_reveals_nothing_fails_the_channel(field):
    pair = Pair().ready()
    pair.add(pair.alice)
    pair.alice.do(SignCommitment())
    pair.deliver(pair.alice)
    pair.deliver(pair.alice)
    revocation = pair.bob.sent(bolt2.RevokeAndAck)[0]
    answer = fails if field == "per_commitment_secret" else faults
    answer(pair, replace(revocation, **{field: bytes(len(getattr(revocation, field)))}), at="alice")


def test_a_revocation_that_nobody_owes_is_rejected():
    pair = Pair().ready()
    message = bolt2.RevokeAndAck(pair.alice.channel.channel_id, bytes(31) + b"\1", pair.bob.node_id)
    faults(pair, message, at="alice")


def test_an_htlc_leaves_what_a_penalty_needs_once_and_when_it_goes():
    pair, _ = committed()
    assert not pair.alice.told(fx.StoreRevocationLog), "it is pending: the channel has it"
    pair.fulfill(pair.bob, 0)
    pair.settle()
    (kept,) = pair.alice.told(fx.StoreRevocationLog)
    assert (kept.first_number, kept.last_number) == (1, 1)
    (htlc,) = htlcs_of_commitment(pair.alice.channel, 1, [kept.data])
    assert (htlc.offered, htlc.cltv_expiry) == (True, HEIGHT + 200)
    assert htlc.payment_hash160 == ripemd160(sha256(preimage(1)))
    assert htlcs_of_commitment(pair.alice.channel, 0, [kept.data]) == ()


def test_rows_of_release_0_1_0_are_understood():
    """One for each commitment, with all HTLCs that it held."""
    row = msgspec.msgpack.encode((7, bytes(32), 253, 1, 2, ((False, 5_000, sha256(preimage(1)), HEIGHT),)))
    channel = Pair().ready().alice.channel
    (htlc,) = htlcs_of_commitment(channel, 7, [], row)
    assert htlc == RevokedHtlc(False, ripemd160(sha256(preimage(1))), HEIGHT)


def test_the_running_sums_are_those_of_a_recount():
    pair = Pair().ready(STATIC)
    for seed in range(6):
        pair.add(pair.alice, 400_000 * (seed + 1), seed)
        pair.add(pair.bob, 700_000 * (seed + 1), seed)
    pair.alice.do(ProposeFeerate(1_000))
    pair.settle()
    for end in pair.ends:
        for local in (True, False):
            view = end.channel.local_view if local else end.channel.remote_view
            rate = views.next_feerate_per_kw(end.channel, local=local)
            assert view == views.recounted(end.channel, rate, local=local)
            offered, received = views.select(end.channel, views.NEXT, local=local)
            assert view.offered_msat == sum(h.amount_msat for h in offered)
            assert view.received_count == len(received)
    assert pair.alice.channel.feerates == {UpdateState.COMMITTED: 1_000}


def pay(pair, payer, amount_msat):
    htlc_id = pair.add(payer, amount_msat)
    pair.settle()
    pair.fulfill(pair.other(payer), htlc_id)
    pair.settle()


@pytest.mark.parametrize("channel_type", [ANCHORS, STATIC], ids=["anchors", "static_remotekey"])
def test_no_fee_update_of_ours_freezes_a_drained_channel(channel_type):
    pair = Pair().ready(channel_type, feerate_per_kw=1_000)
    pay(pair, pair.alice, limits.spendable_msat(pair.alice.channel, pair.alice.policy))
    for feerate_per_kw in range(1_100, 4_000, 100):
        pair.alice.do(ProposeFeerate(feerate_per_kw))
        pair.settle()
    assert pair.alice.channel.local_commit.feerate_per_kw >= 2_000
    assert limits.receivable_msat(pair.alice.channel) > 900_000_000
    pay(pair, pair.bob, limits.receivable_msat(pair.alice.channel))


@pytest.mark.parametrize(
    ("terms", "pending"),
    [
        ({}, 0),
        ({}, 2),
        ({"push_msat": 987_000_000}, 0),
        ({"push_msat": 982_000_000}, 0),
        ({"bob": params("bob", max_accepted_htlcs=2)}, 2),
        ({"bob": params("bob", max_htlc_value_in_flight_msat=25_000_000)}, 2),
        ({"push_msat": 10_000_500, "alice": params("alice", htlc_minimum_msat=1_000)}, 0),
    ],
    ids=["idle", "busy", "no fee", "no buffer", "no slot", "in flight", "below the minimum"],
)
def test_what_is_shown_as_receivable_is_what_the_peer_can_send(terms, pending):
    pair = Pair().ready(**terms)
    for _ in range(pending):
        pair.add(pair.alice)
    pair.settle()
    for payer in pair.ends:
        shown_msat = limits.receivable_msat(pair.other(payer).channel)
        assert shown_msat == limits.spendable_msat(payer.channel, payer.policy)
        if shown_msat:
            pay(pair, payer, shown_msat)


@pytest.mark.parametrize(("slots", "unreserved"), [(1, 1), (6, 6), (20, 15), (30, 15), (41, 21)])
def test_a_peer_with_few_slots_has_them_all_for_the_parts_of_a_payment(slots, unreserved):
    pair = Pair().ready(bob=params("bob", max_accepted_htlcs=slots))
    while limits.free_slots(pair.alice.channel) and not limits.reserved_below_msat(pair.alice.channel):
        pair.add(pair.alice, 1_000_000)
    assert len(pair.alice.channel.offered) == unreserved


@pytest.mark.parametrize("channel_type", [ANCHORS, STATIC], ids=["anchors", "static_remotekey"])
def test_htlcs_around_the_dust_limit_are_charged_for_exactly_if_they_have_an_output(channel_type):
    pair = Pair().ready(channel_type, alice=params("alice", dust_limit_sat=546))
    for end in pair.ends:
        for local in (True, False):
            for more_msat in (-1, 0, 999):
                pair.add(end, views.dust(end.channel, local=local).offered_msat + more_msat)
    pair.settle()
    for end in pair.ends:
        outputs = parse(published(end.channel, end.keys)).outputs
        assert end.channel.local_view.untrimmed_count == len(outputs) - (4 if channel_type.anchors else 2)


def test_without_a_reserve_no_feerate_takes_what_the_anchors_need():
    pair = Pair().ready(push_msat=985_000_000)
    alice, bob = pair.ends
    alice.channel = replace(alice.channel, remote=replace(alice.channel.remote, channel_reserve_sat=0))
    bob.channel = replace(bob.channel, local=replace(bob.channel.local, channel_reserve_sat=0))
    for feerate_per_kw in range(10_000, 14_000, 250):
        alice.do(ProposeFeerate(feerate_per_kw))
        pair.settle()
    assert_agree(pair)
    assert (
        10_000 < opener_cost_sat(alice.channel.form, alice.channel.local_commit.feerate_per_kw, 0) <= 15_000
    )


def test_a_fulfill_before_the_htlc_is_committed_settles_nothing():
    pair = Pair().ready()
    pair.add(pair.alice)
    pair.alice.do(SignCommitment())
    faults(pair, bolt2.UpdateFulfillHtlc(pair.alice.channel.channel_id, 0, preimage(1)), at="alice")
    assert not pair.alice.told(fx.HtlcFulfilled)


@pytest.mark.parametrize("count", [1, 30])
def test_htlcs_that_cross_the_openers_last_one_close_nothing(count):
    pair = Pair().ready()
    pair.add(pair.alice, limits.spendable_msat(pair.alice.channel, pair.alice.policy))
    for seed in range(count):
        pair.add(pair.bob, 1_000_000, seed)
    pair.settle()
    assert_agree(pair)
    assert all(end.channel.is_usable for end in pair.ends)


def test_a_rise_of_the_feerate_that_is_too_small_is_still_accepted():
    pair = Pair().ready(STATIC)
    pair.bob.policy = with_recent_feerates(ChannelAcceptanceLimits(), [100_000])
    pair.alice.do(ProposeFeerate(3_000))
    pair.settle()
    assert pair.bob.channel.local_commit.feerate_per_kw == 3_000 < pair.bob.policy.min_feerate_per_kw
