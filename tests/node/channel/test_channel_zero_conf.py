"""Channels that are used before their funding confirms: BOLT 2, option_zeroconf."""

import pytest
from channel_pair import FEATURES, HEIGHT, ONION, Pair, assert_agree
from msgspec.structs import replace

from node.channel import effects as fx
from node.channel import events as ev
from node.channel.model import ZERO_CONF_BLOCKS, ChannelLifecycle
from node.channel.opening import output_script
from node.channel.step import step
from node.wire import bolt1, bolt2, codec
from node.wire.bolt7 import AnnouncementSignatures
from node.wire.features import ChannelType

ZERO_CONF = ChannelType(anchors=True, scid_alias=True, zero_conf=True)
PLAIN = ChannelType(anchors=True)


class Trusting(Pair):
    def __init__(self, *trusting):
        super().__init__(features=replace(FEATURES, zero_conf=True))
        self.trusting = trusting

    def terms(self, end, local):
        return replace(super().terms(end, local), allows_zero_conf=end.name in self.trusting)


def opened(kind=ZERO_CONF, trusting=("bob",), **options):
    pair = Trusting(*trusting).open(kind, **options)
    pair.settle()
    return pair


def test_the_type_has_bit_50():
    assert ZERO_CONF.to_bytes().hex() == "04400000401000"
    assert ChannelType.from_bytes(bytes.fromhex("04400000401000")) == ZERO_CONF
    assert ChannelType.from_bytes(bytes.fromhex("08400000401000")) is None


def test_it_carries_payments_before_and_after_it_confirms_and_through_a_reorg():
    pair = opened()
    assert pair.bob.sent(bolt2.AcceptChannel)[0].minimum_depth == 0  # bolt2.accept_channel.our_zeroconf
    for seed, happen in enumerate(
        (lambda: None, pair.confirm, lambda: [end.do(ev.FundingUnconfirmed()) for end in pair.ends])
    ):
        happen()
        htlc_id = pair.add(pair.alice, seed=seed)
        pair.settle()
        pair.fulfill(pair.bob, htlc_id, seed)
        pair.settle()
    assert_agree(pair)
    assert pair.bob.channel.local_msat == 430_000_000


def test_a_peer_that_is_not_listed_is_refused():
    pair = opened(trusting=())
    assert pair.bob.channel is None  # bolt2.open_channel.zeroconf
    assert b"listed peers only" in pair.bob.sent(bolt1.Error)[0].data
    assert not pair.alice.told(fx.BuildFundingTx)


@pytest.mark.parametrize(
    ("trusting", "is_usable"), [(("alice", "bob"), True), (("bob",), False), (("alice",), False)]
)
def test_without_option_zeroconf_both_sides_must_trust(trusting, is_usable):
    pair = opened(PLAIN, trusting)
    assert [end.channel.is_usable for end in pair.ends] == [is_usable] * 2


def test_a_peer_that_takes_the_type_and_asks_for_a_depth_is_not_funded():
    pair = Trusting("bob").open(ZERO_CONF)
    pair.deliver(pair.alice)
    pair.alice.do(ev.MessageReceived(replace(codec.decode(pair.bob.outbox.popleft()), minimum_depth=1)))
    assert (pair.alice.channel.phase, pair.alice.told(fx.BuildFundingTx)) == (ChannelLifecycle.FORGOTTEN, [])


def test_channel_ready_may_overtake_a_funding_signed_that_waits_for_its_batch():
    pair = Trusting("bob").open(ZERO_CONF)
    pair.settle(until=lambda: bool(pair.bob.sent(bolt2.FundingSigned)))
    pair.bob.outbox.reverse()
    pair.deliver(pair.bob)
    assert pair.alice.stored is None
    pair.settle()
    assert all(end.channel.is_usable for end in pair.ends)


def test_an_open_whose_funding_signed_was_lost_is_forgotten_without_a_close():
    pair = Trusting("bob").open(ZERO_CONF)
    pair.settle(until=lambda: bool(pair.bob.sent(bolt2.FundingSigned)))
    pair.bob.do(ev.MessageReceived(bolt1.Error(pair.bob.channel.channel_id, b"unknown channel")))
    assert (pair.bob.stored, pair.bob.told(fx.PublishTx)) == (None, [])


def test_an_overdue_funding_lets_the_accepter_spend_and_receive_no_more_until_it_confirms():
    pair, late = opened(), HEIGHT + ZERO_CONF_BLOCKS
    pair.bob.do(ev.NewBlock(late))
    pair.add(pair.alice, expiry=late + 100)
    pair.add(pair.bob, expiry=late + 100)
    pair.settle()
    assert [end.told(fx.HtlcLockedIn)[0].htlc.must_fail for end in pair.ends] == [False, True]
    pair.alice.do(ev.NewBlock(late))
    (reply,) = pair.alice.do(ev.Add(1, 1_000_000, bytes(32), late + 100, ONION))
    assert "unconfirmed after 144 blocks" in reply.error

    for end in pair.ends:
        end.do(ev.FundingConfirmed(late + 1, 7, output_script(end.channel), end.channel.funding_sat))
    pair.add(pair.alice, expiry=late + 100)
    pair.settle()
    assert not pair.bob.told(fx.HtlcLockedIn)[-1].htlc.must_fail


@pytest.mark.parametrize(
    ("push_msat", "phase"), [(0, ChannelLifecycle.FORGOTTEN), (1_000, ChannelLifecycle.NORMAL)]
)
def test_a_funding_that_never_confirms_is_forgotten_only_where_nothing_is_ours(push_msat, phase):
    pair = opened(push_msat=push_msat)
    for end in pair.ends:
        end.do(ev.NewBlock(HEIGHT + 2_016))
    assert [end.channel.phase for end in pair.ends] == [ChannelLifecycle.NORMAL, phase]


def test_a_funding_that_confirms_with_another_amount_ends_every_htlc():
    pair = opened()
    offered, received = pair.add(pair.bob), pair.add(pair.alice, seed=2)
    pair.settle()
    effects = pair.bob.do(ev.FundingConfirmed(HEIGHT + 1, 7, output_script(pair.bob.channel), 999))
    assert pair.bob.channel.phase is ChannelLifecycle.FORGOTTEN
    assert effects[-2:] == (fx.HtlcFailed(offered, b""), fx.ReceivedHtlcRemoved(received, False))


def test_a_coinbase_funding_is_not_used_until_it_is_mature():
    bob = opened().bob
    bob.do(ev.FundingConfirmed(HEIGHT + 1, 0, output_script(bob.channel), bob.channel.funding_sat))
    assert not bob.channel.is_usable


def test_blocks_at_each_step_of_the_open_and_premature_announcement_signatures_do_no_harm():
    pair = Trusting("bob").open(replace(ZERO_CONF, scid_alias=False), announce=True)
    alice = pair.alice
    building = replace(alice.channel, phase=ChannelLifecycle.FUNDING_TX, minimum_depth=0)
    assert step(building, ev.NewBlock(HEIGHT + 1), alice.keys, alice.policy)[1] == ()
    while senders := [end for end in pair.ends if end.outbox]:
        pair.deliver(senders[0])
        for end in pair.ends:
            end.do(ev.NewBlock(HEIGHT + len(pair.transcript)))
    alice.do(ev.MessageReceived(AnnouncementSignatures(alice.channel.channel_id, 7, bytes(64), bytes(64))))
    assert alice.channel.is_usable
    assert not alice.told(fx.AnnounceChannel)
