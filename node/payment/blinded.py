"""Paying over blinded paths.

In pathfinding and in a `Route`, a blinded path is one virtual channel from its introduction node to `PAYEE`.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from node.crypto import sphinx
from node.errors import Refused
from node.payment.payment_path import BlindedPaymentPath
from node.payment.route import PaymentOnion, Route, forwarding_payloads
from node.wire.blinding import BlindedPath, BlindedPayInfo, PaymentRelay
from node.wire.bolt4 import HopPayload
from node.wire.codec import encode_tlvs

# BIP 341's point without a known secret: no node of the graph can have it
PAYEE = bytes.fromhex("0250929b74c1a04954b78b4b6035e97a5e078a5a0f28ec96d547bfee9ace803ac0")
MILLION = 1_000_000


def is_blinded(route: Route) -> bool:
    return route[-1].node_id == PAYEE


def without_own_hop(info: BlindedPayInfo, relay: PaymentRelay) -> BlindedPayInfo:
    """A path's fees and delta without its first hop, which is ours. Rounding never underpays."""
    scale = MILLION + relay.fee_proportional_millionths
    base_msat = max(0, -((relay.fee_base_msat - info.fee_base_msat) * MILLION // scale))
    fee_ppm = max(
        0, -((relay.fee_proportional_millionths - info.fee_proportional_millionths) * MILLION // scale)
    )
    return replace(
        info,
        fee_base_msat=base_msat + (fee_ppm > 0),
        fee_proportional_millionths=fee_ppm,
        cltv_expiry_delta=max(0, info.cltv_expiry_delta - relay.cltv_expiry_delta),
    )


def build_onion(
    route: Route,
    paths: Sequence[BlindedPaymentPath],
    height: int,
    payment_hash: bytes,
    total_msat: int,
    session_key: bytes,
) -> PaymentOnion:
    """Build the onion, with a shared secret for each blinded hop too.

    Raises Refused if the payloads do not fit.
    """
    *public, last = route
    path = next((each.path for each in paths if each.short_channel_id == last.short_channel_id), None)
    if path is None or not public or public[-1].node_id != path.first_node_id:
        raise Refused("the route ends in none of the blinded paths")
    # bolt4.blinded.payer_keys: the introduction node gets an onion for its real id
    node_ids = [*(hop.node_id for hop in public), *(hop.blinded_node_id for hop in path.hops[1:])]
    inside = path_payloads(path, last.amount_msat, height + last.expiry_delta, total_msat)
    payloads = [*map(encode_tlvs, forwarding_payloads(public, height)), *inside]
    return PaymentOnion(*sphinx.build(session_key, list(zip(node_ids, payloads, strict=True)), payment_hash))


def path_payloads(path: BlindedPath, amount_msat: int, cltv_expiry: int, total_msat: int) -> list[bytes]:
    # bolt4.blinded.payer_payloads
    payloads = [HopPayload(encrypted_recipient_data=hop.encrypted_recipient_data) for hop in path.hops]
    payloads[0] = replace(payloads[0], current_path_key=path.first_path_key)
    payloads[-1] = replace(
        payloads[-1],
        amt_to_forward=amount_msat,
        outgoing_cltv_value=cltv_expiry,
        total_amount_msat=total_msat,
    )
    return [encode_tlvs(each) for each in payloads]
