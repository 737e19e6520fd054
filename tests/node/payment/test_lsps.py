"""The arithmetic of LSPS2, and the parsers of all three protocols on bytes of any kind."""

from contextlib import suppress

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from node.errors import MalformedMessage
from node.payment.lsps import lsps1, lsps2, rpc

KINDS = (lsps2.Lsps2GetInfoRequest, lsps2.Lsps2BuyRequest, lsps1.CreateOrder, lsps1.GetOrder)
NAMES = st.sampled_from(
    [name for kind in (*KINDS, lsps2.OpeningFeeParams, rpc.LspsResponse) for name in kind.__struct_fields__]
)
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=8),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(NAMES, inner, max_size=4),
    max_leaves=6,
)


@pytest.mark.parametrize(
    ("amount_msat", "fee_msat"), [(42_000, 546_000), (10**9, 1_200_000), (10**9 + 1, 1_200_001)]
)
def test_the_fee_is_rounded_up_and_has_a_floor(amount_msat, fee_msat):
    # blip52.fee.formula
    assert lsps2.opening_fee_msat(amount_msat, 546_000, 1_200) == fee_msat


@given(
    st.lists(st.integers(1, 10_000), min_size=1, max_size=5), st.integers(0, 20_000), st.integers(1, 1_000)
)
def test_the_whole_fee_is_withheld_and_every_part_keeps_the_minimum(amounts_msat, fee_msat, minimum_msat):
    # blip52.forward.minimum
    shares = lsps2.withhold(amounts_msat, fee_msat, minimum_msat)
    if min(amounts_msat) < minimum_msat or sum(amounts_msat) - fee_msat < minimum_msat * len(amounts_msat):
        assert shares is None
    else:
        assert sum(shares) == fee_msat
        assert all(
            0 <= share <= each - minimum_msat for share, each in zip(shares, amounts_msat, strict=True)
        )


@given(st.binary(max_size=40) | VALUES.map(msgspec.json.encode))
def test_any_payload_is_a_message_or_malformed(payload):
    with suppress(MalformedMessage):
        assert isinstance(rpc.parse(payload), rpc.LspsRequest | rpc.LspsResponse)


@given(st.dictionaries(NAMES, VALUES, max_size=3), st.sampled_from(KINDS))
def test_any_parameters_are_taken_or_get_an_error_that_can_be_sent(params, kind):
    try:
        answer = rpc.result(1, {"taken": rpc.params_of(rpc.parse(rpc.request("id", "m", params)), kind)})
    except rpc.LspsRefused as refusal:
        answer = rpc.error(1, refusal)
    response = rpc.parse(answer)
    assert response.result or response.error.code == rpc.LspsErrorCode.INVALID_PARAMS


def test_times_before_1970_and_at_the_ends_of_the_calendar_are_read():
    texts = ("0001-01-01T00:00:00+23:59", "1969-12-31T23:59:59.000Z", "9999-12-31T23:59:59-23:59")
    assert [rpc.time_of(text) > 0 for text in texts] == [False, False, True]
