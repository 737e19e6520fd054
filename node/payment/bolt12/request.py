"""Invoice requests: those that respond to an offer, and refunds, which have none."""

import re

from msgspec import Struct

from node.crypto.hashes import sha256
from node.crypto.keys import public_key
from node.errors import ErrorCode, Invalid, MalformedMessage, Refused
from node.payment.bolt12 import checks, offer, records, text
from node.payment.bolt12.checks import BITCOIN
from node.payment.bolt12.offer import Bolt12Offer
from node.payment.invoice import MAX_AMOUNT_MSAT
from node.wire.blinding import BlindedPath
from node.wire.bolt12 import InvoiceRequestFields
from node.wire.codec import decode_tlvs, encode_tlvs

NAME = "invoice_request"
MAX_NOTE_BYTES = 512
OFFER_ABSOLUTE_EXPIRY, INVREQ_CHAIN, INVREQ_AMOUNT, INVREQ_QUANTITY = 14, 80, 82, 86  # TLV types

_BIP_353_PART = re.compile(rb"[0-9a-zA-Z_.-]*")


class InvoiceRequestRejected(Refused):
    """A request that we answer with an invoice_error; `field` is the TLV type at fault."""

    def __init__(self, reason: str, field: int) -> None:
        super().__init__(reason)
        self.field = field


class InvoiceRequest(Struct, frozen=True):
    raw: bytes
    fields: InvoiceRequestFields

    @property
    def is_refund(self) -> bool:
        return not offer.names_issuer(self.fields)

    @property
    def request_id(self) -> bytes:
        return id_of(self.raw)

    @property
    def text(self) -> str:
        return text.encode(text.REQUEST, self.raw)


def id_of(stream: bytes) -> bytes:
    """Of the request that this is or repeats."""
    return sha256(records.within(stream, records.REQUEST_TYPES))


def chain_of(fields: InvoiceRequestFields) -> bytes:
    return fields.invreq_chain or BITCOIN


def read(raw: bytes) -> InvoiceRequest:
    """Raises MalformedMessage for a request that everybody must reject."""
    checks.check_types(raw, (*records.REQUEST_TYPES, records.SIGNATURE_TYPES))  # bolt12.request_reader.types
    fields = decode_tlvs(InvoiceRequestFields, raw)  # bolt12.request_reader.hops
    if fields.invreq_payer_id is None or fields.invreq_metadata is None:  # bolt12.request_reader.payer
        raise MalformedMessage("invreq_payer_id or invreq_metadata is missing")
    checks.check_point("invreq_payer_id", fields.invreq_payer_id)
    checks.check_features("invreq_features", fields.invreq_features)  # bolt12.request_reader.features
    checks.check_paths("invreq_paths", fields.invreq_paths)
    name = fields.invreq_bip_353_name
    if name is not None and not _BIP_353_PART.fullmatch(
        name.name + name.domain
    ):  # bolt12.request_reader.name
        raise MalformedMessage("invreq_bip_353_name has characters that are not allowed")
    request = InvoiceRequest(raw, fields)
    if request.is_refund:
        _check_refund(fields)
    else:
        offer.check_fields(fields)
    # BOLT 12 has a refund's writer leave the signature out; Core Lightning's has one
    is_unsigned_refund = request.is_refund and fields.signature is None
    # bolt12.request_reader.signature
    if not is_unsigned_refund and not records.is_signed(NAME, raw, fields.invreq_payer_id, fields.signature):
        raise MalformedMessage("it is not signed by invreq_payer_id")
    return request


def _check_refund(fields: InvoiceRequestFields) -> None:
    for name in ("offer_chains", "offer_features", "offer_quantity_max"):  # bolt12.refund_reader.fields
        if getattr(fields, name) is not None:
            raise MalformedMessage(f"{name} is set without an offer")
    if not fields.invreq_amount:  # bolt12.refund_reader.amount
        raise MalformedMessage("invreq_amount is missing or zero")


def expected_msat(fields: InvoiceRequestFields) -> int | None:
    """What the offer asks for the quantity; None without an amount, or with one in another currency."""
    if fields.offer_amount is None or fields.offer_currency is not None:
        return None
    return fields.offer_amount * (fields.invreq_quantity or 1)  # bolt12.request_reader.expected


def asked_msat(fields: InvoiceRequestFields) -> int | None:
    """The amount that its invoice must have; None where the issuer converts a currency."""
    return expected_msat(fields) if fields.invreq_amount is None else fields.invreq_amount


