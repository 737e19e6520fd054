"""Which commitment_signed may wait for more updates."""

import pytest
from channel_pair import Pair, params

from node.channel.closing.model import ClosingFeerates
from node.channel.events import ProposeFeerate, StartMutualClose
from node.channel.pacing import DELAY_PER_KEPT_HTLC_S, MAX_LINGERING, MAX_SIGNING_DELAY_S, signing_delay_s

SMALL_MSAT = 1_000_000


def holding(count, amount_msat=SMALL_MSAT, **opening):
    """Alice has offered so many, and Bob has decided none."""
    pair = Pair().ready(**opening)
    for _ in range(count):
        pair.add(pair.alice, amount_msat)
    pair.settle()
    return pair


def test_a_new_htlc_waits_only_for_the_sake_of_those_that_would_be_signed_again():
    for kept, wait_s in ((0, 0.0), (5, 5 * DELAY_PER_KEPT_HTLC_S), (52, MAX_SIGNING_DELAY_S)):
        pair = holding(kept, bob=params("bob", max_accepted_htlcs=200))
        pair.add(pair.alice, SMALL_MSAT)
        assert signing_delay_s(pair.alice.channel) == wait_s


def test_nothing_waits_once_half_of_the_slots_are_taken():
    pair = holding(5, bob=params("bob", max_accepted_htlcs=11))
    pair.add(pair.alice, SMALL_MSAT)
    assert signing_delay_s(pair.alice.channel) == 0


def test_a_batch_larger_than_the_pending_htlcs_is_signed_at_once():
    pair = holding(2)
    for _ in range(6):
        pair.add(pair.alice, SMALL_MSAT)
    assert signing_delay_s(pair.alice.channel) == 0


def test_clearing_a_fulfilled_htlc_may_wait_on_both_sides():
    pair = holding(1)
    pair.fulfill(pair.bob, 0)
    assert signing_delay_s(pair.bob.channel) == MAX_SIGNING_DELAY_S
    pair.settle(until=lambda: pair.alice.channel.wants_to_sign)
    assert signing_delay_s(pair.alice.channel) == MAX_SIGNING_DELAY_S


def test_a_failure_does_not_wait():
    pair = holding(1)
    pair.fail(pair.bob, 0)
    assert signing_delay_s(pair.bob.channel) == 0


@pytest.mark.parametrize(
    ("count", "amount_msat", "slots"),
    [(MAX_LINGERING + 1, SMALL_MSAT, 30), (1, 20_000_000, 30), (2, SMALL_MSAT, 3)],
    ids=["many", "much", "few slots"],
)
def test_clearing_does_not_wait_where_that_would_cost(count, amount_msat, slots):
    pair = holding(count, amount_msat, bob=params("bob", max_accepted_htlcs=slots))
    for htlc_id in range(count):
        pair.fulfill(pair.bob, htlc_id)
    assert signing_delay_s(pair.bob.channel) == 0


@pytest.mark.parametrize(
    "event",
    [ProposeFeerate(3_000), StartMutualClose(1, b"", ClosingFeerates(2_500, 253, 10_000))],
    ids=["update_fee", "shutdown"],
)
def test_nothing_waits_beside_a_fee_update_or_a_shutdown(event):
    pair = holding(5)
    pair.add(pair.alice, SMALL_MSAT)
    pair.alice.do(event)
    assert signing_delay_s(pair.alice.channel) == 0
