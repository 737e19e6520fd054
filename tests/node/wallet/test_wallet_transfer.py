"""Which coins move from bitcoind's wallet, and when."""

import pytest

from node.wallet.transfer import MAX_INPUTS, first_part, sweep

FEERATE_PER_KW, RESERVE_SAT = 2_500, 20_000


def coins(*amounts_sat):
    return {(bytes(32), n): sat for n, sat in enumerate(amounts_sat)}


@pytest.mark.parametrize(
    ("amounts_sat", "spent_sat", "sent_sat"),
    [
        ((900_000, 25_000, 60_000), [60_000, 900_000], 960_000),
        ((15_000,) * 4, [15_000, 15_000], 30_000),
        ((900_000,), [900_000], 450_000),
        ((900_000, 5_000), [900_000], 450_000),
        ((12_000, 11_000), [11_000, 12_000], 11_500),
    ],
)
def test_both_wallets_have_a_reserve_while_the_first_part_is_unconfirmed(amounts_sat, spent_sat, sent_sat):
    held = coins(*amounts_sat)
    part = first_part(held, RESERVE_SAT, FEERATE_PER_KW)
    assert (sorted(held[each] for each in part.coins), part.sat) == (spent_sat, sent_sat)


def test_dust_stays_and_no_fee_takes_more_than_half():
    assert sweep(coins(50_000, 546, 1_000), FEERATE_PER_KW).sat == 50_000
    assert sweep(coins(50_000), 40_000) is None
    assert sweep({}, FEERATE_PER_KW) is None
    assert first_part(coins(5_000), RESERVE_SAT, FEERATE_PER_KW) is None


def test_a_large_wallet_moves_in_several_transactions():
    assert len(sweep(coins(*[10_000] * 500), FEERATE_PER_KW).coins) == MAX_INPUTS
