"""The payment of a BOLT 12 invoice."""

from msgspec.structs import replace

from node.errors import Invalid
from node.payment.bolt12.invoice import Bolt12Invoice
from node.payment.bolt12.offer import MAX_DESCRIPTION_BYTES
from node.payment.builders import pay_blinded
from node.payment.payment_path import BlindedPaymentPath
from node.payment.send import OutgoingPayment, SendConstraints


def payment(
    invoice: Bolt12Invoice,
    *,
    source: bytes,
    max_fee_msat: int,
    max_parts: int,
    now_s: float,
    deadline_s: float,
) -> OutgoingPayment:
    """For exactly the invoice's amount. Raises Refused where none of its paths can be used."""
    if invoice.node_id == source:
        raise Invalid("the invoice is this node's own; use `rebalance` to move funds between its channels")
    made = pay_blinded(
        [BlindedPaymentPath(*each) for each in invoice.paths],
        source=source,
        destination=invoice.node_id,
        payment_hash=invoice.payment_hash,
        amount_msat=invoice.amount_msat,
        max_fee_msat=max_fee_msat,
        max_parts=max_parts if invoice.allows_mpp else 1,  # bolt12.invoice_reader.mpp
        now_s=now_s,
        deadline_s=deadline_s,
        description=(invoice.fields.offer_description or "")[:MAX_DESCRIPTION_BYTES],
    )
    if invoice.requires_mpp:  # bolt12.invoice_reader.compulsory_mpp
        if max_parts < 2:
            raise Invalid(
                f"max_parts: {max_parts} is too small, because the invoice requires MPP; use at least 2"
            )
        made = replace(made, constraints=SendConstraints(max_part_msat=(invoice.amount_msat + 1) // 2))
    if invoice.offer_id is None:
        return made  # the invoice repeats the refund, which anybody who may list payments could then claim
    return replace(made, offer_id=invoice.offer_id, bolt12=invoice.text)
