"""Reconnections after a cooperative close is signed. Whoever hangs up takes the other channels offline too."""

import pytest
from channel_pair import HEIGHT, SIMPLE_CLOSE, Pair
from msgspec.structs import replace

from node.channel.closing.model import ClosingFeerates
from node.channel.closing.shutdown import RAISE_BLOCKS
from node.channel.effects import CommandReply, DisconnectPeer
from node.channel.events import FundingSpent, MessageReceived, NewBlock, StartMutualClose
from node.channel.model import ChannelLifecycle
from node.wire import bolt1, bolt2


@pytest.mark.parametrize(("height", "reestablishes"), [(0, 1), (HEIGHT + 7, 0)])
def test_a_close_that_has_confirmed_is_not_reestablished(height, reestablishes):
    """Core Lightning hangs up at a message about a channel that it knows to be closed."""
    pair = Pair().ready()
    alice = pair.alice
    alice.do(StartMutualClose(2, alice.channel.shutdown_script, ClosingFeerates(1_000, 500, 2_000)))
    pair.settle()
    alice.do(FundingSpent(alice.channel.closing.txs[-1], height))
    pair.disconnect()
    pair.reconnect()
    pair.settle()
    assert len(alice.sent(bolt2.ChannelReestablish)) == reestablishes
    assert alice.channel.phase is ChannelLifecycle.CLOSING
    assert not alice.sent(bolt1.Warning)


def test_a_peer_that_has_forgotten_the_channel_before_its_close_confirms_stays_connected():
    """LDK answers with a channel_reestablish of zeros and an error, on every connection."""
    pair = Pair().ready()
    alice = pair.alice
    alice.do(StartMutualClose(2, b"", ClosingFeerates(1_000, 500, 2_000)))
    pair.settle()
    signed, channel_id = alice.channel.closing.txs, alice.channel.channel_id
    pair.disconnect()
    pair.reconnect()
    alice.do(MessageReceived(bolt2.ChannelReestablish(channel_id, 0, 0, b"\1" * 32, b"\2" * 33)))
    alice.do(MessageReceived(bolt1.Error(channel_id, b"No such channel")))
    assert not alice.told(DisconnectPeer)
    assert not alice.sent(bolt1.Warning | bolt1.Error)
    assert (alice.channel.phase, alice.channel.closing.txs) == (ChannelLifecycle.CLOSING, signed)


@pytest.mark.parametrize("by_operator", [False, True])
def test_a_closing_complete_that_stays_unanswered_does_not_prevent_rbf(by_operator):
    """Eclair answers with a warning if it has signed one in the last three blocks."""
    pair = Pair(features=SIMPLE_CLOSE).ready()
    alice = pair.alice
    alice.do(StartMutualClose(2, b"", ClosingFeerates(1_000, 500, 9_000)))
    pair.settle()
    pair.disconnect()
    pair.reconnect()
    pair.settle(until=lambda: alice.channel.closing.offer is not None)
    unanswered, height = alice.channel.closing.offer, alice.channel.height + RAISE_BLOCKS
    alice.policy = replace(alice.policy, close_feerate_per_kw=1_000 if by_operator else 4_000)
    alice.do(NewBlock(unanswered.locktime + 3))
    alice.do(StartMutualClose(3, b"", ClosingFeerates(4_000, 500, 9_000)))
    assert "has not answered" in alice.told(CommandReply)[-1].error
    for end in pair.ends:
        end.do(NewBlock(height))
    if by_operator:
        assert not alice.told(DisconnectPeer)
        alice.do(StartMutualClose(3, b"", ClosingFeerates(4_000, 500, 9_000)))
    assert alice.told(DisconnectPeer)
    assert alice.sent(bolt2.ClosingComplete)[-1] == unanswered  # bolt2.closing_complete.our_next
    pair.disconnect()
    pair.reconnect()
    pair.settle()
    assert pair.bob.sent(bolt2.ClosingSig)[-1].fee_satoshis == 4 * unanswered.fee_satoshis
