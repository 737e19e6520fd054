"""What the fee planner is told about a channel that has several fundings."""

from types import SimpleNamespace

import pytest
from splice_pair import SplicePair, confirm

from node.bitcoin.transaction import parse, txid_of
from node.channel import events as ev
from node.feebump.requests import commitment_of, unconfirmed_commitment


@pytest.mark.parametrize("amount_sat", [200_000, -100_000])
def test_the_fee_of_a_commitment_on_a_splice_that_is_not_locked(amount_sat):
    pair = SplicePair()
    alice, bob, before_sat = pair.alice, pair.bob, pair.alice.channel.funding_sat
    splice = pair.splice(alice, amount_sat)
    bob.remember()
    (funding,) = alice.candidates
    tx = bob.commitments[txid_of(splice), bob.channel.local_commit.number]
    confirm(alice, splice, alice.channel.height + 1)
    alice.do(ev.FundingSpent(tx, 0, funding.outpoint))

    request = commitment_of(unconfirmed_commitment(SimpleNamespace(channel=alice.channel, keys=alice.keys)))

    assert funding.sat != before_sat
    assert request.fee_sat == funding.sat - sum(each.sat for each in parse(tx).outputs)
