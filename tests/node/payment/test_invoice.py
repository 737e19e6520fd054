"""BOLT 11: the specification's vectors, an independent library, and malformed invoices."""

import json
from pathlib import Path

import bolt11
import pytest
import wallycore
from bech32 import bech32_decode, bech32_encode, convertbits
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from node.crypto import keys
from node.crypto.hashes import sha256
from node.errors import MalformedMessage, Refused
from node.payment.invoice import (
    MAX_AMOUNT_MSAT,
    TIMESTAMP_SIZE,
    Bolt11Invoice,
    Bolt11RouteHintHop,
    InvoiceFallback,
    decode,
    encode,
)
from node.payment.invoice_fields import EXPIRY, FALLBACK, FEATURES, MIN_FINAL_CLTV_EXPIRY_DELTA, PAYMENT_HASH
from node.wire.features import Feature, Features

VECTORS = json.loads((Path(__file__).parents[2] / "vectors" / "bolt11.json").read_text())
SECRET = bytes.fromhex(VECTORS["private_key"])
NODE_ID = keys.public_key(SECRET)
BOLT_ORDER = [  # vectors whose fields stand in the order in which we write them
    v
    for v in VECTORS["valid"]
    if v["name"].startswith(
        ("Please make", "Please send $3 ", "Now send", "On mainnet, with fallback (P2TR)")
    )
]


# bolt11.amount.multiplier, bolt11.signature.recover, bolt11.signature.named,
# bolt11.reading.length, bolt11.reading.features, bolt11.reading.expiry
@pytest.mark.parametrize("vector", VECTORS["valid"], ids=lambda v: v["name"][:40])
def test_valid_vectors(vector):
    found = decode(vector["invoice"])
    for name, value in vector["expected"].items():
        assert shown(found, name) == value, name


# bolt11.text.read, bolt11.amount.fraction, bolt11.signature.named, bolt11.reading.length,
# bolt11.reading.secret
@pytest.mark.parametrize("vector", VECTORS["invalid"], ids=lambda v: v["name"][:40])
def test_invalid_vectors(vector):
    with pytest.raises(MalformedMessage):
        decode(vector["invoice"])


# bolt11.text.write, bolt11.amount.network, bolt11.amount.write, bolt11.signature.write,
# bolt11.fields.minimal, bolt11.fields.padding
@pytest.mark.parametrize("vector", BOLT_ORDER, ids=lambda v: v["name"][:40])
def test_vectors_are_written_the_same(vector):
    assert encode(decode(vector["invoice"]), SECRET) == vector["invoice"]


@pytest.mark.parametrize("vector", VECTORS["valid"], ids=lambda v: v["name"][:40])
def test_an_independent_reader_agrees(vector):
    ours, theirs = decode(vector["invoice"]), bolt11.decode(vector["invoice"].lower())
    assert ours.payment_hash.hex() == theirs.payment_hash
    assert ours.payment_secret.hex() == theirs.payment_secret
    assert ours.amount_msat == theirs.amount_msat
    assert ours.timestamp_s == theirs.date
    assert ours.description == theirs.description
    assert ours.node_id.hex() == theirs.payee


def shown(invoice: Bolt11Invoice, name: str):
    """A field in the notation of the vectors."""
    match name:
        case "address":
            return address(invoice.fallbacks[0], invoice.network)
        case "features":
            return [bit for bit in range(100) if invoice.features.bits >> bit & 1]
        case "route_hint":
            return [
                [
                    h.node_id.hex(),
                    scid(h.short_channel_id),
                    h.fee_base_msat,
                    h.fee_proportional_millionths,
                    h.cltv_expiry_delta,
                ]
                for h in invoice.route_hints[0]
            ]
    value = getattr(invoice, name)
    return value.hex() if isinstance(value, bytes) else value


def scid(number: int) -> str:
    return f"{number >> 40}x{number >> 16 & 0xFFFFFF}x{number & 0xFFFF}"


def address(fallback: InvoiceFallback, network: str) -> str:
    if fallback.version <= 16:
        script = (
            bytes((0x50 + fallback.version if fallback.version else 0, len(fallback.program)))
            + fallback.program
        )
        return wallycore.addr_segwit_from_bytes(script, "bc" if network == "bitcoin" else "tb", 0)
    version = (
        {17: 0x00, 18: 0x05}[fallback.version]
        if network == "bitcoin"
        else {17: 0x6F, 18: 0xC4}[fallback.version]
    )
    return wallycore.base58check_from_bytes(bytes((version,)) + fallback.program)


