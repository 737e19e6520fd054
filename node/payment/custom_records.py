"""Custom TLV records of a payment, such as a chat message or a podcast tip's details."""

from collections.abc import Iterable

from node.wire.bolt4 import HopPayload
from node.wire.codec import decode_tlvs, encode_tlvs, split_tlvs
from node.wire.fields import encode_bigsize

FIRST_CUSTOM_TYPE = 1 << 16  # BOLT 1 leaves the types from here on to applications
KEYSEND_PREIMAGE = 5_482_373_484  # bLIP 3

CustomRecords = tuple[tuple[int, bytes], ...]  # the onion bounds them to 1,300 bytes


def encode_records(records: Iterable[tuple[int, bytes]]) -> bytes:
    return b"".join(encode_bigsize(number) + encode_bigsize(len(body)) + body for number, body in records)


def encode_final(payload: HopPayload, records: CustomRecords) -> bytes:
    """A payload for the final hop. Custom types lie on both sides of the keysend preimage's."""
    known = encode_tlvs(payload)
    return encode_records(sorted((*split_tlvs(known), *records))) if records else known


def decode_final(data: bytes) -> tuple[HopPayload, CustomRecords]:
    """A payload for the final hop. Raises MalformedMessage.

    Custom records are for the application behind the node, which gets them all, so even types are accepted too, as LND
    does. Any other unknown even type fails the HTLC.
    """
    records = split_tlvs(data)
    custom = tuple(each for each in records if each[0] >= FIRST_CUSTOM_TYPE and each[0] != KEYSEND_PREIMAGE)
    if not custom:
        return decode_tlvs(HopPayload, data), custom
    stream = encode_records(each for each in records if each not in custom)
    return decode_tlvs(HopPayload, stream), custom