def amount_to_invoice(request: InvoiceRequest, chain_hash: bytes, now_s: float) -> int:
    """For a request that repeats an offer of ours. Raises InvoiceRequestRejected."""
    fields = request.fields
    if offer.is_expired(fields, now_s):
        raise InvoiceRequestRejected("the offer has expired", OFFER_ABSOLUTE_EXPIRY)
    if chain_of(fields) != chain_hash:  # bolt12.request_reader.chain
        raise InvoiceRequestRejected("invreq_chain is not the offer's chain", INVREQ_CHAIN)
    if problem := _quantity_problem(fields.offer_quantity_max, fields.invreq_quantity):
        raise InvoiceRequestRejected(
            f"invreq_quantity {problem}", INVREQ_QUANTITY
        )  # bolt12.request_reader.quantity
    amount_msat, least_msat = asked_msat(fields), expected_msat(fields) or 1
    if amount_msat is None:  # bolt12.request_reader.no_amount
        raise InvoiceRequestRejected(
            "invreq_amount is required, because the offer has no amount", INVREQ_AMOUNT
        )
    if amount_msat < least_msat:  # bolt12.request_reader.too_little
        raise InvoiceRequestRejected(f"invreq_amount is less than {least_msat} msat", INVREQ_AMOUNT)
    if amount_msat > MAX_AMOUNT_MSAT:
        field = INVREQ_QUANTITY if fields.invreq_amount is None else INVREQ_AMOUNT
        raise InvoiceRequestRejected(f"the amount is above {MAX_AMOUNT_MSAT} msat", field)
    return amount_msat


def _quantity_problem(most: int | None, quantity: int | None) -> str:
    if most is None:
        return "" if quantity is None else "is not allowed by this offer; leave it out"
    if quantity is None or quantity < 1 or 0 < most < quantity:
        return f"must be 1 to {most}" if most else "must be at least 1"
    return ""


def for_offer(
    wanted: Bolt12Offer,
    *,
    chain_hash: bytes,
    metadata: bytes,
    payer_secret: bytes,
    amount_msat: int | None = None,
    quantity: int | None = None,
    note: str = "",
) -> InvoiceRequest:
    """`metadata` is unpredictable. Where the offer counts items, `quantity` is 1 unless given. Raises Invalid."""
    offer_fields = wanted.fields
    offer.check_text("payer_note", note, MAX_NOTE_BYTES)
    if quantity is None and offer_fields.offer_quantity_max is not None:
        quantity = 1
    if problem := _quantity_problem(
        offer_fields.offer_quantity_max, quantity
    ):  # bolt12.request_writer.quantity
        raise Invalid(f"quantity: {problem}")
    if amount_msat is not None:
        offer.check_amount(amount_msat)
    elif offer_fields.offer_amount is None:  # bolt12.request_writer.no_amount
        raise Invalid("amount_msat: is required, because the offer has no amount")
    ours = InvoiceRequestFields(  # bolt12.request_writer.types
        invreq_metadata=metadata,
        invreq_chain=None if chain_hash == BITCOIN else chain_hash,  # bolt12.request_writer.chain
        invreq_amount=amount_msat,
        invreq_quantity=quantity,
        invreq_payer_id=public_key(payer_secret),
        invreq_payer_note=note or None,
    )
    unsigned = records.merged(wanted.raw, encode_tlvs(ours))  # bolt12.request_writer.copy
    raw = records.signed(NAME, unsigned, payer_secret)  # bolt12.request_writer.signature
    fields = decode_tlvs(InvoiceRequestFields, raw)
    if (least_msat := expected_msat(fields)) is not None:
        offer.check_amount(least_msat, "offer" if quantity is None else "quantity")
        if amount_msat is not None and amount_msat < least_msat:  # bolt12.request_writer.too_little
            raise Invalid(
                f"amount_msat: {amount_msat} is less than the offer's {least_msat} msat; raise it, or leave it out"
            )
    return InvoiceRequest(raw, fields)


def refund(
    *,
    chain_hash: bytes,
    metadata: bytes,
    payer_id: bytes,
    amount_msat: int,
    description: str,
    expires_at_s: int,
    issuer: str = "",
    paths: tuple[BlindedPath, ...] = (),
) -> InvoiceRequest:
    """Without `paths`, `payer_id` is the node that the invoice is sent to. Raises Invalid."""
    offer.check_amount(amount_msat)
    offer.check_text("description", description, offer.MAX_DESCRIPTION_BYTES)
    offer.check_text("issuer", issuer, offer.MAX_ISSUER_BYTES)
    if not description:  # bolt12.refund_writer.description
        raise Invalid("description: is required for a refund; say what it is for")
    fields = InvoiceRequestFields(  # bolt12.refund_writer.fields, bolt12.refund_writer.omitted
        invreq_metadata=metadata,
        offer_description=description,
        offer_absolute_expiry=expires_at_s,
        offer_issuer=issuer or None,
        invreq_chain=None if chain_hash == BITCOIN else chain_hash,
        invreq_amount=amount_msat,
        invreq_payer_id=payer_id,
        invreq_paths=paths or None,
    )
    return InvoiceRequest(encode_tlvs(fields), fields)


def refund_msat(request: InvoiceRequest, chain_hash: bytes, now_s: float) -> int:
    """What somebody else's refund pays us. Raises Refused unless this node may claim it now."""
    fields = request.fields
    if not request.is_refund:
        raise Invalid(
            "refund: is a request for the invoice of an offer; only the offer's issuer can answer it"
        )
    if chain_of(fields) != chain_hash:  # bolt12.request_reader.chain
        raise Invalid(
            "refund: is for another network than this node's; ask the payer for one on this network"
        )
    if offer.is_expired(fields, now_s):
        raise Refused("refund: has expired; ask the payer for a new one", error_code=ErrorCode.OFFER_EXPIRED)
    assert fields.invreq_amount is not None, "`read` has checked it"
    offer.check_amount(fields.invreq_amount, "refund")
    return fields.invreq_amount
