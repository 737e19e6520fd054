"""HTLCs that a close leaves out are failed while there is time, and none that it holds."""

import pytest
from channel_pair import ANCHORS, HEIGHT, Pair

from node.channel import commitments
from node.channel import effects as fx
from node.channel.events import FundingSpent, NewBlock, SignCommitment

MINED = HEIGHT + 10
COMMITTED, TRIMMED, SIGNED, UNSIGNED = range(4)


@pytest.fixture
def pair():
    """Alice has offered Bob HTLCs that got further or less far, and he has gone mute."""
    pair = Pair().ready(ANCHORS)
    pair.add(pair.alice, 10_000_000, COMMITTED)
    pair.add(pair.alice, 200_000, TRIMMED)
    pair.settle()
    pair.old = commitments.published(pair.bob.channel, pair.bob.keys)
    pair.add(pair.alice, 10_000_000, SIGNED)
    pair.alice.do(SignCommitment())
    while pair.alice.outbox:
        pair.deliver(pair.alice)
    pair.add(pair.alice, 10_000_000, UNSIGNED)
    return pair


@pytest.mark.parametrize(
    ("whose", "absent"),
    [("ours", [TRIMMED, SIGNED]), ("his", [TRIMMED, SIGNED]), ("his next", [TRIMMED])],
)
def test_what_the_commitment_on_the_chain_has_no_output_for(pair, whose, absent):  # bolt5.htlcs.absent_failed
    alice, bob = pair.ends
    tx = {
        "ours": lambda: commitments.published(alice.channel, alice.keys),
        "his": lambda: pair.old,
        "his next": lambda: commitments.published(bob.channel, bob.keys),
    }[whose]()
    alice.do(FundingSpent(tx, MINED))
    assert alice.told(fx.HtlcDropped) == [fx.HtlcDropped(UNSIGNED)]
    alice.do(NewBlock(MINED + 4))
    assert alice.told(fx.HtlcFailed) == [fx.HtlcFailed(TRIMMED, b"")], (
        "in no commitment at all; for the others another one may still take its place"
    )
    for height in (MINED + 5, MINED + 6):
        alice.do(NewBlock(height))
    assert alice.told(fx.HtlcFailed) == [fx.HtlcFailed(htlc_id, b"") for htlc_id in absent]
