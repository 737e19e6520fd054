"""The payer's side of blinded paths, without a node."""

import json
from pathlib import Path

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from node.crypto.failures import build_failure, wrap_failure
from node.crypto.keys import public_key
from node.errors import ErrorCode, MalformedMessage, Refused
from node.payment import blinded, builders, invoice, send
from node.payment.blinded import PAYEE, without_own_hop
from node.payment.blinded_path import aggregate, amount_to_forward, make_path
from node.payment.invoice_paths import decode_path, encode_path
from node.payment.payment_path import BlindedPaymentPath
from node.payment.route import PathHop
from node.payment.usable_paths import with_usable_paths
from node.wire import bolt4
from node.wire.blinding import BlindedHop, BlindedPath, BlindedPayInfo, EncryptedData, PaymentRelay, sciddir
from node.wire.features import Features

VECTORS = Path(__file__).parents[2] / "vectors"
SECRETS = [bytes([n]) * 32 for n in range(1, 5)]
US, PEER, INTRO, END = map(public_key, SECRETS)
RELAY = PaymentRelay(40, 1_000, 500)
INFO = aggregate([RELAY], 18, 1, 10_000_000)
AMOUNT_MSAT = 1_000_000
unhex = bytes.fromhex


class Names:
    def end_of(self, short_channel_id, direction):
        return (INTRO, US)[direction] if short_channel_id == 7 else None

    def peer_behind(self, short_channel_id):
        return END if short_channel_id == 8 else None


def path(first=INTRO, key=9, *, channel=8, relay=RELAY, **terms):
    hops = [(first, EncryptedData(short_channel_id=channel, payment_relay=relay)), (END, EncryptedData())]
    return BlindedPaymentPath(make_path(bytes([key]) * 32, hops), replace(INFO, **terms))


def named(found, first_node_id):
    return replace(found, path=replace(found.path, first_node_id=first_node_id))


def ordered(*paths, **changes):
    limits = {"max_fee_msat": 5_000, "max_parts": 4, "now_s": 0.0, "deadline_s": 60.0}
    payment = builders.pay_blinded(
        paths, source=US, destination=END, payment_hash=bytes(32), amount_msat=AMOUNT_MSAT, **limits
    )
    return with_usable_paths(replace(payment, **changes), SECRETS[0], Names())


def test_the_onion_of_the_bolts_vector():
    # bolt4.blinded.payer_keys, bolt4.blinded.payer_payloads
    vector = json.loads((VECTORS / "bolt4_blinded_payment.json").read_bytes())["generate"]
    given_path, (alice, bob, *_) = vector["blinded_route"], vector["full_route"]["hops"]
    hops = tuple(
        BlindedHop(unhex(h["blinded_node_id"]), unhex(h["encrypted_data"])) for h in given_path["hops"]
    )
    found = BlindedPaymentPath(
        BlindedPath(unhex(bob["pubkey"]), unhex(given_path["first_path_key"]), hops), INFO
    )
    onward, final = alice["tlvs"], vector["full_route"]["hops"][-1]["tlvs"]
    route = (
        PathHop(unhex(alice["pubkey"]), 1, 0, 0),
        PathHop(unhex(bob["pubkey"]), 10, onward["amt_to_forward"], onward["outgoing_cltv_value"]),
        PathHop(PAYEE, found.short_channel_id, final["amt_to_forward"], final["outgoing_cltv_value"]),
    )

    onion = blinded.build_onion(
        route,
        [found],
        0,
        unhex(vector["associated_data"]),
        final["total_amount_msat"],
        unhex(vector["session_key"]),
    )

    assert onion.packet.hex() == vector["onion"]


