"""The codec engine: round trips, strictness, and parity with published message tables."""

import csv
import importlib.util
import io
import runpy
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from node.errors import MalformedMessage
from node.wire import bolt1, bolt2, bolt4, bolt7, codec, fields
from node.wire.codec import BY_NUMBER
from node.wire.features import ChannelType, Feature, Features

CHANNEL = bytes(range(32))


def test_a_message_round_trips_with_and_without_its_tlvs() -> None:  # bolt1.records.end
    bare = bolt2.ClosingSigned(CHANNEL, 1_000, b"s" * 64)
    ranged = bolt2.ClosingSigned(CHANNEL, 1_000, b"s" * 64, fee_range=bolt2.FeeRange(500, 2_000))

    assert codec.decode(codec.encode(bare)) == bare
    assert codec.decode(codec.encode(ranged)) == ranged
    assert codec.encode(ranged) == codec.encode(bare) + b"\x01\x10" + (500).to_bytes(8, "big") + (
        2_000
    ).to_bytes(8, "big")


# bolt1.records.even, bolt1.records.odd
def test_an_unknown_even_record_is_refused_and_an_odd_one_ignored() -> None:
    raw = codec.encode(bolt2.ChannelReady(CHANNEL, b"\x02" + b"p" * 32))

    assert codec.decode(raw + b"\x09\x01x") == codec.decode(raw)
    with pytest.raises(MalformedMessage, match="unknown even TLV record 8"):
        codec.decode(raw + b"\x08\x01x")


def test_records_out_of_order_or_twice_are_refused() -> None:  # bolt1.records.order
    raw = codec.encode(bolt2.ChannelReady(CHANNEL, b"\x02" + b"p" * 32))
    for stream in (b"\x09\x00\x07\x00", b"\x09\x00\x09\x00"):
        with pytest.raises(MalformedMessage, match="out of order"):
            codec.decode(raw + stream)


@pytest.mark.parametrize(
    "stream",
    [b"\x01\x07" + bytes(7), b"\x01\x09" + bytes(9), b"\x09\x02x", b"\xfd\x00\x01\x08" + bytes(8)],
    ids=["too short", "too long", "cut", "its number is not minimal"],
)
# bolt1.records.cut, bolt1.records.length
def test_a_known_record_is_exactly_what_it_should_be(stream: bytes) -> None:
    raw = codec.encode(bolt2.ChannelReady(CHANNEL, b"\x02" + b"p" * 32))
    assert codec.decode(raw + b"\x01\x08" + bytes(8)).short_channel_id == 0
    with pytest.raises(MalformedMessage):
        codec.decode(raw + stream)


def test_records_are_written_in_rising_order() -> None:  # bolt1.records.our_order
    signatures = {"closee_output_only": b"2" * 64, "closer_output_only": b"1" * 64}
    raw = codec.encode(bolt2.ClosingComplete(CHANNEL, b"", b"", 0, 0, **signatures))
    assert raw.endswith(b"\x01\x40" + b"1" * 64 + b"\x02\x40" + b"2" * 64)


def test_truncated_integers_begin_with_no_zero() -> None:
    raw = codec.encode_tlvs(bolt4.HopPayload(amt_to_forward=5))
    assert raw == b"\x02\x01\x05"  # bolt1.types.truncated
    assert codec.decode_tlvs(bolt4.HopPayload, raw).amt_to_forward == 5
    with pytest.raises(MalformedMessage):
        codec.decode_tlvs(bolt4.HopPayload, b"\x02\x02\x00\x05")  # bolt1.records.value


def test_an_unknown_odd_message_is_named_and_an_even_one_refused() -> None:
    assert codec.decode(b"\x9c\x41abc") == codec.Unknown(0x9C41, b"abc")
    with pytest.raises(MalformedMessage, match="unknown even message type"):
        codec.decode(b"\x9c\x40abc")


