"""Filters, merges and signs BOLT 12 TLV streams record by record, keeping unknown records."""

from node.crypto import schnorr
from node.crypto.hashes import sha256
from node.crypto.schnorr import tagged_hash
from node.wire.bolt12 import SIGNATURE
from node.wire.codec import split_tlvs
from node.wire.fields import encode_bigsize

Ranges = tuple[range, ...]

OFFER_TYPES = (range(1, 80), range(1_000_000_000, 2_000_000_000))
REQUEST_TYPES = (range(160), range(1_000_000_000, 3_000_000_000))
SIGNATURE_TYPES = range(240, 1_001)


def within(stream: bytes, ranges: Ranges) -> bytes:
    """The records of these types. Raises MalformedMessage for what is no TLV stream, as all functions here do."""
    return b"".join(_encode_record(*each) for each in split_tlvs(stream) if _is_in(each[0], ranges))


def first_outside(stream: bytes, ranges: Ranges) -> int | None:
    return next((number for number, _ in split_tlvs(stream) if not _is_in(number, ranges)), None)


def merged(one: bytes, other: bytes) -> bytes:
    """Two streams that have no type in common, as one."""
    records = sorted((*split_tlvs(one), *split_tlvs(other)))
    assert len(dict(records)) == len(records), "a type is in both"
    return b"".join(_encode_record(*each) for each in records)


def merkle_root(stream: bytes) -> bytes:
    """Of a stream with at least one record that is no signature."""
    # bolt12.signature.merkle
    records = [each for each in split_tlvs(stream) if each[0] not in SIGNATURE_TYPES]
    # hashed once: with a long first record and many others, once for each would take seconds
    nonce_tag = 2 * sha256(b"LnNonce" + _encode_record(*records[0]))
    level = [
        _branch(
            tagged_hash(b"LnLeaf", _encode_record(number, value)), sha256(nonce_tag + encode_bigsize(number))
        )
        for number, value in records
    ]
    while len(level) > 1:
        pairs = [_branch(*level[at : at + 2]) for at in range(0, len(level) - 1, 2)]
        level = pairs + level[2 * len(pairs) :]
    return level[0]


def signature_hash(name: str, stream: bytes) -> bytes:
    """`name`: invoice_request or invoice."""
    return tagged_hash(f"lightning{name}signature".encode(), merkle_root(stream))  # bolt12.signature.tag


def signed(name: str, stream: bytes, secret: bytes) -> bytes:
    return merged(stream, _encode_record(SIGNATURE, schnorr.sign(secret, signature_hash(name, stream))))


def is_signed(name: str, stream: bytes, point: bytes, signature: bytes | None) -> bool:
    return signature is not None and schnorr.verify(point, signature_hash(name, stream), signature)


def _branch(one: bytes, other: bytes) -> bytes:
    return tagged_hash(b"LnBranch", min(one, other) + max(one, other))


def _encode_record(number: int, value: bytes) -> bytes:
    return encode_bigsize(number) + encode_bigsize(len(value)) + value


def _is_in(number: int, ranges: Ranges) -> bool:
    return any(number in each for each in ranges)
