"""LND sends no channel_reestablish for a channel that was unconfirmed when it connected, until it has our channel_ready."""

import pytest
from channel_pair import HEIGHT, Pair

from node.channel.events import FundingConfirmed, NewBlock
from node.channel.model import ChannelLifecycle, PeerConnectivity
from node.channel.opening import output_script
from node.wire import bolt1, bolt2, bolt7, codec


def confirm(end) -> None:
    end.do(FundingConfirmed(HEIGHT + 1, 7, output_script(end.channel), end.channel.funding_sat))
    end.do(NewBlock(HEIGHT + 6))


def on_its_way(end) -> list[type]:
    return [type(codec.decode(raw)) for raw in end.outbox]


@pytest.mark.parametrize("announce", [False, True])
@pytest.mark.parametrize("first", ["we", "lnd", "we, on the connection before"])
@pytest.mark.parametrize("we_open", [True, False])
def test_the_channel_opens_whoever_sees_the_confirmation_first(we_open, first, announce):
    pair = Pair().open(announce=announce)
    pair.settle()
    us, lnd = pair.ends if we_open else pair.ends[::-1]
    if first == "we, on the connection before":
        confirm(us)
    pair.disconnect()
    pair.reconnect()
    withheld = lnd.outbox.popleft()
    pair.settle()
    if first == "we":
        confirm(us)
        assert not us.outbox, "other peers get nothing before their channel_reestablish"
    confirm(lnd)
    pair.deliver(lnd)
    if first == "lnd":
        assert not us.outbox, "the funding is not deep enough for us"
        confirm(us)
    assert on_its_way(us) == [bolt2.ChannelReady]
    pair.deliver(us)
    assert on_its_way(lnd) == [bolt7.AnnouncementSignatures] * announce
    lnd.outbox.append(withheld)
    pair.settle()
    for end in pair.ends:
        assert (end.channel.phase, end.channel.link) == (ChannelLifecycle.NORMAL, PeerConnectivity.ONLINE)
        assert (end.channel.announcement.remote_signatures is not None) is announce
        assert not end.sent(bolt1.Warning)


def test_two_nodes_that_both_miss_channel_reestablish_do_not_answer_each_other_for_ever():
    pair = Pair().open()
    pair.settle()
    confirm(pair.alice)
    pair.settle()
    pair.disconnect()
    pair.reconnect()
    for end in pair.ends:
        end.outbox.clear()
    confirm(pair.bob)
    pair.settle()
    assert [len(end.sent(bolt2.ChannelReady)) for end in pair.ends] == [2, 1]
