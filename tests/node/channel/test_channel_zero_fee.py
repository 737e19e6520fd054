"""Channels with zero-fee commitments: their type, limits and feerate, and what their commitments leave us."""

import pytest
from channel_pair import ANCHORS, FEATURES, FEERATES, HEIGHT, ZERO_FEE, End, Pair, assert_agree, params
from msgspec.structs import replace

from node.bitcoin.scripts import PAY_TO_ANCHOR
from node.bitcoin.transaction import MAX_TRUC_WEIGHT, parse, weight
from node.channel import effects as fx
from node.channel import events as ev
from node.channel import feerates
from node.channel.commitments import published
from node.channel.model import ChannelLifecycle
from node.channel.open_checks import choose_type
from node.channel.parameters import OpenRequest
from node.channel.static_backup import backup_of, recovered_channel
from node.errors import Refused
from node.wire import bolt1, bolt2, codec
from node.wire.features import ChannelType

BOTH = replace(FEATURES, zero_fee=True, zero_conf=True)


def ready(**terms):
    return Pair(features=BOTH).ready(ZERO_FEE, **terms)


def test_the_type_is_bit_40_without_those_of_other_formats():
    assert ZERO_FEE.to_bytes() == (1 << 40).to_bytes(6, "big")
    aliased = (1 << 40 | 1 << 46).to_bytes(6, "big")
    assert ChannelType.from_bytes(aliased) == replace(ZERO_FEE, scid_alias=True)
    for other in (12, 22, 41):
        assert ChannelType.from_bytes((1 << 40 | 1 << other).to_bytes(6, "big")) is None


def test_it_is_the_default_only_if_both_have_it_and_the_funding_confirms_first():
    request = OpenRequest(
        command_id=1, temporary_channel_id=bytes(32), funding_sat=10**6, feerate_per_kw=2_500, announce=True
    )
    assert (choose_type(request, BOTH), choose_type(request, FEATURES)) == (ZERO_FEE, ANCHORS)
    assert choose_type(request, BOTH, allows_zero_conf=True) == ANCHORS
    assert choose_type(replace(request, zero_conf=True), BOTH).anchors
    with pytest.raises(Refused, match="the peer does not support zero_fee_commitments"):
        choose_type(replace(request, type=ZERO_FEE), FEATURES)


def test_both_sides_ask_for_no_feerate_and_at_most_114_htlcs():
    # bolt2.open_channel.our_zero_feerate
    pair = ready(alice=params("alice", max_accepted_htlcs=483), bob=params("bob", max_accepted_htlcs=50))
    (opened,), (accepted,) = pair.alice.sent(bolt2.OpenChannel), pair.bob.sent(bolt2.AcceptChannel)
    assert (opened.feerate_per_kw, opened.max_accepted_htlcs, accepted.max_accepted_htlcs) == (0, 114, 50)


@pytest.mark.parametrize(
    ("sender", "changes", "why"),
    [
        ("alice", {"feerate_per_kw": 253}, b"feerate_per_kw"),
        ("alice", {"max_accepted_htlcs": 115}, b"max_accepted_htlcs"),
        ("bob", {"max_accepted_htlcs": 115}, b"max_accepted_htlcs"),
    ],
)
def test_a_feerate_or_115_htlcs_end_the_open(sender, changes, why):
    # bolt2.open_channel.zero_feerate, bolt2.open_channel.htlc_count
    pair = Pair(features=BOTH).open(ZERO_FEE)
    if sender == "bob":
        pair.deliver(pair.alice)
    end = getattr(pair, sender)
    end.outbox[0] = codec.encode(replace(codec.decode(end.outbox[0]), **changes))
    pair.deliver(end)
    (error,) = pair.other(end).sent(bolt1.Error)
    assert why in error.data


def test_it_is_not_accepted_without_the_feature():
    pair = Pair(features=BOTH).open(ZERO_FEE)
    pair.features = FEATURES
    pair.deliver(pair.alice)
    assert (pair.bob.channel, len(pair.bob.sent(bolt1.Error))) == (None, 1)


def test_update_fee_is_never_sent_and_one_that_comes_only_ends_the_connection():
    # bolt2.update_fee.our_zero_fee, bolt2.update_fee.zero_fee
    pair = ready()
    alice = pair.alice
    assert (
        feerates.for_update(alice.channel, feerates.FeeEstimates(50_000, 40_000, 9_000), alice.policy) is None
    )
    assert alice.do(ev.ProposeFeerate(5_000)) == ()
    for end in pair.ends:
        before = end.channel
        effects = end.do(ev.MessageReceived(bolt2.UpdateFee(before.channel_id, 5_000)))
        assert [type(each) for each in effects] == [fx.SendMessage, fx.DisconnectPeer]
        assert (end.channel.feerates, len(end.sent(bolt1.Warning))) == (before.feerates, 1)
        assert end.channel.phase is ChannelLifecycle.NORMAL


def test_the_opener_can_spend_all_above_its_reserve_and_close():
    pair = ready(push_msat=0)
    htlc_id = pair.add(pair.alice, 990_000_000)
    pair.settle()
    pair.fulfill(pair.bob, htlc_id)
    pair.settle()
    assert_agree(pair)
    pair.bob.do(ev.StartMutualClose(2, b"", FEERATES))
    pair.settle()
    assert [end.channel.phase for end in pair.ends] == [ChannelLifecycle.CLOSING] * 2


@pytest.mark.parametrize(("dust_msat", "anchor_sat", "fee_sat"), [(239_000, 239, 0), (353_999, 240, 114)])
def test_trimmed_htlcs_fill_the_shared_anchor_and_then_pay_a_fee(dust_msat, anchor_sat, fee_sat):
    # bolt3.commitment.shared_anchor
    pair = ready()
    pair.add(pair.alice, dust_msat)
    pair.add(pair.bob, 354_000, seed=2)
    pair.settle()
    tx = parse(published(pair.bob.channel, pair.bob.keys))
    assert [each.sat for each in tx.outputs if each.script == PAY_TO_ANCHOR] == [anchor_sat]
    assert (tx.version, len(tx.outputs), 10**6 - sum(each.sat for each in tx.outputs)) == (3, 4, fee_sat)


def test_a_full_commitment_is_within_10_000_vbytes():
    pair = ready()
    for end in pair.ends:
        for seed in range(114):
            pair.add(end, 1_000_000, seed)
        with pytest.raises(AssertionError, match="accepts no more HTLCs"):
            pair.add(end, 1_000_000)
    pair.settle()
    assert 39_900 < weight(published(pair.alice.channel, pair.alice.keys)) <= MAX_TRUC_WEIGHT


@pytest.mark.parametrize(("amount_sat", "closes"), [(2_000, False), (3_000, True)])
def test_an_expired_htlc_closes_it_only_if_worth_the_close_whatever_the_feerate(amount_sat, closes):
    alice = End("alice")
    alice.policy = replace(alice.policy, close_feerate_per_kw=100_000)
    pair = Pair(alice, features=BOTH).ready(ZERO_FEE)
    pair.add(alice, amount_sat * 1_000)
    pair.settle()
    alice.do(ev.NewBlock(HEIGHT + 220))
    assert (alice.channel.phase is ChannelLifecycle.FORCE_CLOSED) == closes


def test_the_static_channel_backup_keeps_the_format():
    end = ready().bob
    backup = backup_of(end.channel, 0, "")
    assert recovered_channel(backup, HEIGHT, end.keys, end.node_id, bytes(32)).form is end.channel.form