def test_the_invoice_of_blip_39():
    vector = json.loads((VECTORS / "blip39_invoice.json").read_bytes())
    read = invoice.decode(vector["invoice"])

    assert [each.info for each in read.blinded_paths] == [
        BlindedPayInfo(40, 20, 130, 2, 100),
        BlindedPayInfo(4, 2, 10, 0, 10),
    ]
    first = read.blinded_paths[0].path
    assert (first.first_node_id.hex()[:8], first.first_path_key.hex()[:8]) == ("03a8c97e", "03f3311e")
    assert [hop.encrypted_recipient_data.hex() for hop in first.hops[:2]] == ["0102030405", "0504030201"]
    assert invoice.encode(read, unhex(vector["priv_key"])) == vector["invoice"]


def test_an_invoice_with_paths_is_paid_over_them_alone():
    features = Features(1 << 262 | 1 << 17)
    fields = {"payment_hash": bytes(32), "payment_secret": b"", "description": "", "features": features}
    made = invoice.Bolt11Invoice(
        network="regtest", timestamp_s=0, node_id=END, blinded_paths=(path(),), **fields
    )
    terms = {"max_fee_msat": 0, "max_parts": 3, "extra_expiry_delta": 99, "now_s": 0, "deadline_s": 9}

    read = invoice.decode(invoice.encode(made, SECRETS[3]))
    payment = builders.pay_invoice(read, source=US, network="regtest", amount_msat=5, **terms)

    assert (payment.payment_secret, payment.final_expiry_delta, payment.max_parts) == (None, 0, 3)
    assert payment.blinded_paths == read.blinded_paths
    hinted = replace(made, route_hints=((invoice.Bolt11RouteHintHop(PEER, 1, 0, 0, 0),),))
    with pytest.raises(MalformedMessage, match="both blinded paths and route hints"):
        invoice.decode(invoice.encode(hinted, SECRETS[3]))


@given(st.integers(0, 200), st.binary(max_size=4), st.booleans())
def test_a_damaged_path_field_is_read_or_malformed(at, junk, is_cut):
    whole = encode_path(path())
    try:
        found = decode_path(whole[:at] + junk + (b"" if is_cut else whole[at + len(junk) :]))
    except MalformedMessage:
        return
    assert decode_path(encode_path(found)) == found


ENDS_HERE = BlindedPaymentPath(make_path(SECRETS[1], [(US, EncryptedData())]), INFO)
TOO_LONG = BlindedPaymentPath(make_path(SECRETS[1], [(END, EncryptedData(path_id=bytes(1_300)))]), INFO)


@pytest.mark.parametrize(
    ("bad", "why"),
    [
        (path(fee_base_msat=(1 << 32) - 1), "max_fee_msat is 5000"),
        (path(fee_proportional_millionths=(1 << 32) - 1), "max_fee_msat is 5000"),
        (path(cltv_expiry_delta=65_535), "CLTV delta is 65535"),
        (path(htlc_minimum_msat=AMOUNT_MSAT + 1), "takes 1000001 to"),
        (path(htlc_maximum_msat=0), "takes 1 to 0"),
        (path(features=b"\1"), "requires feature 0"),
        (named(path(), sciddir(6, 0)), "no known node"),
        (named(path(), b"\2" + bytes(32)), "not on the curve"),
        (named(path(), US), "does not decrypt"),
        (path(US, channel=9), "no known node"),
        (path(US, relay=None), "no payment_relay"),
        (ENDS_HERE, "cannot pay itself"),
        (TOO_LONG, "does not fit"),
    ],
)
def test_an_unusable_path_is_refused_with_the_reason(bad, why):
    with pytest.raises(Refused, match=why) as refusal:
        ordered(bad)
    assert refusal.value.error_code is ErrorCode.NO_ROUTE


def test_a_good_path_is_used_beside_bad_and_repeated_ones():
    assert ordered(
        path(key=1, cltv_expiry_delta=9_999), named(path(), sciddir(7, 0)), path()
    ).blinded_paths == (path(),)


def test_records_for_the_payee_cannot_go_over_a_blinded_path():
    with pytest.raises(Refused, match="custom_records"):
        ordered(path(), custom_records=((65_537, b""),))


