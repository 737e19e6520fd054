"""JSON as LND's REST proxy writes and reads it."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from protobuf_messages import messages

from lndapi.codec.json_mapping import from_plain, to_plain
from lndapi.errors import LndError
from lndapi.protos import invoices_pb2
from lndapi.protos import lightning_pb2 as ln


@pytest.mark.parametrize("cls", [ln.Invoice, ln.QueryRoutesRequest, ln.Payment, ln.PolicyUpdateRequest])
@settings(max_examples=20)
@given(data=st.data())
def test_what_is_written_is_read_back(cls, data):
    message = data.draw(messages(cls))
    assert from_plain(cls, to_plain(message)) == message


def test_json_is_as_lnd_writes_it():
    shown = to_plain(ln.Invoice(r_hash=b"\xff\xfe", value=5, state=ln.Invoice.CANCELED, htlcs=[{}]))
    assert (shown["r_hash"], shown["value"], shown["state"], shown["memo"]) == ("//4=", "5", "CANCELED", "")
    assert (shown["blinded_path_config"], shown["htlcs"][0]["amp"], shown["features"]) == (None, None, {})
    assert to_plain(invoices_pb2.LookupInvoiceMsg()) == {"lookup_modifier": "DEFAULT"}
    assert to_plain(ln.CloseStatusUpdate()) == {}


def test_clients_write_json_in_many_ways():
    asked = {"valueMsat": 5.0, "r_hash": "__4", "state": 2, "memo": None, "unknown_but_empty": ""}
    assert from_plain(ln.Invoice, asked) == ln.Invoice(value_msat=5, r_hash=b"\xff\xfe", state="CANCELED")


@pytest.mark.parametrize(
    ("asked", "named"),
    [
        ({"value": "1.5"}, "value: a whole number"),
        ({"value": 2**63}, "value: a whole number"),
        ({"value": True}, "value: a whole number"),
        ({"r_hash": "a"}, "r_hash: base64"),
        ({"r_hash": "AA!AA"}, "r_hash: base64"),
        ({"state": "PAID"}, "state: one of OPEN"),
        ({"state": 1.5}, "state: one of OPEN"),
        ({"memo": 5}, "memo: text"),
        ({"value_msat": 1, "valueMsat": 2}, "value_msat and valueMsat: set only one"),
        ({"route_hints": {}}, "route_hints: a list"),
        (
            {"route_hints": [{"hop_hints": [{"chan_id": -1}]}]},
            "route_hints.hop_hints.chan_id: a whole number",
        ),
        ({"features": {"nine": {}}}, "features: an object is needed, under a valid key"),
        ({"amount": 5}, "amount: this call has no such field"),
        ({"route_hints": [{"hops": [1]}]}, "route_hints.hops: this call has no such field"),
        ([], "the body: an object"),
    ],
)
def test_a_wrong_field_is_named(asked, named):
    with pytest.raises(LndError, match=named):
        from_plain(ln.Invoice, asked)


def test_two_fields_of_a_oneof_are_refused():
    with pytest.raises(LndError, match=r"fee_limit\.fixed and fee_limit\.percent"):
        from_plain(ln.QueryRoutesRequest, {"fee_limit": {"fixed": 1, "percent": 2}})
