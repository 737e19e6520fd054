"""Coin selection for fee bumps."""

import random

from node.bitcoin.fees import DUST_P2WPKH_SAT
from node.feebump.claim_fees import fee_sat, paced
from node.feebump.fee_inputs import (
    MAX_CHANGE_OUTPUTS,
    MAX_INPUTS,
    CandidateUtxo,
    FeeRequirement,
    select,
)

P2WPKH = b"\0\x14" + bytes(20)


def utxos(*amounts_sat, **ancestors):
    return [
        CandidateUtxo((bytes([n]) * 32, n), sat, P2WPKH, **ancestors) for n, sat in enumerate(amounts_sat)
    ]


def need(feerate_per_kw=10_000, **changes):
    return FeeRequirement(**{"weight": 706, "feerate_per_kw": feerate_per_kw, "max_fee_sat": 10**6} | changes)


def test_the_smallest_utxo_that_suffices_is_taken():
    chosen = select(need(), (), utxos(5_000, 10**8, 20_000, 10**6))
    assert [each.sat for each in chosen.inputs] == [20_000]
    assert chosen.fee_sat == 11_020


def test_a_wallet_that_cannot_reach_the_target_pays_what_it_has():
    chosen = select(need(250_000), (), utxos(12_000, 8_000, 400))
    assert (chosen.fee_sat, chosen.change_sat) == (20_000, ()), "the smallest would lower the feerate"
    assert chosen.feerate_per_kw == 16_000


def test_a_child_keeps_one_output():
    chosen = select(need(250_000, needs_change=True), (), utxos(12_000))
    assert chosen.change_sat == (DUST_P2WPKH_SAT,)


def test_a_slow_unconfirmed_parent_is_paid_for():
    chosen = select(need(), (), utxos(10**6, ancestor_weight=1_000, ancestor_fee_sat=1_000))
    assert chosen.fee_sat == 11_020 + 9_000


def test_a_confirmed_utxo_goes_before_a_better_fitting_unconfirmed_one():
    free = [*utxos(20_000, ancestor_weight=600, ancestor_fee_sat=9_000), *utxos(0, 10**8)[1:]]
    assert [each.sat for each in select(need(), (), free).inputs] == [10**8]


def test_change_is_split_only_where_the_parts_are_useful():
    assert len(select(need(change_outputs=50), (), utxos(10**8)).change_sat) == MAX_CHANGE_OUTPUTS
    assert len(select(need(change_outputs=50), (), utxos(70_000)).change_sat) == 2


def test_an_empty_wallet_selects_nothing():
    assert select(need(), (), []) is None


def test_selections_keep_their_bounds():
    draw = random.Random(1)
    for _ in range(500):
        coins = utxos(*(int(10 ** draw.uniform(2.5, 7)) for _ in range(draw.randrange(1, 30))))
        kept, free = coins[: draw.randrange(2)], coins[1:]
        asked = need(
            int(10 ** draw.uniform(2.5, 5.4)),
            max_fee_sat=draw.randrange(1_000, 300_000),
            needs_change=draw.random() < 0.5,
            change_outputs=draw.randrange(1, 12),
        )
        chosen = select(asked, kept, free)
        if chosen is None:
            assert not kept
            assert not free
            continue
        assert set(kept) <= set(chosen.inputs)
        assert len(set(chosen.inputs)) == len(chosen.inputs) <= MAX_INPUTS
        assert all(sat >= DUST_P2WPKH_SAT for sat in chosen.change_sat)
        assert chosen.change_sat or not asked.needs_change
        # change below the dust limit goes to the fee, with the weight of its output
        most_sat = (
            min(asked.max_fee_sat, fee_sat(asked.feerate_per_kw, chosen.weight + 124)) + DUST_P2WPKH_SAT
        )
        assert chosen.fee_sat <= most_sat


def test_a_late_first_bid_starts_near_the_estimate_and_grows_with_each_block():
    rates = [paced(200_000, 250, 0, is_next_block=False)]
    assert paced(200_000, 250, rates[0], is_next_block=False) == rates[0]
    while rates[-1] < 200_000:
        rates.append(paced(200_000, 250, rates[-1], is_next_block=True))
    assert rates == [1_250, 5_000, 20_000, 80_000, 200_000]
