"""The key that identifies an HTLC, and the effects that settle or fail a received one."""

from msgspec import Struct

from node.crypto.failures import build_failure
from node.wire.bolt4 import FailureMessage, encode_failure
from node.wire.ids import ChannelId


class HtlcKey(Struct, frozen=True):
    """An HTLC's identity; never its hash and amount, which another HTLC may share."""

    channel_id: ChannelId
    offered: bool  # by us
    htlc_id: int


class SettleHtlc(Struct, frozen=True):
    """Claim a received HTLC. Repeating it does nothing."""

    key: HtlcKey
    preimage: bytes
    is_short_keysend: bool = False  # it came with fewer blocks than an invoice asks for
    attribution: bytes | None = None  # as it came from downstream
    fulfillment_payload: bytes | None = None  # likewise


class FailHtlc(Struct, frozen=True):
    """Fail a received HTLC with this return packet."""

    key: HtlcKey
    reason: bytes
    attribution: bytes | None = None  # as it came from downstream


def fail_htlc(key: HtlcKey, shared_secret: bytes, failure: FailureMessage) -> FailHtlc:
    """Fail with a failure of our own, encrypted to the payer."""
    return FailHtlc(key, build_failure(shared_secret, encode_failure(failure)))
