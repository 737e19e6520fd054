"""Which routing policy applies to a channel, and how long the previous one is honoured."""

import pytest

from node.channel.deadlines import MIN_DELTA_BLOCKS
from node.errors import Refused
from node.payment import terms
from node.payment.terms import HONOURED_FOR_S, MAX_FORMER, Fees, History, Setting, Source, Terms

CONFIGURED = Setting(base_msat=1_000, ppm=200, cltv_delta=80)
CHEAP, DEAR = (
    Terms(base_msat=1_000, ppm=10, cltv_delta=80),
    Terms(base_msat=2_000, ppm=20, cltv_delta=140),
)
NOTHING = Setting()


def test_each_term_is_the_nearest_that_was_set():
    places = (Setting(ppm=0), Setting(ppm=5, base_msat=0), Setting(cltv_delta=100), CONFIGURED)
    assert terms.resolve(places) == Terms(base_msat=0, ppm=0, cltv_delta=100)
    assert terms.sources(places) == {
        "ppm": Source.CHANNEL,
        "base_msat": Source.PEER,
        "cltv_delta": Source.NODE,
    }
    assert set(terms.sources((NOTHING, NOTHING, NOTHING, CONFIGURED)).values()) == {Source.CONFIGURATION}


def test_terms_that_changed_are_honoured_for_ten_minutes():  # bolt7.channel_update.former
    history = History(CHEAP).change(DEAR, 1_000.0)
    assert history.honoured(1_000.0) == (DEAR, CHEAP)
    assert history.honoured(999.0) == (DEAR,), "a clock that was set back honours nothing for ever"
    assert history.former_until_s(1_001.0) == (end_s := 1_000.0 + HONOURED_FOR_S)
    assert history.honoured(end_s) == (DEAR,)
    assert history.former_until_s(end_s) is None


def test_so_are_all_that_were_tried_in_that_time():
    """Who sets the rate, and a minute later the base fee, has payers who know neither."""
    history = History(CHEAP).change(DEAR, 1_000.0)
    for number in range(3):
        history = history.change(Terms(base_msat=number, ppm=7, cltv_delta=80), 1_060.0 + number)
    assert {CHEAP, DEAR} < set(history.honoured(1_100.0))
    assert CHEAP not in history.honoured(1_000.0 + HONOURED_FOR_S)
    for number in range(2 * MAX_FORMER):
        history = history.change(Terms(base_msat=number, ppm=8, cltv_delta=80), 1_100.0)
    assert len(history.former) == MAX_FORMER


def test_what_is_set_again_is_no_change():
    history = History(CHEAP)
    assert history.change(CHEAP, 5.0) is history


def test_a_shorter_delta_counts_at_once_and_none_is_too_short_for_us():
    assert terms.least_delta(History(DEAR).change(CHEAP, 1_000.0).honoured(1_000.0)) == CHEAP.cltv_delta
    old = Terms(base_msat=0, ppm=0, cltv_delta=10)  # of a release that allowed it
    assert terms.least_delta((DEAR, old)) == MIN_DELTA_BLOCKS


@pytest.mark.parametrize(
    ("setting", "says"),
    [
        (Setting(ppm=1 << 32), "ppm: 0 to 4294967295"),
        (Setting(cltv_delta=MIN_DELTA_BLOCKS - 1), f"cltv_delta: {MIN_DELTA_BLOCKS} to 2016"),
        (Setting(inbound_discount_ppm=1 << 31), "inbound_discount_ppm: 0 to 2147483647"),
        (Setting(htlc_minimum_msat=5, htlc_maximum_msat=4), "htlc_maximum_msat: 4 is below .* at least 5"),
        (Setting(htlc_maximum_msat=0), "htlc_maximum_msat: 0 is below .* at least 1"),
    ],
)
def test_what_can_t_be_announced_is_refused_by_name(setting, says):
    with pytest.raises(Refused, match=says):
        terms.check(setting)


def test_a_fee_rounds_down():  # bolt7.fees.accepted
    assert Fees(1_000, 333).of_msat(10_000) == 1_003
