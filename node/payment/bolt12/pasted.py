"""BOLT 12 strings as people paste them: bare, wrapped over lines, or in a `lightning:` link or a BIP 321 URI."""

from node.errors import Invalid, MalformedMessage
from node.inputs.amounts import MSAT_PER
from node.inputs.text import quoted
from node.payment.bolt12 import invoice, offer, request, text
from node.payment.bolt12.invoice import Bolt12Invoice
from node.payment.bolt12.offer import Bolt12Offer
from node.payment.bolt12.request import InvoiceRequest
from node.payment.request import BOLT12_KINDS, unwrapped
from node.wire.codec import split_tlvs

DRAFT_NODE_ID, DRAFT_PAYER_KEY = 30, 38  # TLV types


def prefix_of(pasted: str, field: str) -> str | None:
    """None unless it is a BOLT 12 string. Of a URI that has both, the BOLT 11 invoice counts. Raises Invalid."""
    start = unwrapped(pasted, field, ("lightning", "lno"))[0].lower().replace("+", "")[:4]
    return next((prefix for prefix in BOLT12_KINDS if start == f"{prefix}1"), None)


def parse(pasted: str, field: str) -> Bolt12Offer | InvoiceRequest | Bolt12Invoice:
    """Raises Invalid."""
    bare = unwrapped(pasted, field, ("lno", "lightning"))[0]
    if prefix_of(bare, field) is None:
        raise Invalid(
            f"{field}: {quoted(bare, 24)} is not a BOLT 12 string, which begins with lno1, lnr1 or lni1"
        )
    try:
        prefix, raw = text.decode(bare)
        if _is_draft(prefix, raw):
            raise Invalid(
                f"{field}: is in a draft format of BOLT 12, as made by Core Lightning before 22.11, "
                "which current nodes cannot use; ask its issuer for a new one"
            )
        if prefix == text.OFFER:
            return offer.read(raw)
        return request.read(raw) if prefix == text.REQUEST else invoice.read(raw)
    except MalformedMessage as error:
        raise Invalid(f"{field}: is not valid: {error}; check that it was copied whole") from error


def _is_draft(prefix: str, raw: bytes) -> bool:
    """Until late 2022 an offer had its node id in record 30, and a request or an invoice its payer's key in 38.

    Both were x-only at first. Today no record has one of these types. Raises MalformedMessage.
    """
    key_type = DRAFT_NODE_ID if prefix != text.REQUEST else DRAFT_PAYER_KEY
    return any(number == key_type and len(value) in (32, 33) for number, value in split_tlvs(raw))


def parse_offer(pasted: str, field: str = "offer") -> Bolt12Offer:
    if not isinstance(found := parse(pasted, field), Bolt12Offer):
        raise _other_kind(found, field)
    return found


def parse_refund(pasted: str, field: str = "refund") -> InvoiceRequest:
    if not isinstance(found := parse(pasted, field), InvoiceRequest):
        raise _other_kind(found, field)
    return found


def parse_invoice(pasted: str, field: str) -> Bolt12Invoice:
    if not isinstance(found := parse(pasted, field), Bolt12Invoice):
        raise _other_kind(found, field)
    return found


def uri_amount_msat(pasted: str, wanted: Bolt12Offer, field: str = "offer") -> int | None:
    """What a URI around an offer asks for, unless the offer says it itself. Raises Invalid if they differ."""
    asked_msat, offer_fields = unwrapped(pasted, field, ("lno", "lightning"))[1], wanted.fields
    if not asked_msat or offer_fields.offer_amount is None or offer_fields.offer_currency is not None:
        return asked_msat or None
    if abs(offer_fields.offer_amount - asked_msat) >= MSAT_PER["sat"]:  # a URI rounds to satoshis
        raise Invalid(
            f"{field}: the URI asks for {asked_msat:,} msat and its offer for {offer_fields.offer_amount:,}; "
            "ask the payee which is right"
        )
    return None


def _other_kind(found: Bolt12Offer | InvoiceRequest | Bolt12Invoice, field: str) -> Invalid:
    return Invalid(f"{field}: is {BOLT12_KINDS[found.text[:3]]}")
