"""Encodes, decodes and validates BOLT 12 offers."""

from msgspec import Struct

from node.crypto.hashes import sha256
from node.errors import ErrorCode, Invalid, MalformedMessage, Refused
from node.payment.bolt12 import checks, records, text
from node.payment.bolt12.checks import BITCOIN
from node.payment.invoice import MAX_AMOUNT_MSAT
from node.wire.blinding import BlindedPath
from node.wire.bolt12 import OfferFields
from node.wire.codec import decode_tlvs, encode_tlvs

# With both and three paths, an offer still fits a QR code.
MAX_DESCRIPTION_BYTES = 640
MAX_ISSUER_BYTES = 128


class Bolt12Offer(Struct, frozen=True):
    raw: bytes
    fields: OfferFields

    @property
    def offer_id(self) -> bytes:
        return id_of(self.raw)

    @property
    def text(self) -> str:
        return text.encode(text.OFFER, self.raw)


def id_of(stream: bytes) -> bytes:
    """Of the offer that this is or repeats: the SHA-256 of its records, as in Core Lightning."""
    return sha256(records.within(stream, records.OFFER_TYPES))


def read(raw: bytes) -> Bolt12Offer:
    """Raises MalformedMessage for an offer that nobody may respond to, on any chain and at any time."""
    checks.check_types(raw, records.OFFER_TYPES)  # bolt12.offer_reader.types
    fields = decode_tlvs(OfferFields, raw)  # bolt12.offer_reader.hops
    check_fields(fields)
    return Bolt12Offer(raw, fields)


def check_fields(fields: OfferFields) -> None:
    checks.check_features("offer_features", fields.offer_features)  # bolt12.offer_reader.features
    checks.check_paths("offer_paths", fields.offer_paths)
    checks.check_point("offer_issuer_id", fields.offer_issuer_id)
    if fields.offer_chains == ():
        raise MalformedMessage("offer_chains is empty")
    if (
        fields.offer_amount is not None and fields.offer_description is None
    ):  # bolt12.offer_reader.description
        raise MalformedMessage("offer_amount is set without offer_description")
    if fields.offer_amount == 0:  # bolt12.offer_reader.zero
        raise MalformedMessage("offer_amount is zero")
    if fields.offer_currency is not None and fields.offer_amount is None:  # bolt12.offer_reader.currency
        raise MalformedMessage("offer_currency is set without offer_amount")
    if not names_issuer(fields):  # bolt12.offer_reader.issuer
        raise MalformedMessage("it has neither offer_issuer_id nor offer_paths")


def names_issuer(fields: OfferFields) -> bool:
    """Whether it has an issuer id or paths. An invoice request with neither is a refund."""
    return fields.offer_issuer_id is not None or fields.offer_paths is not None


def is_expired(fields: OfferFields, now_s: float) -> bool:
    return fields.offer_absolute_expiry is not None and now_s > fields.offer_absolute_expiry


def check_usable(offer: Bolt12Offer, chain_hash: bytes, now_s: float) -> None:
    """Raises Refused unless this node may request an invoice for it now."""
    if chain_hash not in (offer.fields.offer_chains or (BITCOIN,)):  # bolt12.offer_reader.chain
        raise Invalid(
            "offer: is for another network than this node's; ask the issuer for one on this network"
        )
    if is_expired(offer.fields, now_s):  # bolt12.offer_reader.expiry
        raise Refused("offer: has expired; ask the issuer for a new one", error_code=ErrorCode.OFFER_EXPIRED)


def write(
    *,
    chain_hash: bytes,
    metadata: bytes,
    issuer_id: bytes,
    paths: tuple[BlindedPath, ...] = (),
    amount_msat: int | None = None,
    description: str = "",
    issuer: str = "",
    expires_at_s: int | None = None,
    quantity_max: int | None = None,
) -> Bolt12Offer:
    """`metadata` tells equal offers apart. A `quantity_max` of 0 is no limit. Raises Invalid."""
    check_text("description", description, MAX_DESCRIPTION_BYTES)
    check_text("issuer", issuer, MAX_ISSUER_BYTES)
    if amount_msat is not None:
        check_amount(amount_msat)  # bolt12.offer_writer.amount
        if not description:  # bolt12.offer_writer.description
            raise Invalid("description: is required for an offer with an amount; say what is paid for")
    if quantity_max is not None and quantity_max < 0:
        raise Invalid(f"quantity_max: {quantity_max} is negative; use 0 for no limit")
    fields = OfferFields(  # bolt12.offer_writer.types
        offer_chains=None if chain_hash == BITCOIN else (chain_hash,),  # bolt12.offer_writer.chains
        offer_metadata=metadata,
        offer_amount=amount_msat,  # bolt12.offer_writer.no_amount
        offer_description=description or None,
        offer_absolute_expiry=expires_at_s,  # bolt12.offer_writer.expiry
        offer_paths=paths or None,
        offer_issuer=issuer or None,
        offer_quantity_max=quantity_max,  # bolt12.offer_writer.quantity
        offer_issuer_id=issuer_id,  # bolt12.offer_writer.issuer_id
    )
    return Bolt12Offer(encode_tlvs(fields), fields)


def check_amount(amount_msat: int, field: str = "amount_msat") -> None:
    if not 0 < amount_msat <= MAX_AMOUNT_MSAT:
        raise Invalid(f"{field}: {amount_msat} msat is out of range; use 1 to {MAX_AMOUNT_MSAT}")


def check_text(field: str, value: str, most_bytes: int) -> None:
    try:
        size = len(value.encode())
    except UnicodeEncodeError as error:
        raise Invalid(f"{field}: is not valid Unicode; type it again") from error
    if size > most_bytes:
        raise Invalid(f"{field}: has {size} bytes, and the limit is {most_bytes}; shorten it")
