"""The rows of a settled circular payment: what each part cost, and which channel it filled."""

from node.backend.store.tables import RebalanceRow
from node.payment import route
from node.payment.send import OutgoingPayment


def rebalance_rows(payment: OutgoingPayment, ended_us: int) -> list[RebalanceRow]:
    """Their amounts and fees add up to the payment's. Parts that are still pending count, as in its `fee_msat`."""
    routes = [attempt.route for attempt in payment.attempts if attempt.failure is None]
    routes += [part.route for part in payment.parts]
    parts = [
        (channel_key(hops[-1].short_channel_id), route.amount_msat(hops), route.fee_msat(hops))
        for hops in routes
    ]
    # releases before 0.3.0 kept no attempts
    other_msat = payment.amount_msat - sum(amount_msat for _, amount_msat, _ in parts)
    other_fee_msat = payment.fee_msat - sum(fee_msat for _, _, fee_msat in parts)
    if other_msat or other_fee_msat:
        parts.append((b"", other_msat, other_fee_msat))
    return [
        RebalanceRow(payment.payment_hash, number, ended_us, payment.last_channel or channel, *amounts)
        for number, (channel, *amounts) in enumerate(parts)
    ]


def channel_key(short_channel_id: int) -> bytes:
    """As bytes, since a peer's alias may not fit a signed integer."""
    return short_channel_id.to_bytes(8, "big")