points = st.integers(1, 1 << 64).map(lambda n: keys.public_key(n.to_bytes(32, "big")))
hops = st.builds(
    Bolt11RouteHintHop,
    points,
    st.integers(0, (1 << 64) - 1),
    st.integers(0, (1 << 32) - 1),
    st.integers(0, (1 << 32) - 1),
    st.integers(0, (1 << 16) - 1),
)
invoices = st.builds(
    Bolt11Invoice,
    network=st.sampled_from(("bitcoin", "testnet", "signet", "regtest")),
    amount_msat=st.none() | st.integers(1, MAX_AMOUNT_MSAT),
    timestamp_s=st.integers(0, (1 << 35) - 1),
    payment_hash=st.binary(min_size=32, max_size=32),
    payment_secret=st.binary(min_size=32, max_size=32),
    description=st.text(max_size=100),
    expiry_s=st.integers(0, (1 << 60) - 1),
    min_final_cltv_expiry_delta=st.integers(0, 2016),
    fallbacks=st.lists(
        st.builds(InvoiceFallback, st.sampled_from((0, 17, 18)), st.binary(min_size=20, max_size=20))
        | st.builds(InvoiceFallback, st.integers(1, 16), st.binary(min_size=2, max_size=40)),
        max_size=3,
    ).map(tuple),
    route_hints=st.lists(st.lists(hops, min_size=1, max_size=4).map(tuple), max_size=2).map(tuple),
    features=st.sampled_from(
        (
            Features(),
            Features.of(
                compulsory=(Feature.VAR_ONION_OPTIN, Feature.PAYMENT_SECRET), optional=(Feature.BASIC_MPP,)
            ),
            Features(1 << 1001),
        )
    ),
    payment_metadata=st.none() | st.binary(max_size=300),
    node_id=st.just(NODE_ID),
)


@settings(max_examples=60, deadline=None)
@given(invoices)
def test_what_is_written_is_read(invoice):  # bolt11.text.read, bolt11.fields.no_features
    assert decode(encode(invoice, SECRET)) == invoice
    assert decode(encode(invoice, SECRET).upper()) == invoice


def test_the_hash_of_a_description():
    invoice = replace(decode(VECTORS["valid"][0]["invoice"]), description=None, description_hash=b"\x07" * 32)
    assert decode(encode(invoice, SECRET)) == invoice


@pytest.mark.parametrize(
    "changes",
    [
        {"description_hash": b"\x07" * 32},
        {"description": None},
        {"features": Features.of(compulsory=(Feature.OPTION_ROUTE_BLINDING,))},  # bolt11.reading.features
        {"features": Features.of(optional=(Feature.BASIC_MPP,))},  # bolt11.reading.dependencies
    ],
    ids=str,
)
def test_invalid_fields_fail_decoding(changes):  # bolt11.reading.description
    text = encode(replace(decode(VECTORS["valid"][0]["invoice"]), **changes), SECRET)
    with pytest.raises(MalformedMessage):
        decode(text)


def resealed(tag: int, field: list[int]) -> str:
    """An invoice with this field before all others; without `n`, any signature is somebody's."""
    prefix, groups = bech32_decode(VECTORS["valid"][0]["invoice"])
    added = [tag, len(field) >> 5, len(field) & 31, *field]
    return bech32_encode(prefix, [*groups[:TIMESTAMP_SIZE], *added, *groups[TIMESTAMP_SIZE:]])


@pytest.mark.parametrize("tag", [EXPIRY, MIN_FINAL_CLTV_EXPIRY_DELTA, FEATURES])
def test_numbers_that_begin_with_zeros_are_refused(tag):  # bolt11.reading.minimal
    assert decode(resealed(tag, [16, 8, 0]))
    with pytest.raises(MalformedMessage, match="minimal"):
        decode(resealed(tag, [0, 16, 8, 0]))


def test_an_address_of_a_kind_that_nobody_knows_is_skipped():  # bolt11.reading.fallback
    known, unknown = ([version, *[1] * 32] for version in (18, 19))
    assert decode(resealed(FALLBACK, known)).fallbacks
    assert decode(resealed(FALLBACK, unknown)).fallbacks == ()


def test_of_several_hashes_the_first_counts():  # bolt11.reading.first_hash
    assert decode(resealed(PAYMENT_HASH, [0] * 52)).payment_hash == bytes(32)


@pytest.mark.parametrize(
    "changes",
    [{"description": "x" * 640}, {"fallbacks": (InvoiceFallback(1, bytes(40)),) * 100}],
    ids=("one field", "the whole"),
)
def test_oversized_fields_fail_encoding(changes):
    with pytest.raises(Refused):
        encode(replace(decode(VECTORS["valid"][0]["invoice"]), **changes), SECRET)