def test_a_length_that_lies_allocates_nothing() -> None:
    """Security row 6: every length is checked against the bytes there are."""
    for raw in (b"\x00\x11" + CHANNEL + b"\xff\xffx", b"\x00\x84" + CHANNEL + b"s" * 64 + b"\xff\xff"):
        with pytest.raises(MalformedMessage):
            codec.decode(raw)


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (0, "00"), (252, "fc"), (253, "fd00fd"), (65_535, "fdffff"), (65_536, "fe00010000"),
        (4_294_967_295, "feffffffff"), (4_294_967_296, "ff0000000100000000"), (2**64 - 1, "ffffffffffffffffff"),
    ],
)  # fmt: skip
def test_bigsize_vectors(value: int, text: str) -> None:
    """BOLT 1, appendix A: BigSize test vectors."""
    assert fields.encode_bigsize(value).hex() == text  # bolt1.records.our_numbers
    assert fields.decode_bigsize(bytes.fromhex(text), 0) == (value, len(text) // 2)


@pytest.mark.parametrize(
    "text",
    ["fd00fc", "fe0000ffff", "ff00000000ffffffff", "fd00", "feffff", "ffffffffff", "", "fd", "fe", "ff"],
)
def test_bigsize_vectors_that_must_fail(text: str) -> None:  # bolt1.records.numbers
    with pytest.raises(MalformedMessage):
        fields.decode_bigsize(bytes.fromhex(text), 0)


@given(st.sampled_from(sorted(BY_NUMBER)), st.binary(max_size=1_600))
@settings(max_examples=400)
def test_decoding_is_total_and_a_fix_point(number: int, payload: bytes) -> None:
    """Whatever bytes come: a message that encodes and decodes to itself, or MalformedMessage."""
    try:
        decoded = codec.decode(number.to_bytes(2, "big") + payload)
    except MalformedMessage:
        return
    assert isinstance(decoded, codec.Message)
    assert codec.decode(codec.encode(decoded)) == decoded


def value_of(field: fields.FieldCodec) -> st.SearchStrategy[object]:
    """Whatever a field of this kind may hold."""
    match field:
        case fields.Uint():
            return st.integers(0, 256**field.size - 1)
        case fields.Int():
            return st.integers(-(256**field.size) // 2, 256**field.size // 2 - 1)
        case fields.Presence():
            return st.just(True)
        case fields.LengthPrefixedArray():
            return st.lists(st.binary(max_size=40), max_size=3).map(tuple)
        case fields.TruncatedUint():
            return st.integers(0, 256**field.most - 1)
        case fields.BigSize():
            return st.integers(0, 2**64 - 1)
        case fields.FixedBytes():
            return st.binary(min_size=field.size, max_size=field.size)
        case fields.LengthPrefixedBytes() | fields.RemainingBytes():
            return st.binary(max_size=40)
        case fields.CountedArray():
            return st.lists(st.binary(min_size=field.item, max_size=field.item), max_size=3).map(tuple)
        case codec._RecordField():
            return value_of_class(field.cls)
    raise AssertionError(f"say here what a {type(field).__name__} may hold")


def value_of_class(cls: type[Any]) -> st.SearchStrategy[Any]:
    """As it is declared, with any of its TLV records or none."""
    names, kinds, tlvs = codec._declared_fields(cls)
    records = {name: st.none() | value_of(field) for _, name, field in tlvs}
    return st.builds(cls, **dict(zip(names, map(value_of, kinds), strict=True)), **records)


@pytest.mark.parametrize("cls", BY_NUMBER.values(), ids=lambda cls: cls.__name__)
@settings(max_examples=20)
@given(data=st.data())
def test_a_message_round_trips_with_any_of_its_records(cls: type[codec.Message], data: st.DataObject) -> None:
    value = data.draw(value_of_class(cls))
    assert codec.decode(codec.encode(value)) == value


@given(st.binary(max_size=300))
def test_decoding_an_onion_payload_or_a_failure_is_total(data: bytes) -> None:
    for decode in (lambda d: codec.decode_tlvs(bolt4.HopPayload, d), bolt4.decode_failure):
        try:
            decode(data)
        except MalformedMessage:
            continue


# What the published tables (of 2022) do not have, or have and the BOLTs dropped since.
NEWER = {
    "closing_complete", "closing_sig", "peer_storage", "peer_storage_retrieval", "stfu", "open_channel2",
    "accept_channel2", "tx_add_input", "tx_add_output", "tx_remove_input", "tx_remove_output", "tx_complete",
    "tx_signatures", "tx_init_rbf", "tx_ack_rbf", "tx_abort", "splice_locked", "splice_init", "splice_ack",
    "start_batch",
}  # fmt: skip
RENAMED = {"htlc_signatures": "htlc_signature", "encoded": "encoded_short_ids"}


@pytest.mark.parametrize("bolt", [1, 2, 7])
def test_every_message_matches_the_published_tables(bolt: int) -> None:
    """Number, fields and order of each registered message against PyPI's pyln-bolt tables."""
    # Run by path: the package's own __init__ wants a library that would replace our libsecp256k1 binding.
    spec = importlib.util.find_spec("pyln")
    (folder,) = spec.submodule_search_locations
    module = runpy.run_path(f"{folder}/spec/bolt{bolt}/csv.py")
    table: dict[str, list[str]] = {}
    numbers: dict[str, int] = {}
    for row in csv.reader(io.StringIO("\n".join(module["csv"]))):
        if row[0] == "msgtype":
            numbers[row[1]] = int(row[2])
            table[row[1]] = []
        elif row[0] == "msgdata" and not row[2].endswith(("len", "tlvs", "num_htlcs")):
            table[row[1]].append(row[2])
    source = {1: bolt1, 2: bolt2, 7: bolt7}[bolt]
    checked = 0
    for cls in BY_NUMBER.values():
        if cls.__module__ != source.__name__ or _snake(cls.__name__) in NEWER:
            continue
        plain = [RENAMED.get(f, f) for f in cls.__struct_fields__ if f not in codec._codec(cls).tlv_names]
        assert numbers[_snake(cls.__name__)] == cls.number
        expected = table[_snake(cls.__name__)]
        assert plain == expected[: len(plain)], cls.__name__
        assert all(name == "htlc_maximum_msat" for name in expected[len(plain) :])
        checked += 1
    assert checked >= {1: 5, 2: 15, 7: 9}[bolt]


@pytest.mark.parametrize(
    ("value", "number", "fields_hex"),
    [
        (bolt2.Stfu(CHANNEL, 1), 2, "01"),
        (bolt2.TxAddInput(CHANNEL, 2, b"", 1, 5, bytes(32)), 66, f"{2:016x} 0000 00000001 00000005 0020" + "00" * 32),
        (bolt2.TxSignatures(CHANNEL, bytes(32), (b"\1\0", b"")), 71, "00" * 32 + "0002 00020100 0000"),
        (bolt2.TxInitRbf(CHANNEL, 7, 253, -2, True), 72, "00000007 000000fd 0008fffffffffffffffe 0200"),
        (bolt2.SpliceAck(CHANNEL, -1, b"\2" * 33), 81, "ff" * 8 + "02" * 33),
        (bolt2.StartBatch(CHANNEL, 2, 132), 127, "0002 01020084"),
    ],
)  # fmt: skip
def test_newer_messages_have_the_bytes_of_bolt_2(value, number, fields_hex) -> None:
    assert codec.encode(value) == number.to_bytes(2, "big") + CHANNEL + bytes.fromhex(fields_hex)


def _snake(name: str) -> str:
    return "".join("_" + c.lower() if c.isupper() else c for c in name).lstrip("_")


def test_feature_bits_and_dependencies() -> None:  # bolt7.node_announcement.features
    ours = Features.of(optional=(Feature.OPTION_ANCHORS,), compulsory=(Feature.PAYMENT_SECRET,))
    assert ours.to_bytes().hex() == "804000"
    assert ours.supports(Feature.OPTION_ANCHORS)
    assert not ours.requires(Feature.OPTION_ANCHORS)
    assert Features(1 << 100).unknown_even(ours) == (100,)
    assert Features(1 << 101).unknown_even(ours) == ()
    assert Features(1 << 22).unknown_even(ours) == ()
    assert Features.of(optional=(Feature.BASIC_MPP,)).missing_dependencies() == (
        (Feature.BASIC_MPP, Feature.PAYMENT_SECRET),
    )


def test_a_feature_that_we_have_says_nothing_of_the_next() -> None:
    for have in (
        Features.of(optional=(Feature.GOSSIP_QUERIES,)),
        Features.of(compulsory=(Feature.GOSSIP_QUERIES,)),
    ):
        others = [bit for bit in range(0, 64, 2) if not Features(1 << bit).unknown_even(have)]
        assert others == [Feature.GOSSIP_QUERIES]


def test_channel_types_are_their_bits() -> None:
    for kind in (ChannelType(False), ChannelType(True), ChannelType(False, True), ChannelType(True, True)):
        assert ChannelType.from_bytes(kind.to_bytes()) == kind
    assert ChannelType(True).to_bytes().hex() == "401000"
    assert ChannelType.from_bytes(b"") is None
    assert ChannelType.from_bytes(b"\xff") is None
