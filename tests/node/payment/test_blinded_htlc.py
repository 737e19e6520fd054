import json
from pathlib import Path

import pytest
from blinded_road import blinded_onion, opened_by, relayed_by
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from node.channel import events as ev
from node.crypto import sphinx
from node.crypto.hashes import sha256
from node.crypto.keys import public_key
from node.payment import relay
from node.payment.blinded_htlc import MAX_DUMMY_HOPS
from node.payment.blinded_path import make_path
from node.payment.htlc import HtlcKey
from node.payment.routing_policy import RoutingFees
from node.wire.blinding import EncryptedData, PaymentConstraints, PaymentRelay
from node.wire.bolt4 import HopPayload, InvalidOnionBlinding, PaymentData
from node.wire.codec import encode_tlvs

VECTOR = json.loads((Path(__file__).parents[2] / "vectors" / "bolt4_blinded_payment.json").read_bytes())
OURS, THEIRS, HASH = b"\1" * 32, b"\2" * 32, b"\3" * 32
FREE = PaymentRelay(0, 0, 0)
HOP = EncryptedData(short_channel_id=7, payment_relay=FREE)
h = bytes.fromhex


def test_the_payment_of_the_specification():
    alice, *hops = VECTOR["decrypt"]["hops"]
    add = ev.Add(0, 110_125, h(VECTOR["generate"]["associated_data"]), 749_150, h(alice["onion"]))
    add = replace(add, onion=opened_by(h(alice["node_privkey"]), add).next_onion)
    for hop in hops[:-1]:
        assert add.onion == h(hop["onion"])
        add = relayed_by(h(hop["node_privkey"]), add)
        assert add.path_key == h(hop["next_path_key"])
    assert (add.amount_msat, add.cltv_expiry, add.onion) == (100_000, 749_000, h(hops[-1]["onion"]))
    final = opened_by(h(hops[-1]["node_privkey"]), add)
    written = VECTOR["generate"]["full_route"]["hops"][-1]["tlvs"]["encrypted_recipient_data"]
    assert (final.blinded.path_id, final.payload.payment_data.total_msat) == (h(written["path_id"]), 150_000)


def added(*ours, amount_msat=1_000, **first):
    """Our hops, and then the recipient's if the last of ours relays."""
    hops = [(public_key(OURS), data) for data in ours]
    if ours[-1].path_id is None:
        hops.append((public_key(THEIRS), EncryptedData(path_id=b"id")))
    onion, _ = blinded_onion(make_path(HASH, hops), HASH, amount_msat, 100, first=first)
    return ev.Add(0, amount_msat, HASH, 500, onion)


DUMMY = EncryptedData(next_node_id=public_key(OURS), payment_relay=FREE)
FINAL = EncryptedData(path_id=b"ours")


@pytest.mark.parametrize(
    "add",
    [
        added(HOP, amt_to_forward=1),  # bolt4.blinded.records
        added(HOP, payment_metadata=b""),
        added(FINAL, payment_data=PaymentData(HASH, 1_000)),
        added(FINAL, keysend_preimage=HASH),
        added(FINAL, total_amount_msat=None),  # bolt4.blinded.final
        added(HOP, current_path_key=None),  # bolt4.blinded.path_key
        added(HOP, current_path_key=b"\2" + bytes(32)),
        added(HOP, encrypted_recipient_data=None),  # bolt4.blinded.data
        added(HOP, encrypted_recipient_data=bytes(40)),
        added(replace(HOP, payment_constraints=PaymentConstraints(499, 1))),  # bolt4.blinded.constraints
        added(replace(FINAL, payment_constraints=PaymentConstraints(500, 1_001))),
        added(replace(HOP, payment_relay=None)),  # bolt4.blinded.relay
        added(replace(HOP, payment_relay=PaymentRelay(0, 0, 1_000))),
        added(replace(HOP, payment_relay=PaymentRelay(501, 0, 0))),
        added(*[DUMMY] * (MAX_DUMMY_HOPS + 1), FINAL),
    ],
)
def test_the_introduction_node_refuses(add):
    assert opened_by(OURS, add).failure == InvalidOnionBlinding(sha256(add.onion))


def test_a_payload_that_does_not_decode_is_refused_alike():
    payload = encode_tlvs(HopPayload(current_path_key=public_key(HASH))) + b"\x20\0"
    add = replace(added(HOP), onion=sphinx.build(HASH, [(public_key(OURS), payload)], HASH)[0])
    assert opened_by(OURS, add).failure == InvalidOnionBlinding(sha256(add.onion))


def test_a_path_key_in_both_places_is_refused():
    path = make_path(HASH, [(public_key(OURS), FINAL)])
    path = replace(path, first_node_id=path.hops[0].blinded_node_id)
    for current_path_key, kind in (
        (None, relay.DecodedOnion),
        (path.first_path_key, relay.FailMalformedDecision),
    ):
        onion, _ = blinded_onion(path, HASH, 1, 1, first={"current_path_key": current_path_key})
        assert isinstance(opened_by(OURS, ev.Add(0, 1, HASH, 1, onion, path.first_path_key)), kind)


def test_dummy_hops_and_exact_constraints_pass():
    final = replace(FINAL, payment_constraints=PaymentConstraints(500, 1_000))
    assert opened_by(OURS, added(*[DUMMY] * MAX_DUMMY_HOPS, final)).blinded.path_id == b"ours"


@settings(max_examples=60)
@given(st.integers(20_000, 10**10), st.integers(0, 900_000), st.integers(0, 5_000))
def test_rounding_never_fails_a_path_that_grants_our_fee_and_lets_no_less_pass(amount_msat, ppm, base_msat):
    add = added(replace(HOP, payment_relay=PaymentRelay(40, ppm, base_msat)), amount_msat=amount_msat)
    htlc = relay.IncomingHtlc(
        key=HtlcKey(HASH, False, 0),
        amount_msat=amount_msat,
        payment_hash=HASH,
        cltv_expiry=500,
        onion=add.onion,
    )
    for more_msat, kind in ((0, relay.ForwardDecision), (2, relay.FailDecision)):
        channel = relay.OutgoingChannel(
            channel_id=HASH,
            fees=RoutingFees(base_msat=base_msat + more_msat, ppm=ppm),
            cltv_expiry_delta=40,
            htlc_minimum_msat=1,
            htlc_maximum_msat=10**10,
            enabled=True,
            usable=True,
            spendable_msat=10**10,
        )
        assert isinstance(relay.decide(htlc, relay.peel(htlc, OURS), 100, lambda *_, c=channel: [c]), kind)