@pytest.mark.parametrize(
    "prefix",
    ["lnbc0", "lnbc01u", "lnbc1x", "lnbc-1", "lnbc\u0661", "lnxx1u", "bc1u", "lnbc1p", "lnbc" + "9" * 20],
)
def test_prefixes_that_are_none(prefix):  # bolt11.amount.prefix, bolt11.amount.figures
    _, data = bech32_decode(VECTORS["valid"][0]["invoice"])
    with pytest.raises(MalformedMessage):
        decode(bech32_encode(prefix, data))


TEXTS = [vector["invoice"].lower() for vector in VECTORS["valid"] + VECTORS["invalid"][:1]]


@settings(max_examples=300, deadline=None)
@given(st.data())
def test_fuzz_with_a_good_checksum(data):
    """Every mutation gets a checksum that holds, so that it reaches the fields behind."""
    prefix, groups = bech32_decode(data.draw(st.sampled_from(TEXTS)))
    for _ in range(data.draw(st.integers(1, 4))):
        at = data.draw(st.integers(0, len(groups)))
        cut = data.draw(st.integers(0, 4))
        groups[at : at + cut] = data.draw(st.lists(st.integers(0, 31), max_size=6))
    survives(bech32_encode(data.draw(st.sampled_from((prefix, "lnbcrt1m", "lnbc1p", "ln"))), groups))


@settings(max_examples=300, deadline=None)
@given(st.data())
def test_fuzz_of_added_fields(data):
    """Well-framed fields of any number and content, beside those that must be there."""
    prefix, groups = bech32_decode(data.draw(st.sampled_from(TEXTS)))
    tags = st.tuples(st.integers(0, 31), st.lists(st.integers(0, 31), max_size=60))
    body = groups[:-104]
    for tag, field in data.draw(st.lists(tags, min_size=1, max_size=3)):
        body += [tag, len(field) >> 5, len(field) & 31, *field]
    survives(bech32_encode(prefix, body + groups[-104:]))


@settings(max_examples=100, deadline=None)
@given(st.text(max_size=200) | st.text(max_size=50).map(lambda t: "lnbc1" + t))
def test_fuzz_of_any_text(text):
    survives(text)


def survives(text: str) -> None:
    try:
        found = decode(text)
    except MalformedMessage:
        return
    assert keys.is_valid_point(found.node_id)


def plain() -> Bolt11Invoice:
    return replace(decode(BOLT_ORDER[0]["invoice"]), node_id=NODE_ID)


@pytest.mark.parametrize("amount_msat", [10**18 + 1, MAX_AMOUNT_MSAT])
def test_the_largest_amounts_need_twenty_figures(amount_msat: int) -> None:  # bolt11.amount.write
    text = encode(replace(plain(), amount_msat=amount_msat), SECRET)

    assert decode(text).amount_msat == amount_msat


@pytest.mark.parametrize("amount_msat", [0, -1, MAX_AMOUNT_MSAT + 1])
def test_an_amount_that_no_invoice_can_ask_for_is_refused(amount_msat: int) -> None:
    with pytest.raises(Refused, match="amount_msat"):
        encode(replace(plain(), amount_msat=amount_msat), SECRET)


def signed_with(tag, field):
    """The first vector with this field in front."""
    prefix, groups = bech32_decode(VECTORS["valid"][0]["invoice"])
    body = [*groups[:7], tag, len(field) >> 5, len(field) & 31, *field, *groups[7:-104]]
    digest = sha256(prefix.encode() + bytes(convertbits(body, 5, 8)))
    return bech32_encode(prefix, body + convertbits(keys.sign_recoverable(SECRET, digest), 8, 5))


@pytest.mark.parametrize(
    ("tag", "field"),
    [(19, convertbits(keys.public_key(SECRET), 8, 5)), (FALLBACK, [25, 1, 2, 3]), (FALLBACK, [1, 1, 0])],
    ids=["the payee's key", "an unknown address version", "a witness program of one byte"],
)
def test_an_unusual_field_changes_neither_payee_nor_addresses(tag, field):
    found = decode(signed_with(tag, field))
    assert (found.node_id, found.fallbacks) == (keys.public_key(SECRET), ())


@pytest.mark.parametrize(
    ("tag", "field"),
    [(19, convertbits(bytes(33), 8, 5)), (3, []), (13, convertbits(b"\xff\xfe", 8, 5))],
    ids=["a key that is no point", "an empty route hint", "a description that is not UTF-8"],
)
def test_a_signed_field_that_makes_no_sense_is_malformed(tag, field):
    with pytest.raises(MalformedMessage):
        decode(signed_with(tag, field))
