"""Validates the request fields that payments, routes and invoices share. Raises LndError with LND's texts."""

from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from typing import TypedDict

from lndapi.errors import request_error
from lndapi.features import feature_map
from lndapi.node import SAT
from lndapi.protos import lightning_pb2 as ln
from node.errors import Invalid
from node.payment.builders import BLOCK_MARGIN, FINAL_BLOCKS
from node.payment.custom_records import FIRST_CUSTOM_TYPE, KEYSEND_PREIMAGE
from node.payment.invoice import MAX_AMOUNT_MSAT, Bolt11Invoice, Bolt11RouteHintHop
from node.payment.payment_path import BlindedPaymentPath
from node.payment.request import parse_invoice
from node.schema.invoices import RouteHintHop

DEFAULT_FINAL_BLOCKS = 80  # LND's, for its invoices and for a route to a payee whose own is unknown
MAX_CLTV_LIMIT = FINAL_BLOCKS[-1] + BLOCK_MARGIN  # the node's, and LND's too
NO_PAYMENT_ADDR = bytes(32)  # what LND shows for an invoice with blinded paths
MAX_DECODED = 4_000  # invoices kept decoded: consoles list the same ones again and again
NO_FIRST_HOP_RECORDS = {
    "first_hop_custom_records": "the node adds only its own accountable signal to update_add_htlc"
}


class PayeeRecords(TypedDict):
    """Arguments of the node's `startpayment` and `startpart`."""

    preimage: str | None
    custom_records: dict[str, str]


def msat(sat: int, millisat: int) -> int:
    """An amount that has a field for either unit."""
    if sat and millisat:
        raise request_error("sat and msat arguments are mutually exclusive")
    if sat < 0 or millisat < 0:
        raise request_error("amount cannot be negative")
    return sat * SAT + millisat


def fee_cap(limit_msat: int) -> int:
    """Clients express "no limit" with a huge value."""
    return min(limit_msat, MAX_AMOUNT_MSAT)


def sized(data: bytes, what: str = "hash", size: int = 32) -> str:
    """Check the length of a byte field, and return it in hex."""
    if len(data) != size:
        raise request_error(f"invalid {what} length of {len(data)}, want {size}")
    return data.hex()


def vertex(key: bytes) -> str:
    return sized(key, "vertex", 33)


def unhexed(text: str) -> bytes:
    if (odd := next((each for each in text if each not in "0123456789abcdefABCDEF"), None)) is not None:
        raise request_error(f"encoding/hex: invalid byte: U+{ord(odd):04X} {odd!r}")
    if len(text) % 2:
        raise request_error("encoding/hex: odd length hex string")
    return bytes.fromhex(text)


def out_channels(chan_id: int, chan_ids: Sequence[int]) -> list[str]:
    """The first hops that are allowed. Older clients name a single one."""
    if chan_id and chan_ids:
        raise request_error("outgoing_chan_id and outgoing_chan_ids are mutually exclusive")
    return [channel_name(each) for each in ([chan_id] if chan_id else chan_ids)]


def channel_name(number: int) -> str:
    """BLOCKxTXxOUTPUT."""
    return f"{number >> 40}x{number >> 16 & 0xFFFFFF}x{number & 0xFFFF}"


def cltv_limit(limit: int, least: int) -> int:
    """`least`: what the payee alone needs."""
    if not 0 <= limit <= MAX_CLTV_LIMIT:
        raise request_error(f"total time lock of {limit % (1 << 32)} exceeds max allowed {MAX_CLTV_LIMIT}")
    if (limit or MAX_CLTV_LIMIT) <= least:
        raise request_error(f"cltv limit {limit or MAX_CLTV_LIMIT} should be greater than {least}")
    return limit or MAX_CLTV_LIMIT


def final_blocks(delta: int) -> int:
    if delta < 0:
        raise request_error(f"final_cltv_delta: {delta} is negative; leave it out for {DEFAULT_FINAL_BLOCKS}")
    return delta or DEFAULT_FINAL_BLOCKS


def time_preference(value: float) -> float:
    if not -1 <= value <= 1:
        raise request_error("time preference out of range")
    return value


def payee_records(records: Mapping[int, bytes]) -> PayeeRecords:
    """The node's arguments for the custom records of the last hop, one of which may be a keysend's preimage."""
    if any(number < FIRST_CUSTOM_TYPE for number in records):
        raise request_error(f"no custom records with types below {FIRST_CUSTOM_TYPE} allowed")
    found = {str(number): value.hex() for number, value in records.items()}
    return {"preimage": found.pop(str(KEYSEND_PREIMAGE), None), "custom_records": found}


def shown_records(records: Mapping[str, str], keysend_preimage: str | None) -> dict[int, bytes]:
    found = {int(number): bytes.fromhex(value) for number, value in records.items()}
    return found | ({KEYSEND_PREIMAGE: bytes.fromhex(keysend_preimage)} if keysend_preimage else {})


def route_hints(hints: Iterable[ln.RouteHint]) -> list[list[RouteHintHop]]:
    return [[_hint_hop(hop) for hop in hint.hop_hints] for hint in hints]


def _hint_hop(hop: ln.HopHint) -> RouteHintHop:
    return RouteHintHop(
        node_id=unhexed(hop.node_id).hex(),
        short_channel_id=channel_name(hop.chan_id),
        base_msat=hop.fee_base_msat,
        ppm=hop.fee_proportional_millionths,
        cltv_delta=hop.cltv_expiry_delta,
    )


def shown_hints(hints: Iterable[Iterable[Bolt11RouteHintHop]]) -> list[ln.RouteHint]:
    return [ln.RouteHint(hop_hints=map(_shown_hint_hop, hint)) for hint in hints]


def shown_path(found: BlindedPaymentPath) -> ln.BlindedPaymentPath:
    path, info = found.path, found.info
    hops = [
        ln.BlindedHop(blinded_node=hop.blinded_node_id, encrypted_data=hop.encrypted_recipient_data)
        for hop in path.hops
    ]
    return ln.BlindedPaymentPath(
        blinded_path=ln.BlindedPath(
            introduction_node=path.first_node_id, blinding_point=path.first_path_key, blinded_hops=hops
        ),
        base_fee_msat=info.fee_base_msat,
        proportional_fee_rate=info.fee_proportional_millionths,
        total_cltv_delta=info.cltv_expiry_delta,
        htlc_min_msat=info.htlc_minimum_msat,
        htlc_max_msat=info.htlc_maximum_msat,
        features=map(ln.FeatureBit.ValueType, feature_map(int.from_bytes(info.features, "big"))),
    )


def _shown_hint_hop(hop: Bolt11RouteHintHop) -> ln.HopHint:
    return ln.HopHint(
        node_id=hop.node_id.hex(),
        chan_id=hop.short_channel_id,
        fee_base_msat=hop.fee_base_msat,
        fee_proportional_millionths=hop.fee_proportional_millionths,
        cltv_expiry_delta=hop.cltv_expiry_delta,
    )


@lru_cache(maxsize=MAX_DECODED)
def decoded(text: str) -> Bolt11Invoice:
    try:
        return parse_invoice(text, "invalid payment request")
    except Invalid as error:
        raise request_error(str(error)) from error
