"""Core Lightning hangs up at a message about a channel that it knows to be closed, and takes the other channels offline."""

import pytest
from channel_pair import HEIGHT, Pair

from node.channel.closing.model import ClosingFeerates
from node.channel.events import FundingSpent, StartMutualClose
from node.channel.model import ChannelLifecycle
from node.wire import bolt1, bolt2


@pytest.mark.parametrize(("height", "reestablishes"), [(0, 1), (HEIGHT + 7, 0)])
def test_a_close_that_has_confirmed_is_not_reestablished(height, reestablishes):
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
