"""The feerates of commitments that we pay for stay within what Core Lightning and LND accept on mainnet."""

import pytest
from channel_pair import HEIGHT, ONION, Pair

from node.channel.events import Add, ProposeFeerate
from node.channel.feerates import FeeEstimates, for_opening, for_update
from node.channel.parameters import ChannelAcceptanceLimits
from node.channel.views import cost_msat

VB = 250  # sat/kw in one sat/vB
LND_FEE_EXPOSURE_MSAT = 500_000_000


@pytest.mark.parametrize("anchors", [True, False])
@pytest.mark.parametrize(
    ("normal", "slow", "floor"), [(2, 2, 1), (30, 30, 1), (30, 5, 1), (60, 15, 15), (400, 300, 40)]
)
def test_core_lightning_accepts_our_first_feerate(normal, slow, floor, anchors):
    rate = for_opening(FeeEstimates(normal * VB, slow * VB, floor * VB), anchors=anchors)
    assert max(floor, slow / 2) * VB <= rate <= normal * VB


def test_with_anchors_a_short_spike_is_left_to_cpfp():
    assert for_opening(FeeEstimates(80 * VB, 4 * VB, VB), anchors=True) == 10 * VB


@pytest.mark.parametrize(
    ("now", "market", "wanted"),
    [
        pytest.param(
            25, FeeEstimates(60 * VB, 16 * VB, 15 * VB), None, id="the spike ebbs, mempools are still full"
        ),
        pytest.param(
            50, FeeEstimates(60 * VB, 16 * VB, 15 * VB), 30, id="a fall stays well above our mempool's floor"
        ),
        pytest.param(50, FeeEstimates(60 * VB, 40 * VB, VB), 30, id="and near the slow estimate"),
        pytest.param(50, FeeEstimates(8 * VB, 2 * VB, VB), 8, id="mempools have drained"),
        pytest.param(50, FeeEstimates(10 * VB, None, VB), None, id="bitcoind has no estimates"),
        pytest.param(10, FeeEstimates(60 * VB, 20 * VB, 20 * VB), 40, id="the floor rises"),
        pytest.param(10, FeeEstimates(11 * VB, 11 * VB, 11 * VB), 11, id="the floor rises a little"),
        pytest.param(10, FeeEstimates(60 * VB, 60 * VB, VB), None, id="the commitment is relayed as it is"),
    ],
)
def test_an_update_follows_the_mempool(now, market, wanted):
    channel = Pair().ready(feerate_per_kw=now * VB).alice.channel
    assert for_update(channel, market, ChannelAcceptanceLimits()) == (wanted and wanted * VB)


def test_a_small_channel_full_of_htlcs_does_not_lower_its_feerate_in_a_spike():
    pair = Pair().ready(funding_sat=100_000, push_msat=0, feerate_per_kw=40 * VB)
    for seed in range(8):
        pair.add(pair.alice, 1_000_000, seed)
    pair.settle()
    assert (
        for_update(pair.alice.channel, FeeEstimates(200 * VB, 80 * VB, 38 * VB), ChannelAcceptanceLimits())
        is None
    )


def test_neither_htlcs_nor_a_feerate_take_a_commitment_over_the_fee_exposure_that_lnd_allows():
    pair = Pair().ready(funding_sat=16_000_000, feerate_per_kw=400 * VB)
    alice = pair.alice
    replies = [alice.do(Add(n, 1_000_000, bytes(32), HEIGHT + 200, ONION))[-1] for n in range(25)]
    assert "450,000 sat" in replies[-1].error
    alice.do(ProposeFeerate(600 * VB))
    pair.settle()
    rate, count = alice.channel.local_commit.feerate_per_kw, len(alice.channel.offered)
    assert 0.85 * LND_FEE_EXPOSURE_MSAT < cost_msat(alice.channel, rate, count) < LND_FEE_EXPOSURE_MSAT
