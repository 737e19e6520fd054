"""BOLT 12 invoices: reading and writing them, and whether one answers a request of ours."""

from msgspec import Struct

from node.crypto.keys import public_key
from node.errors import ErrorCode, Invalid, MalformedMessage, Refused
from node.payment.bolt12 import checks, offer, records, request, text
from node.payment.bolt12.request import InvoiceRequest
from node.payment.invoice import MAX_AMOUNT_MSAT
from node.wire.blinding import BlindedPath, BlindedPayInfo
from node.wire.bolt12 import InvoiceFields
from node.wire.codec import decode_tlvs, encode_tlvs
from node.wire.features import Feature, Features

NAME = "invoice"
DEFAULT_EXPIRY_S = 7_200
FEATURES = Features.of(optional=(Feature.BASIC_MPP,))


class Bolt12Invoice(Struct, frozen=True, kw_only=True):
    """Signed by `node_id`. `paths` are those that this node can use, in the payee's order."""

    raw: bytes
    fields: InvoiceFields
    payment_hash: bytes
    amount_msat: int
    node_id: bytes
    expires_at_s: int
    paths: tuple[tuple[BlindedPath, BlindedPayInfo], ...]

    @property
    def offer_id(self) -> bytes | None:
        """None for the invoice of a refund."""
        return offer.id_of(self.raw) if offer.names_issuer(self.fields) else None

    @property
    def allows_mpp(self) -> bool:
        return Features.from_bytes(self.fields.invoice_features or b"").supports(Feature.BASIC_MPP)

    @property
    def requires_mpp(self) -> bool:
        return Features.from_bytes(self.fields.invoice_features or b"").requires(Feature.BASIC_MPP)

    @property
    def text(self) -> str:
        return text.encode(text.INVOICE, self.raw)


def read(raw: bytes) -> Bolt12Invoice:
    """Raises MalformedMessage for an invoice that everybody must reject."""
    fields = decode_tlvs(InvoiceFields, raw)  # bolt12.invoice_reader.hops
    amount_msat, created_at_s = fields.invoice_amount, fields.invoice_created_at
    payment_hash, node_id = fields.invoice_payment_hash, fields.invoice_node_id
    # bolt12.invoice_reader.required
    if amount_msat is None or created_at_s is None or payment_hash is None or node_id is None:
        raise MalformedMessage(
            "invoice_amount, invoice_created_at, invoice_payment_hash or invoice_node_id is missing"
        )
    checks.check_point("invoice_node_id", node_id)
    if not records.is_signed(NAME, raw, node_id, fields.signature):  # bolt12.invoice_reader.signature
        raise MalformedMessage("it is not signed by invoice_node_id")
    if fields.offer_issuer_id not in (None, node_id):  # bolt12.invoice_reader.issuer_id
        raise MalformedMessage("invoice_node_id is not offer_issuer_id")
    if not 0 < amount_msat <= MAX_AMOUNT_MSAT:
        raise MalformedMessage(f"invoice_amount is {amount_msat} msat, which is out of range")
    # bolt12.invoice_reader.amount, bolt12.invoice_reader.authorized
    if (asked_msat := request.asked_msat(fields)) not in (None, amount_msat):
        raise MalformedMessage(f"invoice_amount is {amount_msat} msat, and {asked_msat} msat were asked for")
    checks.check_features(
        "invoice_features", fields.invoice_features, FEATURES
    )  # bolt12.invoice_reader.features
    expiry_s = DEFAULT_EXPIRY_S if fields.invoice_relative_expiry is None else fields.invoice_relative_expiry
    return Bolt12Invoice(
        raw=raw,
        fields=fields,
        payment_hash=payment_hash,
        amount_msat=amount_msat,
        node_id=node_id,
        expires_at_s=created_at_s + expiry_s,
        paths=_usable_paths(fields),
    )


def _usable_paths(fields: InvoiceFields) -> tuple[tuple[BlindedPath, BlindedPayInfo], ...]:
    paths, infos = fields.invoice_paths, fields.invoice_blindedpay
    if paths is None:  # bolt12.invoice_reader.paths
        raise MalformedMessage("invoice_paths is missing")
    checks.check_paths("invoice_paths", paths)
    if infos is None or len(infos) != len(paths):  # bolt12.invoice_reader.payinfo
        raise MalformedMessage("invoice_blindedpay does not have one entry for each path")
    # bolt12.invoice_reader.path_features, bolt12.invoice_reader.order
    pairs = zip(paths, infos, strict=True)
    usable = tuple((path, info) for path, info in pairs if checks.unknown_even_bit(info.features) is None)
    if not usable:
        raise MalformedMessage("every path requires a feature that this node does not support")
    return usable


def check_answers(invoice: Bolt12Invoice, asked: InvoiceRequest, sent_by: BlindedPath | None) -> None:
    """`sent_by`: the offer's path that the request took. Raises MalformedMessage."""
    if request.id_of(invoice.raw) != asked.request_id:  # bolt12.invoice_reader.copy
        raise MalformedMessage("it does not repeat the invoice request")
    if asked.fields.offer_issuer_id is not None or sent_by is None:
        return
    if invoice.node_id != sent_by.hops[-1].blinded_node_id:  # bolt12.invoice_reader.blinded_id
        raise MalformedMessage("invoice_node_id is not the end of the path that the request took")


def check_payable(invoice: Bolt12Invoice, chain_hash: bytes, now_s: float) -> None:
    """Raises Refused unless this node may pay it now."""
    if request.chain_of(invoice.fields) != chain_hash:  # bolt12.invoice_reader.chain
        raise Invalid("the invoice is for another network than this node's; ask for one on this network")
    if now_s > invoice.expires_at_s:  # bolt12.invoice_reader.expiry
        raise Refused(
            f"the invoice expired {now_s - invoice.expires_at_s:.0f} s ago; ask the payee for a new one",
            error_code=ErrorCode.INVOICE_EXPIRED,
        )


def write(
    asked: InvoiceRequest,
    *,
    secret: bytes,
    amount_msat: int,
    payment_hash: bytes,
    created_at_s: int,
    expiry_s: int,
    paths: tuple[BlindedPath, ...],
    payinfos: tuple[BlindedPayInfo, ...],
) -> bytes:
    """The signed TLV stream. `secret` is that of the offer's offer_issuer_id, if there is one."""
    node_id = public_key(secret)
    assert asked.fields.offer_issuer_id in (None, node_id)  # bolt12.invoice_writer.node_id
    assert amount_msat == request.asked_msat(asked.fields)  # bolt12.invoice_writer.amount
    assert len(paths) == len(payinfos) > 0  # bolt12.invoice_writer.paths
    ours = InvoiceFields(
        invoice_paths=paths,
        invoice_blindedpay=payinfos,
        invoice_created_at=created_at_s,  # bolt12.invoice_writer.time
        invoice_relative_expiry=None if expiry_s == DEFAULT_EXPIRY_S else expiry_s,
        invoice_payment_hash=payment_hash,  # bolt12.invoice_writer.hash
        invoice_amount=amount_msat,
        invoice_features=FEATURES.to_bytes(),  # bolt12.invoice_writer.mpp
        invoice_node_id=node_id,
    )
    repeated = records.within(asked.raw, records.REQUEST_TYPES)  # bolt12.invoice_writer.copy
    # bolt12.invoice_writer.signature
    return records.signed(NAME, records.merged(repeated, encode_tlvs(ours)), secret)
