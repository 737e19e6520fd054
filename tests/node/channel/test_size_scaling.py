"""Confirmation depth and `to_self_delay` grow with the channel's size."""

import pytest

from node.channel.parameters import ChannelAcceptanceLimits
from node.channel.size_scaling import scaled_minimum_depth, scaled_to_self_delay

BTC = 100_000_000


@pytest.mark.parametrize(
    ("funding_sat", "blocks", "delay_blocks"),
    [(10_000, 6, 144), (BTC // 5, 6, 144), (BTC, 6, 201), (2 * BTC, 10, 403), (10 * BTC, 48, 2_016)],
)
# bolt2.open_channel.our_delay, bolt2.accept_channel.our_depth
def test_depth_and_delay_grow_with_the_channel(funding_sat, blocks, delay_blocks):
    assert (scaled_minimum_depth(funding_sat, 6), scaled_to_self_delay(funding_sat, 144)) == (
        blocks,
        delay_blocks,
    )


def test_scaled_depth_and_delay_are_within_our_own_limits():
    policy = ChannelAcceptanceLimits()
    assert scaled_minimum_depth(policy.max_funding_sat, 6) <= policy.max_minimum_depth
    assert scaled_to_self_delay(policy.max_funding_sat, 144) <= policy.max_to_self_delay
