"""Parses route constraints, route hints and custom records. Each function raises Invalid."""

from collections.abc import Mapping, Sequence

from node.backend.api import arguments
from node.crypto.hashes import sha256
from node.errors import Invalid
from node.inputs.text import quoted
from node.pathfinding.pair_history import Pair
from node.payment import send
from node.payment.custom_records import FIRST_CUSTOM_TYPE, KEYSEND_PREIMAGE, CustomRecords, encode_records
from node.payment.invoice import MAX_AMOUNT_MSAT, Bolt11RouteHintHop
from node.schema.invoices import RouteHintHop
from node.schema.routes import RouteConstraints

MAX_HINTS = 20
MAX_HINT_HOPS = 12  # what one field of an invoice holds
MAX_RECORDS_BYTES = 1_200  # of an onion's 1,300: the rest is the least that one hop needs
RouteHints = tuple[tuple[Bolt11RouteHintHop, ...], ...]


def constraints(asked: RouteConstraints, max_part_msat: int | None = None) -> send.SendConstraints:
    if max_part_msat is not None and not 0 < max_part_msat <= MAX_AMOUNT_MSAT:
        raise Invalid(f"max_part_msat: {max_part_msat} is out of range; use 1 to {MAX_AMOUNT_MSAT}")
    return send.SendConstraints(
        max_expiry_delta=asked.max_expiry_delta,
        max_part_msat=max_part_msat,
        last_hop=None if asked.last_hop is None else arguments.hex_bytes(asked.last_hop, "last_hop", 33),
        excluded_pairs=tuple(pair(*each, "excluded_pairs") for each in asked.excluded_pairs),
        time_preference=asked.time_preference,
    )


def excluded_nodes(asked: RouteConstraints) -> tuple[bytes, ...]:
    return tuple(arguments.hex_bytes(each, "excluded_nodes", 33) for each in asked.excluded_nodes)


def pair(source: str, target: str, name: str) -> Pair:
    return arguments.hex_bytes(source, name, 33), arguments.hex_bytes(target, name, 33)


def route_hints(hints: Sequence[Sequence[RouteHintHop]]) -> RouteHints:
    if len(hints) > MAX_HINTS or not all(0 < len(hint) <= MAX_HINT_HOPS for hint in hints):
        raise Invalid(
            f"route_hints: too many or empty; use at most {MAX_HINTS}, each of 1 to {MAX_HINT_HOPS} hops"
        )
    return tuple(tuple(map(_hint_hop, hint)) for hint in hints)


def _hint_hop(hop: RouteHintHop) -> Bolt11RouteHintHop:
    short_channel_id = arguments.short_channel_id(hop.short_channel_id, "route_hints")
    return Bolt11RouteHintHop(
        arguments.node_id(hop.node_id), short_channel_id, hop.base_msat, hop.ppm, hop.cltv_delta
    )


def keysend_preimage(text: str, payment_hash: bytes) -> bytes:
    preimage = arguments.hex_bytes(text, "preimage")
    if sha256(preimage) != payment_hash:
        raise Invalid(f"preimage: does not match the payment hash {payment_hash.hex()}; check both")
    return preimage


def custom_records(records: Mapping[str, str] | None) -> CustomRecords:
    """From decimal types and hex values."""
    found = {_record_type(number): _record_value(number, value) for number, value in (records or {}).items()}
    made = tuple(sorted(found.items()))
    if (size := len(encode_records(made))) > MAX_RECORDS_BYTES:
        raise Invalid(
            f"custom_records: they take {size} bytes, and an onion has room for {MAX_RECORDS_BYTES}, "
            "less about 50 for each further hop; shorten them"
        )
    return made


def _record_type(text: str) -> int:
    number = int(text) if text.isascii() and text.isdigit() and len(text) <= 20 and text[0] != "0" else 0
    if not FIRST_CUSTOM_TYPE <= number < 1 << 64:
        raise Invalid(
            f"custom_records: {quoted(text, 24)} is no custom type; use {FIRST_CUSTOM_TYPE} to 2^64 - 1"
        )
    if number == KEYSEND_PREIMAGE:
        raise Invalid(f"custom_records: type {number} is the keysend preimage; pass it as `preimage`")
    return number


def _record_value(number: str, text: str) -> bytes:
    try:
        return bytes.fromhex(text)
    except ValueError as error:
        raise Invalid(f"custom_records: the value of type {number} is not whole bytes in hex") from error