def test_our_own_hop_is_neither_paid_for_nor_counted_against_the_limit():
    (rest,) = ordered(path(US), max_fee_msat=0).blinded_paths

    assert (rest.path.first_node_id, len(rest.path.hops)) == (END, 1)
    assert (rest.info.fee_msat(AMOUNT_MSAT), rest.info.cltv_expiry_delta) == (0, 18)


RELAYS = st.builds(PaymentRelay, st.integers(0, 200), st.integers(0, 50_000), st.integers(0, 50_000))


@given(st.lists(RELAYS, min_size=1, max_size=4), st.integers(1, 10**10))
def test_behind_our_own_hop_the_payee_never_gets_too_little(relays, amount_msat):
    info = without_own_hop(aggregate(relays, 18, 0, 0), relays[0])
    left_msat = amount_msat + info.fee_msat(amount_msat)
    for relay in relays[1:]:
        left_msat = amount_to_forward(relay, left_msat)
    assert amount_msat <= left_msat <= amount_msat + amount_msat // 100_000 + 10


def sent(payment, request, which=0):
    """The whole amount over one of the hints that the search was given."""
    ((hint,),) = request.route_hints[which : which + 1]
    route = (
        PathHop(PEER, 1, 1_002_000, 99),
        PathHop(hint.node_id, 2, 1_001_500, 59),
        PathHop(PAYEE, hint.short_channel_id, AMOUNT_MSAT, 1),
    )
    payment, _ = send.step(
        payment, send.RoutesFound(routes=(route,), height=100, entropy=bytes(32), now_s=1.0)
    )
    return msgspec.msgpack.decode(
        msgspec.msgpack.encode(payment), type=send.OutgoingPayment
    )  # as after a restart


def failed(payment, hop, failure):
    (part,) = payment.parts
    packet = build_failure(part.shared_secrets[hop], bolt4.encode_failure(failure))
    for secret in reversed(part.shared_secrets[:hop]):
        packet = wrap_failure(secret, packet)
    return send.step(payment, send.PartFailed(part.part_id, send.ReturnPacket(packet), 2.0))


@pytest.mark.parametrize(
    ("hop", "failure"),
    [
        (1, bolt4.InvalidOnionBlinding(bytes(32))),
        (1, bolt4.PermanentNodeFailure()),
        (2, bolt4.IncorrectOrUnknownPaymentDetails(1, 1)),
    ],
)
def test_any_failure_inside_a_path_counts_against_that_path_alone(hop, failure):
    payment, (request,) = send.step(ordered(path(key=1), path(key=2)), send.StartPayment(0.0))
    assert payment.parts == ()

    payment, effects = failed(sent(payment, request), hop, failure)
    assert [seen.channel.short_channel_id for seen in effects[-1].shortfalls] == [
        path(key=1).short_channel_id
    ]
    payment, effects = failed(sent(payment, effects[-1]), hop, failure)

    assert [each.short_channel_id for each in effects[-1].excluded_channels] == [path(key=1).short_channel_id]
    assert effects[-1].excluded_nodes == ()
    assert payment.attempts[-1].failure.hop == 2


def test_a_failure_before_the_path_is_judged_as_usual():
    payment, (request,) = send.step(ordered(path()), send.StartPayment(0.0))

    _, effects = failed(sent(payment, request), 0, bolt4.UnknownNextPeer())

    assert [each.short_channel_id for each in effects[-1].excluded_channels] == [2]


def test_a_payee_that_is_its_own_introduction_node_can_refuse_for_good():
    alone = BlindedPaymentPath(make_path(SECRETS[1], [(INTRO, EncryptedData())]), INFO)
    payment, (request,) = send.step(ordered(alone), send.StartPayment(0.0))

    payment, _ = failed(sent(payment, request), 1, bolt4.IncorrectOrUnknownPaymentDetails(1, 1))

    assert (payment.phase, payment.failure_code) == (
        send.OutgoingPhase.FAILED,
        ErrorCode.INCORRECT_PAYMENT_DETAILS,
    )
