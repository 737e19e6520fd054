"""Builds the payment onion for a route, and computes the route's amount and fee."""

from collections.abc import Sequence

from msgspec import Struct

from node.crypto import sphinx
from node.crypto.hashes import hmac_sha256
from node.pathfinding.routes import PathHop, Route
from node.payment.custom_records import CustomRecords, encode_final
from node.wire.bolt4 import HopPayload, PaymentData
from node.wire.codec import encode_tlvs

__all__ = [
    "FinalPayload",
    "PathHop",
    "PaymentOnion",
    "Route",
    "amount_msat",
    "build_onion",
    "direction",
    "fee_msat",
    "forwarding_payloads",
    "session_key",
]


class FinalPayload(Struct, frozen=True, kw_only=True):
    """The fields that only the payee reads."""

    total_msat: int
    payment_secret: bytes | None
    payment_metadata: bytes | None
    keysend_preimage: bytes | None
    custom_records: CustomRecords = ()


class PaymentOnion(Struct, frozen=True):
    packet: bytes
    shared_secrets: tuple[bytes, ...]


def amount_msat(route: Route) -> int:
    """The amount that reaches the payee."""
    return route[-1].amount_msat


def fee_msat(route: Route) -> int:
    return route[0].amount_msat - route[-1].amount_msat


def direction(source: bytes, target: bytes) -> int:
    """BOLT 7, channel_update: 0 from the lesser node id to the greater, 1 back."""
    return int(source > target)


def session_key(entropy: bytes, part_id: int) -> bytes:
    """A secret per part; `entropy` is used for no other event."""
    return hmac_sha256(entropy, part_id.to_bytes(8, "big"))


def build_onion(
    route: Route, height: int, payment_hash: bytes, final: FinalPayload, session_key: bytes
) -> PaymentOnion:
    """Build the payment onion. Raises Refused if the payloads do not fit."""
    last = encode_final(_final(route[-1], height, final), final.custom_records)
    payloads = [*map(encode_tlvs, forwarding_payloads(route, height)), last]
    hops = [(hop.node_id, payload) for hop, payload in zip(route, payloads, strict=True)]
    return PaymentOnion(*sphinx.build(session_key, hops, payment_hash))


def forwarding_payloads(route: Sequence[PathHop], height: int) -> list[HopPayload]:
    """The payloads of all hops but the last. Each describes the HTLC that the hop is to offer."""
    return [
        HopPayload(
            amt_to_forward=after.amount_msat,  # bolt4.payload.forwarding
            outgoing_cltv_value=height + after.expiry_delta,
            short_channel_id=after.short_channel_id,
        )
        for after in route[1:]
    ]


def _final(last: PathHop, height: int, final: FinalPayload) -> HopPayload:
    secret = final.payment_secret
    return HopPayload(
        amt_to_forward=last.amount_msat,  # bolt4.payload.final
        outgoing_cltv_value=height + last.expiry_delta,
        # bolt4.payload.secret
        payment_data=None if secret is None else PaymentData(secret, final.total_msat),
        payment_metadata=final.payment_metadata,  # bolt4.payload.metadata
        keysend_preimage=final.keysend_preimage,
    )
