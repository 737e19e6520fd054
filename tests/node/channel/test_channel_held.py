"""An idle channel whose session is held during a backend restart sends nothing, and then resumes."""

import pytest
from channel_pair import ANCHORS, FEERATES, Pair, assert_agree, preimage

from node.channel.events import (
    Add,
    DatabaseRestored,
    Fulfill,
    MessageReceived,
    NewBlock,
    PeerConnected,
    PeerDisconnected,
    ProposeFeerate,
    SessionAdopted,
    SessionHeld,
    StartForceClose,
    StartMutualClose,
)
from node.channel.model import ChannelLifecycle, PeerConnectivity, UpdateState, decode, encode
from node.wire import bolt1, bolt2


@pytest.fixture
def pair() -> Pair:
    return Pair().ready(ANCHORS)


def test_a_quiet_channel_is_held_and_goes_on_without_a_word(pair):
    before = pair.alice.channel
    pair.alice.do(SessionHeld())
    assert pair.alice.channel.link is PeerConnectivity.HELD
    assert pair.alice.channel.is_quiet
    pair.alice.channel = decode(encode(pair.alice.channel))
    assert pair.alice.do(SessionAdopted()) == ()
    assert pair.alice.channel == before
    for payer, payee in (pair.ends, pair.ends[::-1]):
        htlc_id = pair.add(payer, 5_000_000)
        pair.settle()
        pair.fulfill(payee, htlc_id)
        pair.settle()
    assert_agree(pair)


def test_what_came_out_of_an_older_copy_is_not_held_before_the_peer_has_shown_where_it_stands(pair):
    pair.alice.do(DatabaseRestored())
    assert not pair.alice.channel.is_quiet
    pair.alice.do(SessionHeld())
    assert pair.alice.channel.link is PeerConnectivity.OFFLINE


def test_nothing_is_said_or_heard_while_it_is_held(pair):
    htlc_id = pair.add(pair.bob, 5_000_000)
    pair.settle()
    pair.alice.do(SessionHeld())
    held = pair.alice.channel
    (refused,) = pair.alice.do(Add(1, 1_000, bytes(32), 900_000, bytes(1366)))
    assert "held" in refused.error
    assert pair.alice.do(ProposeFeerate(5_000)) == ()
    assert pair.alice.do(MessageReceived(bolt2.UpdateFee(held.channel_id, 3_000))) == ()
    assert pair.alice.channel == held
    pair.alice.do(Fulfill(htlc_id, preimage(1)))
    assert pair.alice.channel.is_quiet
    assert not pair.alice.outbox
    pair.alice.do(SessionAdopted())
    assert len(pair.alice.outbox) == 1
    pair.settle()
    assert_agree(pair)
    assert not pair.alice.channel.received


def test_a_close_asked_for_meanwhile_begins_when_it_is_adopted(pair):
    pair.alice.do(SessionHeld())
    pair.alice.do(StartMutualClose(1, b"", FEERATES))
    assert not pair.alice.outbox
    pair.alice.do(SessionAdopted())
    pair.settle()
    assert {end.channel.phase for end in pair.ends} == {ChannelLifecycle.CLOSING}


def test_a_channel_that_failed_meanwhile_says_so_when_it_is_adopted(pair):
    pair.alice.do(SessionHeld())
    pair.alice.do(StartForceClose(1, "enough"))
    pair.alice.outbox.clear()  # nobody was there to be told
    pair.alice.do(SessionAdopted())
    assert [error.data for error in pair.alice.sent(bolt1.Error)] == [b"enough"] * 2
    assert pair.alice.channel.link is PeerConnectivity.ONLINE


def test_blocks_pass_while_it_is_held(pair):
    pair.alice.do(SessionHeld())
    pair.alice.do(NewBlock(pair.alice.channel.height + 3))
    assert pair.alice.channel.link is PeerConnectivity.HELD


def test_what_is_not_quiet_is_not_held(pair):
    pair.auto_sign = False
    pair.add(pair.alice, 5_000_000)
    assert not pair.alice.channel.is_quiet
    pair.alice.do(SessionHeld())
    assert pair.alice.channel.link is PeerConnectivity.OFFLINE
    assert not pair.alice.channel.offered


@pytest.mark.parametrize("event", [PeerDisconnected(), None])
def test_a_held_channel_whose_peer_noticed_is_reestablished(pair, event):
    pair.add(pair.bob, 5_000_000)
    pair.settle()
    pair.alice.do(SessionHeld())
    pair.bob.do(PeerDisconnected())
    if event is not None:
        pair.alice.do(event)
    for end in pair.ends:
        end.do(PeerConnected(pair.features))
    pair.settle()
    assert {end.channel.link for end in pair.ends} == {PeerConnectivity.ONLINE}
    assert [htlc.state for htlc in pair.alice.channel.received.values()] == [UpdateState.COMMITTED]
    assert_agree_on_number(pair)


def assert_agree_on_number(pair):
    one, two = (end.channel for end in pair.ends)
    assert one.local_commit.number == two.remote_commit.number
    assert two.local_commit.number == one.remote_commit.number


def test_a_channel_is_not_quiet_while_it_opens_or_closes():
    pair = Pair().open(ANCHORS)
    assert not pair.alice.channel.is_quiet
    pair.settle()
    assert all(
        end.channel.phase is ChannelLifecycle.FUNDING_CONFIRMED and end.channel.is_quiet for end in pair.ends
    )
    pair.confirm()
    pair.settle()
    pair.alice.do(StartMutualClose(1, b"", FEERATES))
    assert not pair.alice.channel.is_quiet
    pair.settle()
    assert not pair.alice.channel.is_quiet
