"""The offer or refund that an incoming payment is for, carried in the invoice's path_id."""

from msgspec import Struct, msgpack

from node.payment.bolt12 import offer
from node.payment.bolt12.request import InvoiceRequest

MAX_TEXT_BYTES = 200  # every hop of the payer's route needs room in the same onion


class PaymentPurpose(Struct, frozen=True, array_like=True):
    """Stored with the payment: new fields come last, with defaults."""

    is_refund: bool
    id: bytes  # of our offer, or of the payer's refund
    payer_id: bytes
    quantity: int | None
    text: str  # the payer's note; of a refund, its description


def encode(request: InvoiceRequest) -> bytes:
    fields, is_refund = request.fields, request.is_refund
    text = (fields.offer_description if is_refund else fields.invreq_payer_note) or ""
    assert fields.invreq_payer_id is not None, "`request.read` has checked it"
    origin = PaymentPurpose(
        is_refund,
        request.request_id if is_refund else offer.id_of(request.raw),
        fields.invreq_payer_id,
        fields.invreq_quantity,
        text.encode()[:MAX_TEXT_BYTES].decode(errors="ignore"),
    )
    return msgpack.encode(origin)


def decode(data: bytes) -> PaymentPurpose:
    """Of what `encode` has made: the path_id is authenticated."""
    return msgpack.decode(data, type=PaymentPurpose)
