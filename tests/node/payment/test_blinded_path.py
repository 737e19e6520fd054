import json
from pathlib import Path

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from msgspec.structs import replace

from node.crypto.blinding import blind
from node.crypto.keys import public_key
from node.errors import MalformedMessage, Refused
from node.payment.blinded_path import (
    aggregate,
    amount_to_forward,
    is_valid,
    make_path,
    next_path_key,
    open_hop,
    unblind,
)
from node.wire.blinding import BlindedPath, EncryptedData, PaymentConstraints, PaymentRelay, sciddir
from node.wire.codec import RepeatedField, decode_record, decode_tlvs, encode_record, encode_tlvs

VECTOR = json.loads((Path(__file__).parents[2] / "vectors" / "bolt4_route_blinding.json").read_bytes())
SECRETS = [bytes([n]) * 32 for n in (1, 2, 3)]
NODES = [public_key(secret) for secret in SECRETS]
SESSION_KEY = bytes([9]) * 32
NO_POINT = b"\2" + bytes(32)
HOPS = [EncryptedData(short_channel_id=7), EncryptedData(next_node_id=NODES[2]), EncryptedData(path_id=b"id")]
PATH = make_path(SESSION_KEY, list(zip(NODES, HOPS, strict=True)))
h = bytes.fromhex


@pytest.mark.parametrize("start", [0, 2])
def test_blinding_matches_the_vector(start):
    hops = VECTOR["generate"]["hops"][start : start + 2]
    blinded = blind(h(hops[0]["session_key"]), [(h(hop["node_id"]), h(hop["encoded_tlvs"])) for hop in hops])
    assert blinded == [(h(hop["blinded_node_id"]), h(hop["encrypted_data"])) for hop in hops]


def test_unblinding_matches_the_vector():
    for hop, blinded in zip(VECTOR["unblind"]["hops"], VECTOR["route"]["hops"], strict=True):
        keys = unblind(h(hop["node_privkey"]), h(hop["path_key"]))
        clear = keys.decrypt(h(blinded["encrypted_data"]))
        assert (keys.onion_secret, clear) == (h(hop["blinded_privkey"]), h(hop["decrypted_data"]))
        assert keys.next_path_key() == h(hop["next_path_key"])
        expected = hop.get("next_path_key_override", hop["next_path_key"])
        assert next_path_key(keys, decode_tlvs(EncryptedData, clear)) == h(expected)


def test_records_match_the_vector():
    encoded = h(VECTOR["generate"]["hops"][2]["encoded_tlvs"])
    data = EncryptedData(
        padding=bytes(35),
        short_channel_id=561,
        payment_relay=PaymentRelay(144, 250, 0),
        payment_constraints=PaymentConstraints(747_921, 1_500),
        allowed_features=b"",
    )
    assert (decode_tlvs(EncryptedData, encoded), encode_tlvs(data)) == (data, encoded)


def test_each_hop_reads_its_own_data_and_the_relays_look_alike():
    path_key = PATH.first_path_key
    for secret, hop, expected in zip(SECRETS, PATH.hops, HOPS, strict=True):
        keys = unblind(secret, path_key)
        data = open_hop(keys, hop.encrypted_recipient_data)
        assert (replace(data, padding=None), public_key(keys.onion_secret)) == (expected, hop.blinded_node_id)
        path_key = next_path_key(keys, data)
    assert len({len(hop.encrypted_recipient_data) for hop in PATH.hops[:-1]}) == 1


@pytest.mark.parametrize(
    "clear",
    [
        encode_tlvs(EncryptedData(allowed_features=b"\2")),
        encode_tlvs(EncryptedData(short_channel_id=1, next_node_id=NODES[1])),
        encode_tlvs(EncryptedData(next_node_id=NO_POINT)),
        encode_tlvs(EncryptedData(next_path_key_override=NO_POINT)),
        b"\x10\0",
        b"\2\x08\0",
    ],
)
def test_bad_data_is_malformed(clear):
    [(_, encrypted)] = blind(SESSION_KEY, [(NODES[0], clear)])
    with pytest.raises(MalformedMessage):
        open_hop(unblind(SECRETS[0], public_key(SESSION_KEY)), encrypted)


def test_wrong_keys_are_malformed():
    with pytest.raises(MalformedMessage, match="curve"):
        unblind(SECRETS[0], NO_POINT)
    with pytest.raises(MalformedMessage, match="decrypt"):
        open_hop(unblind(SECRETS[1], PATH.first_path_key), PATH.hops[0].encrypted_recipient_data)
    assert not is_valid(replace(PATH, first_path_key=NO_POINT))


def test_paths_travel_with_a_node_id_or_a_channel():
    paths = PATH, replace(PATH, first_node_id=sciddir(1 << 40, 1))
    field = RepeatedField(BlindedPath)
    assert field.decode(field.encode(paths), 0)[0] == paths
    assert [path.first_channel for path in paths] == [None, (1 << 40, 1)]
    assert all(map(is_valid, paths))


@pytest.mark.parametrize(
    "data", [b"", b"\4" + encode_record(PATH)[1:], encode_record(PATH)[:-1], encode_record(PATH)[:66] + b"\0"]
)
def test_a_bad_path_is_malformed(data):
    with pytest.raises(MalformedMessage):
        decode_record(BlindedPath, data)


def test_aggregated_fees_match_the_vector():
    info = aggregate(
        [PaymentRelay(50, 0, 10_000), PaymentRelay(75, 150, 100), PaymentRelay(25, 100, 0)], 0, 1, 2
    )
    assert (info.fee_base_msat, info.fee_proportional_millionths, info.cltv_expiry_delta) == (
        10_100,
        251,
        150,
    )


@given(
    st.lists(st.builds(PaymentRelay, st.just(1), st.integers(0, 50_000), st.integers(0, 9_999)), max_size=3),
    st.integers(1, 10**12),
)
@example([PaymentRelay(1, 1, 0)] * 2, 999_999)
def test_the_aggregated_fee_delivers_the_amount(relays, amount_msat):
    left_msat = amount_msat + aggregate(relays, 18, 1, 2).fee_msat(amount_msat)
    for relay in relays:
        left_msat = amount_to_forward(relay, left_msat)
    assert left_msat >= amount_msat


@pytest.mark.parametrize("relay", [PaymentRelay(40_000, 0, 0), PaymentRelay(1, 2**31, 0)])
def test_absurd_paths_are_refused(relay):
    with pytest.raises(Refused, match="cannot be encoded"):
        aggregate([relay, relay], 18, 1, 2)
