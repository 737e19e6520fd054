"""The TLV streams of BOLT 12: offer, invoice_request, invoice and invoice_error."""

from typing import Annotated

from node.errors import MalformedMessage
from node.wire.blinding import BlindedPaths, BlindedPayInfos
from node.wire.codec import RepeatedField, TlvStream, WireStruct
from node.wire.fields import TU32, TU64, U8, ChainHash, Data, Point, Remainder, Sha256, Signature, Tlv, take

# Their TLV types in an onion message's payload
INVOICE_REQUEST, INVOICE, INVOICE_ERROR = 64, 66, 68
SIGNATURE = 240
CHAIN_HASH_SIZE = 32


class Utf8Field:
    """Text to the end of its record."""

    code: str | None = None
    size: int | None = None

    def encode(self, value: object) -> bytes:
        assert isinstance(value, str)
        return value.encode()

    def decode(self, data: bytes, offset: int) -> tuple[object, int]:
        try:
            return data[offset:].decode(), len(data)
        except UnicodeDecodeError as error:
            raise MalformedMessage("a text field is not UTF-8") from error


class ChainHashesField:
    """Chain hashes to the end of their record."""

    code: str | None = None
    size: int | None = None

    def encode(self, value: object) -> bytes:
        assert isinstance(value, tuple)
        return b"".join(value)

    def decode(self, data: bytes, offset: int) -> tuple[object, int]:
        starts = range(offset, len(data), CHAIN_HASH_SIZE)
        return tuple(take(data, at, at + CHAIN_HASH_SIZE) for at in starts), len(data)


class ShortBytesField:
    """A length in one byte, then that many bytes."""

    code: str | None = None
    size: int | None = None

    def encode(self, value: object) -> bytes:
        assert isinstance(value, bytes)
        return bytes((len(value),)) + value

    def decode(self, data: bytes, offset: int) -> tuple[object, int]:
        end = offset + 1 + take(data, offset, offset + 1)[0]
        return take(data, offset + 1, end), end


Text = Annotated[str, Utf8Field()]


class Bip353Name(WireStruct, frozen=True):
    name: Annotated[bytes, ShortBytesField()]
    domain: Annotated[bytes, ShortBytesField()]


class FallbackAddress(WireStruct, frozen=True):
    version: U8
    address: Data


class OfferFields(TlvStream, frozen=True, kw_only=True):
    offer_chains: Annotated[tuple[bytes, ...] | None, Tlv(2, ChainHashesField())] = None
    offer_metadata: Annotated[Remainder | None, Tlv(4)] = None
    offer_currency: Annotated[Text | None, Tlv(6)] = None
    offer_amount: Annotated[TU64 | None, Tlv(8)] = None
    offer_description: Annotated[Text | None, Tlv(10)] = None
    offer_features: Annotated[Remainder | None, Tlv(12)] = None
    offer_absolute_expiry: Annotated[TU64 | None, Tlv(14)] = None
    offer_paths: Annotated[BlindedPaths | None, Tlv(16)] = None
    offer_issuer: Annotated[Text | None, Tlv(18)] = None
    offer_quantity_max: Annotated[TU64 | None, Tlv(20)] = None
    offer_issuer_id: Annotated[Point | None, Tlv(22)] = None


class InvoiceRequestFields(OfferFields, frozen=True, kw_only=True):
    invreq_metadata: Annotated[Remainder | None, Tlv(0)] = None
    invreq_chain: Annotated[ChainHash | None, Tlv(80)] = None
    invreq_amount: Annotated[TU64 | None, Tlv(82)] = None
    invreq_features: Annotated[Remainder | None, Tlv(84)] = None
    invreq_quantity: Annotated[TU64 | None, Tlv(86)] = None
    invreq_payer_id: Annotated[Point | None, Tlv(88)] = None
    invreq_payer_note: Annotated[Text | None, Tlv(89)] = None
    invreq_paths: Annotated[BlindedPaths | None, Tlv(90)] = None
    invreq_bip_353_name: Annotated[Bip353Name | None, Tlv(91)] = None
    signature: Annotated[Signature | None, Tlv(SIGNATURE)] = None


class InvoiceFields(InvoiceRequestFields, frozen=True, kw_only=True):
    invoice_paths: Annotated[BlindedPaths | None, Tlv(160)] = None
    invoice_blindedpay: Annotated[BlindedPayInfos | None, Tlv(162)] = None
    invoice_created_at: Annotated[TU64 | None, Tlv(164)] = None
    invoice_relative_expiry: Annotated[TU32 | None, Tlv(166)] = None
    invoice_payment_hash: Annotated[Sha256 | None, Tlv(168)] = None
    invoice_amount: Annotated[TU64 | None, Tlv(170)] = None
    invoice_fallbacks: Annotated[
        tuple[FallbackAddress, ...] | None, Tlv(172, RepeatedField(FallbackAddress))
    ] = None
    invoice_features: Annotated[Remainder | None, Tlv(174)] = None
    invoice_node_id: Annotated[Point | None, Tlv(176)] = None


class InvoiceError(TlvStream, frozen=True, kw_only=True):
    erroneous_field: Annotated[TU64 | None, Tlv(1)] = None
    suggested_value: Annotated[Remainder | None, Tlv(3)] = None
    error: Annotated[Text | None, Tlv(5)] = None
