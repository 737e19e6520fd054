"""The models of LND's and Eclair's fee rules, against figures worked out by hand."""

import pytest

from lnsim.run.checks.sweeper_models import ModelClose, ModelHtlc, ModelMarket, eclair, lnd

HTLCS = (ModelHtlc(400_000, 0, 130),) * 2
CLOSE = ModelClose(height=100, weight=1_283, fee_sat=1_000, htlcs=HTLCS)


def market(taken_per_kw, estimate_per_kw):
    heights = range(100, 140)
    return ModelMarket(
        dict.fromkeys(heights, taken_per_kw), {height: {2: estimate_per_kw} for height in heights}
    )


def test_eclair_pays_a_right_estimate_for_the_package_and_for_each_htlc():
    outcome = eclair([CLOSE], market(10_000, 10_000))
    assert (outcome.fees_sat, outcome.lost_sat) == (20_000 - 1_000 + 2 * 11_020, 0)


def test_lnd_raises_the_childs_own_feerate_until_the_package_confirms():
    """One step of 14, from 10,000 to 250,000 sat/kw. Then both HTLCs go in one transaction, at the estimate."""
    child_sat = (10_000 + 240_000 / 14) * 0.717
    assert lnd([CLOSE], market(10_000, 10_000)).fees_sat == pytest.approx(child_sat + 17_660, abs=1)


def test_only_lnd_gets_past_an_estimate_that_is_far_too_low():
    low = market(20_000, 10_000)
    assert (lnd([CLOSE], low).lost_sat, eclair([CLOSE], low).lost_sat) == (0, 800_000)
