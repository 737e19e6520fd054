"""Parses the arguments of API calls. Each function raises Invalid with the field's name."""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar

from node.backend.payments.receiving import Sale
from node.backend.store.tables import LAST, PageRange
from node.channel.parameters import MIN_FEERATE_PER_KW
from node.crypto.keys import is_valid_point
from node.errors import Invalid
from node.feebump.claim_fees import MAX_FEERATE_PER_KW
from node.inputs.addresses import parse_address
from node.payment import invoice as bolt11
from node.payment.request import parse_invoice
from node.wire.features import ChannelType
from node.wire.ids import NodeId

ONE_SAT_PER_VBYTE = 250  # in sat/kw

T = TypeVar("T")

DEFAULT_FEE_PPM = 10_000  # of the amount, where a payment names no limit
DEFAULT_FEE_MSAT = 10_000
MAX_ATTEMPT_ID = 64  # characters, stored with the payment


def hex_bytes(text: str, name: str, size: int = 32) -> bytes:
    try:
        data = bytes.fromhex(text)
    except ValueError:
        data = b""
    if len(data) != size:  # the text is not repeated: it may be a preimage
        found = f"{2 * len(data)}" if data else f"{len(text)} characters that are not whole bytes in hex"
        raise Invalid(f"{name}: {2 * size} hex digits are needed; got {found}")
    return data


def node_id(text: str) -> NodeId:
    point = hex_bytes(text, "node_id", 33)
    if not is_valid_point(point):
        raise Invalid(f"node_id: {point.hex()} is not a valid compressed public key; check it for typos")
    return NodeId(point)


def short_channel_id(text: str, name: str) -> int:
    """From BLOCKxTXxOUTPUT."""
    parts = text.split("x")
    if len(parts) != 3 or not all(part.isascii() and part.isdigit() and len(part) <= 8 for part in parts):
        raise Invalid(
            f"{name}: {text!r:.40} is not a short channel id; write BLOCKxTXxOUTPUT, as in 800000x12x0"
        )
    block, tx, output = map(int, parts)
    if block >= 1 << 24 or tx >= 1 << 24 or output >= 1 << 16:
        raise Invalid(
            f"{name}: {text} is out of range; BLOCK and TX are below {1 << 24}, OUTPUT is below {1 << 16}"
        )
    return block << 40 | tx << 16 | output


def address(text: str) -> str:
    parse_address(text.strip())
    return text.strip()


def invoice(text: str) -> bolt11.Bolt11Invoice:
    return parse_invoice(text)


def sale(preimage: str | None, payment_hash: str | None, *, hold: bool) -> Sale:
    if payment_hash is None:
        return Sale(hold=hold) if preimage is None else Sale.of(hex_bytes(preimage, "preimage"), hold=hold)
    if preimage is not None or not hold:
        raise Invalid(
            "payment_hash: requires hold and excludes preimage; pass the preimage to `settle` later"
        )
    return Sale(hex_bytes(payment_hash, "payment_hash"), None, hold)


def channel_type(text: str | None, *, scid_alias: bool) -> ChannelType | None:
    if text is None and not scid_alias:
        return None
    if text not in (None, "anchors", "static_remotekey", "zero_fee_commitments"):
        raise Invalid(
            f"channel_type: {text!r:.40} is unknown; use anchors or static_remotekey, or zero_fee_commitments"
        )
    return ChannelType(text in (None, "anchors"), scid_alias, zero_fee=text == "zero_fee_commitments")


def checked_feerate_per_kw(per_kw: int, floor_per_kw: int = MIN_FEERATE_PER_KW) -> int:
    """`floor_per_kw`: what bitcoind's mempool takes, for a transaction whose fee no peer has to agree to."""
    least_per_kw = floor_per_kw if floor_per_kw < ONE_SAT_PER_VBYTE else MIN_FEERATE_PER_KW
    if not max(1, least_per_kw) <= per_kw <= MAX_FEERATE_PER_KW:
        raise Invalid(
            f"feerate_per_kw: {max(1, least_per_kw)} to {MAX_FEERATE_PER_KW} is allowed, not {per_kw}; 1 sat/vB is "
            "250 sat/kw. Less needs a bitcoind that relays it, and is not for closes or splices"
        )
    return max(per_kw, least_feerate_per_kw(floor_per_kw))


def least_feerate_per_kw(floor_per_kw: int) -> int:
    """A little above the floor, since a fee is rounded down and bitcoind's minimum up."""
    return min(floor_per_kw + MIN_FEERATE_PER_KW - ONE_SAT_PER_VBYTE, MIN_FEERATE_PER_KW)


def outpoint(text: str, name: str) -> tuple[bytes, int]:
    txid, _, output = text.partition(":")
    if not (output.isascii() and output.isdigit() and len(output) < 6):
        raise Invalid(f"{name}: {text!r:.80} is not an outpoint; write TXID:OUTPUT, as `coins` lists UTXOs")
    return hex_bytes(txid, name)[::-1], int(output)


def coins(names: Sequence[str]) -> tuple[tuple[bytes, int], ...]:
    found = [outpoint(name, "coins") for name in names]
    if twice := [f"{txid[::-1].hex()}:{output}" for (txid, output), n in Counter(found).items() if n > 1]:
        raise Invalid(f"coins: {twice[0]} is named twice; name each UTXO once")
    return tuple(found)


def page(after: int | None, before: int | None, count: int, most: int) -> PageRange:
    if not 0 < count <= most:
        raise Invalid(f"count: {count} is out of range; use 1 to {most}, and page with after or before")
    return PageRange(after, LAST if before is None else before, count)


def paged(entries: Iterable[T], page: PageRange, number: Callable[[T], int]) -> list[T]:
    """One page of entries in memory, ordered as `tables.PagedQuery` orders stored ones."""
    found = [entry for entry in entries if (page.after or 0) < number(entry) < page.before]
    found.sort(key=number, reverse=page.after is None)
    return found[: page.most]


def attempt_id(text: str) -> str:
    if len(text) > MAX_ATTEMPT_ID:
        raise Invalid(f"attempt_id: has {len(text)} characters; use at most {MAX_ATTEMPT_ID}")
    return text


def fee_limit(amount_msat: int) -> int:
    return max(DEFAULT_FEE_MSAT, amount_msat * DEFAULT_FEE_PPM // 1_000_000)
