"""Which routing policy applies to a channel, and how long the previous one is honoured."""

import pytest

from node.channel.deadlines import MIN_DELTA_BLOCKS
from node.errors import Refused
from node.payment import routing_policy
from node.payment.routing_policy import (
    HONOURED_FOR_S,
    MAX_PREVIOUS_POLICIES,
    ChannelRoutingPolicy,
    PolicyHistory,
    PolicyLevel,
    PolicyOverride,
    RoutingFees,
)

CONFIGURED = PolicyOverride(base_msat=1_000, ppm=200, cltv_delta=80)
CHEAP, DEAR = (
    ChannelRoutingPolicy(base_msat=1_000, ppm=10, cltv_delta=80),
    ChannelRoutingPolicy(base_msat=2_000, ppm=20, cltv_delta=140),
)
NOTHING = PolicyOverride()


def test_each_field_comes_from_the_most_specific_override():
    places = (
        PolicyOverride(ppm=0),
        PolicyOverride(ppm=5, base_msat=0),
        PolicyOverride(cltv_delta=100),
        CONFIGURED,
    )
    assert routing_policy.resolve(places) == ChannelRoutingPolicy(base_msat=0, ppm=0, cltv_delta=100)
    assert routing_policy.sources(places) == {
        "ppm": PolicyLevel.CHANNEL,
        "base_msat": PolicyLevel.PEER,
        "cltv_delta": PolicyLevel.NODE,
    }
    assert set(routing_policy.sources((NOTHING, NOTHING, NOTHING, CONFIGURED)).values()) == {
        PolicyLevel.CONFIGURATION
    }


def test_a_replaced_policy_is_honoured_for_ten_minutes():  # bolt7.channel_update.former
    history = PolicyHistory(CHEAP).change(DEAR, 1_000.0)
    assert history.honoured(1_000.0) == (DEAR, CHEAP)
    assert history.honoured(999.0) == (DEAR,), "a clock that was set back honours nothing for ever"
    assert history.former_until_s(1_001.0) == (end_s := 1_000.0 + HONOURED_FOR_S)
    assert history.honoured(end_s) == (DEAR,)
    assert history.former_until_s(end_s) is None


def test_so_are_all_that_were_tried_in_that_time():
    """Who sets the rate, and a minute later the base fee, has payers who know neither."""
    history = PolicyHistory(CHEAP).change(DEAR, 1_000.0)
    for number in range(3):
        history = history.change(
            ChannelRoutingPolicy(base_msat=number, ppm=7, cltv_delta=80), 1_060.0 + number
        )
    assert {CHEAP, DEAR} < set(history.honoured(1_100.0))
    assert CHEAP not in history.honoured(1_000.0 + HONOURED_FOR_S)
    for number in range(2 * MAX_PREVIOUS_POLICIES):
        history = history.change(ChannelRoutingPolicy(base_msat=number, ppm=8, cltv_delta=80), 1_100.0)
    assert len(history.former) == MAX_PREVIOUS_POLICIES


def test_what_is_set_again_is_no_change():
    history = PolicyHistory(CHEAP)
    assert history.change(CHEAP, 5.0) is history


def test_a_shorter_delta_counts_at_once_and_none_is_too_short_for_us():
    assert (
        routing_policy.least_delta(PolicyHistory(DEAR).change(CHEAP, 1_000.0).honoured(1_000.0))
        == CHEAP.cltv_delta
    )
    old = ChannelRoutingPolicy(base_msat=0, ppm=0, cltv_delta=10)  # of a release that allowed it
    assert routing_policy.least_delta((DEAR, old)) == MIN_DELTA_BLOCKS


@pytest.mark.parametrize(
    ("setting", "says"),
    [
        (PolicyOverride(ppm=1 << 32), "ppm: 0 to 4294967295"),
        (PolicyOverride(cltv_delta=MIN_DELTA_BLOCKS - 1), f"cltv_delta: {MIN_DELTA_BLOCKS} to 2016"),
        (PolicyOverride(inbound_discount_ppm=1 << 31), "inbound_discount_ppm: 0 to 2147483647"),
        (
            PolicyOverride(htlc_minimum_msat=5, htlc_maximum_msat=4),
            "htlc_maximum_msat: 4 is below .* at least 5",
        ),
        (PolicyOverride(htlc_maximum_msat=0), "htlc_maximum_msat: 0 is below .* at least 1"),
    ],
)
def test_what_can_t_be_announced_is_refused_by_name(setting, says):
    with pytest.raises(Refused, match=says):
        routing_policy.check(setting)


def test_a_fee_rounds_down():  # bolt7.fees.accepted
    assert RoutingFees(1_000, 333).of_msat(10_000) == 1_003
