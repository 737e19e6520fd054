"""The forecast of force closes, on random channels and wallets."""

from random import Random

import pytest
from msgspec.structs import replace

from node.feebump.fee_inputs import CandidateUtxo
from node.feebump.forecast import ForecastClose, ForecastHtlc, ForecastWallet, forecast
from node.feebump.planner.model import PlannerUtxo
from node.feebump.planner.pool import CHANGE_SCRIPT

HEIGHT = 800_000


def finished(work):
    while True:
        try:
            next(work)
        except StopIteration as end:
            return end.value


def coins(*amounts_sat):
    return [PlannerUtxo(CandidateUtxo((b"coin", n), sat, CHANGE_SCRIPT)) for n, sat in enumerate(amounts_sat)]


def close(rng, number, count):
    expiries = [(HEIGHT + rng.randrange(25, 400), rng.random() < 0.5) for _ in range(count)]
    htlcs = [
        ForecastHtlc(
            payment=(number, n),
            sat=int(10 ** rng.uniform(3.5, 6.5)),
            deadline_height=expiry + 56 * is_offered,
            locktime=expiry * is_offered,
        )
        for n, (expiry, is_offered) in enumerate(expiries)
    ]
    weight = 1_124 + 172 * count
    return ForecastClose(
        channel_id=b"%d" % number,
        is_ours=rng.random() < 0.7,
        is_open=number % 2 == 1,
        has_anchor=True,
        weight=weight,
        fee_sat=weight * 5 // 2,
        balance_sat=rng.randrange(2_000_000),
        htlcs=tuple(htlcs),
    )


@pytest.mark.parametrize("seed", range(40))
def test_the_deposit_prevents_what_can_be_prevented(seed):
    rng = Random(seed)
    closes = [close(rng, n, rng.randrange(6)) for n in range(rng.randrange(1, 12))]
    amounts = [int(10 ** rng.uniform(3, 6.3)) for _ in range(rng.randrange(5))]
    rate = rng.choice([5_000, 25_000, 50_000, 150_000])
    found = finished(forecast(closes, ForecastWallet(coins=coins(*amounts)), HEIGHT, rate))
    assert sum(each.wallet_sat for each in found.costs.values()) <= sum(amounts)
    assert found.unavoidable_sat <= found.lost_sat <= sum(h.sat for each in closes for h in each.htlcs)
    assert bool(found.deposit_sat) == (found.lost_sat > found.unavoidable_sat)
    if found.deposit_sat:
        after = finished(
            forecast(closes, ForecastWallet(coins=coins(*amounts, found.deposit_sat)), HEIGHT, rate)
        )
        assert after.lost_sat <= found.unavoidable_sat


def test_a_utxo_whose_parent_pays_too_little_is_worth_less():
    due = ForecastHtlc(payment=1, sat=900_000, deadline_height=HEIGHT + 100)
    closes = [replace(close(Random(0), 0, 1), is_ours=True, htlcs=(due,))]
    (coin,) = coins(200_000)
    child = PlannerUtxo(
        replace(coin.utxo, ancestor_weight=4_000, ancestor_fee_sat=1_000), 1, frozenset([b"coin"])
    )
    lost = [
        finished(forecast(closes, ForecastWallet(coins=[each]), HEIGHT, 50_000)).lost_sat
        for each in (coin, child)
    ]
    assert lost == [0, 900_000]


def test_a_confirmed_commitment_of_the_peer_costs_only_the_sweep():
    confirmed = ForecastClose(
        channel_id=b"c", is_ours=False, has_anchor=False, is_confirmed=True, balance_sat=400_000
    )
    cost = finished(forecast([confirmed], ForecastWallet(coins=[]), HEIGHT, 25_000)).costs[b"c"]
    assert cost.fee_sat == cost.sweep_sat > 0
