"""Confirmation depth and `to_self_delay` grow with the channel's size."""

import pytest

from node.channel.caution import delay, depth
from node.channel.parameters import Policy

BTC = 100_000_000


@pytest.mark.parametrize(
    ("funding_sat", "blocks", "delay_blocks"),
    [(10_000, 6, 144), (BTC // 5, 6, 144), (BTC, 6, 201), (2 * BTC, 10, 403), (10 * BTC, 48, 2_016)],
)
# bolt2.open_channel.our_delay, bolt2.accept_channel.our_depth
def test_depth_and_delay_grow_with_the_channel(funding_sat, blocks, delay_blocks):
    assert (depth(funding_sat, 6), delay(funding_sat, 144)) == (blocks, delay_blocks)


def test_what_we_ask_for_we_would_accept():
    policy = Policy()
    assert depth(policy.max_funding_sat, 6) <= policy.max_minimum_depth
    assert delay(policy.max_funding_sat, 144) <= policy.max_to_self_delay
