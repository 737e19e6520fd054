"""The peer sends an error after our start, when we may not force-close yet. It is not asked about that channel again."""

import pytest
from channel_pair import FEATURES, HEIGHT, Pair

from node.channel import effects as fx
from node.channel.deadlines import DOUBT_BLOCKS
from node.channel.events import MessageReceived, NewBlock, NodeStarted, PeerConnected, StartForceClose
from node.channel.model import ChannelLifecycle
from node.waits.channel_waits import channel_waits
from node.waits.wait_table import WaitKind
from node.wire import bolt1, bolt2

START_HEIGHT = HEIGHT + 6


def restarted(*, is_funded: bool) -> Pair:
    pair = Pair().ready() if is_funded else Pair().open()
    pair.settle()
    pair.disconnect()
    pair.bob.restart()
    pair.bob.do(NodeStarted(START_HEIGHT))
    return pair


def answer_with_an_error(end) -> None:
    end.do(PeerConnected(FEATURES))
    end.do(
        MessageReceived(bolt1.Error(end.channel.channel_id, b"Unknown channel for WIRE_CHANNEL_REESTABLISH"))
    )
    end.restart()


@pytest.mark.parametrize("is_funded", [False, True])
def test_no_channel_reestablish_follows_at_which_core_lightning_would_hang_up_again(is_funded):
    bob = restarted(is_funded=is_funded).bob
    answer_with_an_error(bob)
    assert bob.do(PeerConnected(FEATURES)) == ()
    waits = [each.wait for each in channel_waits(bob.channel)]
    assert waits[0] is WaitKind.DEFERRED_FORCE_CLOSE
    assert not [wait for wait in waits if wait.row.reconnects]
    bob.do(NewBlock(START_HEIGHT + DOUBT_BLOCKS))
    assert bob.channel.phase is (ChannelLifecycle.FORCE_CLOSED if is_funded else ChannelLifecycle.FORGOTTEN)


def test_its_own_channel_reestablish_still_ends_the_wait():
    pair = restarted(is_funded=True)
    answer_with_an_error(pair.bob)
    pair.reconnect()
    pair.deliver(pair.alice)
    assert pair.bob.told(fx.PublishTx)


def test_a_force_close_of_our_own_still_asks_the_peer():
    bob = restarted(is_funded=True).bob
    bob.do(StartForceClose(5, "closed by the operator"))
    bob.do(PeerConnected(FEATURES))
    assert bob.sent(bolt2.ChannelReestablish)
