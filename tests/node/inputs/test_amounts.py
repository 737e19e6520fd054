"""Amounts as people write them."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from node.errors import Invalid
from node.inputs.amounts import MAX_MSAT, parse_field, parse_msat, parse_sat


@pytest.mark.parametrize(
    ("text", "msat"),
    [
        *[
            (text, 10**9)
            for text in ("1000000", "1,000,000", "1_000_000", "1 000 000", "1\u202f000\u202f000")
        ],
        *[
            (text, 10**9)
            for text in ("1'000'000", "1.000.000", "1M", "1M sat", "1000k", "0.01btc", ".01 BTC")
        ],
        *[(text, 21_000) for text in ("21", " 21\n", "21sat", "21 sats", "21 Satoshis", "021", "21.0")],
        ("50,000", 50_000_000),
        ("1,234.567", 1_234_567),
        ("1,500 msat", 1_500),
        ("1.5sat", 1_500),
        ("1.250M", 1_250_000_000),
        ("1.500k", 1_500_000),
        ("0.29btc", 29 * 10**9),  # 28999999999.999996 as a float
        ("0", 0),
    ],
)
def test_amount_is_parsed(text, msat):
    assert parse_msat(text, "amount") == msat


@pytest.mark.parametrize(
    ("text", "one", "other"),
    [
        ("50.000", "50,000 sat", "50 sat"),
        ("1.500 sat", "1,500 sat", "1,500 msat"),
        ("1,000btc", "100,000,000,000 sat", "100,000,000 sat"),
        ("1,5M", "1.5M", "15M"),
        ("0.001", "0.001sat", "0.001btc"),
        ("5m", "5M", "5msat"),
        ("5Msat", "5M", "5msat"),
    ],
)
def test_ambiguous_amount_is_refused_with_both_readings(text, one, other):
    with pytest.raises(Invalid, match=f"^amount: .*{one} or {other}"):
        parse_msat(text, "amount")


@pytest.mark.parametrize(
    "text",
    [
        "",
        "-5",
        "1e6",
        "nan",
        "0x10",
        "1,00,0",
        "\u0665",
        "5 EUR",
        "0.5msat",
        "1mBTC",
        "21000001btc",
        "9" * 5_000,
    ],
    ids=lambda text: text[:12],
)
def test_other_text_is_refused(text):
    with pytest.raises(Invalid, match=r"^amount: "):
        parse_msat(text, "amount")


def test_a_name_that_ends_in_a_unit_gives_the_unit():
    assert parse_msat("0.5", "--base-sat") == 500
    assert parse_field("2k", "fees.base_msat") == parse_field("2k", "funding_sat") == 2_000
    assert parse_field("2sat", "amount_msat[1]") == 2_000
    assert parse_field("2k", "description") is None


def test_on_chain_amounts_are_whole():
    with pytest.raises(Invalid, match="whole number of satoshis"):
        parse_sat("1500msat", "amount")


@given(st.integers(0, MAX_MSAT // 1_000))
def test_printed_satoshis_are_read_back(sat):
    assert parse_sat(f"{sat:,}", "amount") == parse_sat(f"{sat:,} sat", "amount") == sat


@given(st.text("0123456789.,_' kMmsatbc", max_size=12))
def test_any_text_is_parsed_or_refused(text):
    try:
        msat = parse_msat(text, "amount")
    except Invalid:
        return
    assert 0 <= msat <= MAX_MSAT
