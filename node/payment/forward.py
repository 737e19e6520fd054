"""The state machine of a forward: maps the downstream HTLC's outcome to a settle or fail upstream.

The circuit is stored in the transaction that adds the downstream HTLC. Once the preimage is learned, it is
kept and settles upstream, whatever events come before or after it.
"""

from typing import assert_never

from msgspec import Struct
from msgspec.structs import replace

from node.crypto.failures import build_failure, wrap_failure
from node.payment.htlc import FailHtlc, HtlcKey, SettleHtlc, fail_htlc
from node.wire.bolt4 import PermanentChannelFailure, TemporaryChannelFailure


class ForwardCircuit(Struct, frozen=True, kw_only=True):
    """One forward; `shared_secret` is that of the received HTLC's onion."""

    upstream: HtlcKey
    downstream: HtlcKey | None = None  # None until the channel has given it an id
    shared_secret: bytes
    payment_hash: bytes
    amount_in_msat: int
    amount_out_msat: int
    cltv_expiry_in: int
    cltv_expiry_out: int
    preimage: bytes | None = None
    failed: bool = False
    begun_s: float = 0.0
    blinded_onion_hash: bytes = b""  # on a blinded path: of the received onion, for its failure

    @property
    def fee_msat(self) -> int:
        return self.amount_in_msat - self.amount_out_msat


class DownstreamAdded(Struct, frozen=True):
    """The downstream channel took the HTLC."""

    downstream: HtlcKey


class DownstreamRefused(Struct, frozen=True):
    """The downstream channel refused the HTLC, or dropped it before it was committed."""


class DownstreamAbandoned(Struct, frozen=True):
    """We give up on a downstream HTLC that is stuck, before the upstream one expires."""


class DownstreamFulfilled(Struct, frozen=True):
    """The preimage, from the peer or from the chain."""

    preimage: bytes
    attribution: bytes | None = None
    fulfillment_payload: bytes | None = None


class DownstreamFailed(Struct, frozen=True):
    """The downstream HTLC is irrevocably removed, with this return packet; none where the chain removed it."""

    reason: bytes
    attribution: bytes | None = None


class DownstreamMalformed(Struct, frozen=True):
    """The next node could not read the onion, and the HTLC is irrevocably removed."""

    sha256_of_onion: bytes
    failure_code: int


DownstreamEvent = (
    DownstreamAdded
    | DownstreamRefused
    | DownstreamAbandoned
    | DownstreamFulfilled
    | DownstreamFailed
    | DownstreamMalformed
)
Effect = SettleHtlc | FailHtlc
Effects = tuple[Effect, ...]


def step(forward: ForwardCircuit, event: DownstreamEvent) -> tuple[ForwardCircuit, Effects]:
    """Apply a downstream event, and return what to do with the upstream HTLC."""
    match event:
        case DownstreamAdded(downstream=downstream):
            return replace(forward, downstream=downstream), ()
        case DownstreamFulfilled(preimage=preimage):
            # Also after a failure and when repeated: the channel ignores it if it comes too late.
            # bolt2.forwarding.preimage
            settle = SettleHtlc(
                forward.upstream,
                preimage,
                attribution=event.attribution,
                fulfillment_payload=event.fulfillment_payload,
            )
            return replace(forward, preimage=preimage), (settle,)
        case DownstreamFailed() | DownstreamMalformed() | DownstreamRefused() | DownstreamAbandoned():
            if forward.preimage is not None:
                return forward, ()
            return replace(forward, failed=True), (_failure(forward, event),)
        case _:
            assert_never(event)


def _failure(
    forward: ForwardCircuit,
    event: DownstreamFailed | DownstreamMalformed | DownstreamRefused | DownstreamAbandoned,
) -> FailHtlc:
    match event:
        case DownstreamFailed(reason=b""):
            return fail_htlc(forward.upstream, forward.shared_secret, PermanentChannelFailure())
        case DownstreamFailed(reason=reason):
            # bolt4.errors.return
            return FailHtlc(forward.upstream, wrap_failure(forward.shared_secret, reason), event.attribution)
        case DownstreamMalformed(sha256_of_onion=digest, failure_code=code):
            # BOLT 2, update_fail_malformed_htlc: we convert it into an ordinary failure of our own
            message = code.to_bytes(2, "big") + digest
            # bolt2.removal.malformed
            return FailHtlc(forward.upstream, build_failure(forward.shared_secret, message))
        case DownstreamRefused() | DownstreamAbandoned():
            return fail_htlc(forward.upstream, forward.shared_secret, TemporaryChannelFailure(b""))
        case _:
            assert_never(event)
