"""An HTLC that a simulated peer sends exactly as specified. This module does not import a whole node."""

from msgspec import Struct

from node.wire.blinding import BlindedPath


class RawHtlcHop(Struct, frozen=True):
    """The HTLC that this node is told to expect, and the channel that it comes by."""

    node_id: str
    short_channel_id: str
    amount_msat: int
    cltv_expiry: int


class RawHtlc(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One HTLC and its onion exactly as given, valid or not. Bytes are in hex; the onion is deterministic."""

    channel_id: str
    amount_msat: int
    cltv_expiry: int
    payment_hash: str
    hops: tuple[RawHtlcHop, ...]
    session_key: str
    payment_secret: str | None = None
    keysend_preimage: str | None = None
    total_msat: int | None = None  # of an MPP payment
    blinded_path: BlindedPath | None = None  # that the onion takes; it begins at the first hop
