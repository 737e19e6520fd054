"""A zero-conf channel that is spliced before its first funding has confirmed."""

from msgspec.structs import replace
from splice_pair import SplicePair

from node.backend.chain.publisher import BroadcastAction, broadcast_action
from node.channel.events import FundingConflictConfirmed
from node.channel.model import ChannelLifecycle


def spliced():
    """The opener, and its first funding."""
    pair = SplicePair()
    for end in pair.ends:
        end.channel = replace(end.channel, minimum_depth=0, funding=replace(end.channel.funding, height=0))
    first = pair.alice.channel.funding
    pair.splice(pair.alice, 100_000)
    assert pair.alice.channel.splicing.index == 1
    return pair.alice, first


def test_its_first_funding_is_still_broadcast():
    alice, first = spliced()
    assert broadcast_action(first.txid, frozenset(), alice.channel) is BroadcastAction.SEND


def test_it_ends_when_its_first_funding_is_double_spent():
    alice, _ = spliced()
    alice.do(FundingConflictConfirmed())
    assert (alice.channel.phase, alice.published("commitment")) == (ChannelLifecycle.CLOSED, [])
