"""Selects the blinded paths of an invoice that a payment can use. Their parameters are untrusted."""

from msgspec.structs import replace

from node.channel.deadlines import MAX_EXPIRY_BLOCKS
from node.crypto.sphinx import HOP_PAYLOADS_LENGTH
from node.errors import ErrorCode, Invalid, Refused
from node.payment.blinded import path_payloads, without_own_hop
from node.payment.blinded_path import is_valid
from node.payment.onion_messages import HOP_OVERHEAD
from node.payment.path_entry import ScidResolver, skip_own_hops
from node.payment.payment_path import BlindedPaymentPath
from node.payment.send import MAX_SENT_PARTS, OutgoingPayment
from node.wire.features import Features

MAX_PATHS = 20  # of one invoice; the others are not looked at
MAX_REASONS = 3  # in an error
LATEST_HEIGHT = (1 << 32) - 1


def with_usable_paths(payment: OutgoingPayment, node_secret: bytes, names: ScidResolver) -> OutgoingPayment:
    """Keep the usable paths, each starting at another node's id. Raises Refused if there is none."""
    if payment.custom_records or payment.route_hints:
        field = "custom_records" if payment.custom_records else "route_hints"
        raise Invalid(f"{field}: cannot be used with an invoice that has blinded paths; leave them out")
    usable: dict[int, BlindedPaymentPath] = {}
    reasons = []
    for number, given in enumerate(payment.blinded_paths[:MAX_PATHS], 1):
        try:
            path = _resolve_entry(payment, given, node_secret, names)
            _check_pay_info(payment, path)
        except Refused as error:
            reasons.append(f"path {number}: {error}")
        else:
            usable.setdefault(path.short_channel_id, path)
    if not usable:
        raise Refused(
            f"no blinded path of the invoice can be used ({'; '.join(reasons[:MAX_REASONS])})",
            error_code=ErrorCode.NO_ROUTE,
        )
    return replace(payment, blinded_paths=tuple(usable.values()))


def _resolve_entry(
    payment: OutgoingPayment, given: BlindedPaymentPath, node_secret: bytes, names: ScidResolver
) -> BlindedPaymentPath:
    if not is_valid(given.path):
        raise Refused("it has a key that is not on the curve")
    path, ours = skip_own_hops(given.path, payment.source, node_secret, names)
    if path.first_node_id == payment.source:
        raise Refused("it ends at this node, which cannot pay itself")
    info = given.info
    for data in ours:
        if data.payment_relay is None:
            raise Refused("its hop through this node has no payment_relay")
        info = without_own_hop(info, data.payment_relay)
    return BlindedPaymentPath(path, info)


def _check_pay_info(payment: OutgoingPayment, found: BlindedPaymentPath) -> None:
    info, amount_msat = found.info, payment.amount_msat
    if unknown := Features.from_bytes(info.features).unknown_even(Features()):
        raise Refused(f"it requires feature {unknown[0]}, which this node does not know")
    parts = min(payment.max_parts, MAX_SENT_PARTS)
    least_msat = max(1, info.htlc_minimum_msat, amount_msat if parts == 1 else 0)
    if not least_msat <= min(amount_msat, info.htlc_maximum_msat):
        raise Refused(
            f"it takes {info.htlc_minimum_msat} to {info.htlc_maximum_msat} msat, and the amount is {amount_msat}"
        )
    # a path that is too expensive for the whole may still carry a part, if there is another one
    fee_msat = info.fee_msat(least_msat if len(payment.blinded_paths) > 1 else amount_msat)
    if fee_msat > payment.max_fee_msat:
        raise Refused(f"its fee is {fee_msat} msat, and max_fee_msat is {payment.max_fee_msat}")
    most = min(MAX_EXPIRY_BLOCKS, payment.constraints.max_expiry_delta) - payment.final_expiry_delta
    if info.cltv_expiry_delta > most:
        raise Refused(f"its CLTV delta is {info.cltv_expiry_delta} blocks, and the limit is {most}")
    payloads = path_payloads(found.path, amount_msat, LATEST_HEIGHT, amount_msat)
    if sum(len(each) + HOP_OVERHEAD for each in payloads) > HOP_PAYLOADS_LENGTH:
        raise Refused("it does not fit into an onion")
