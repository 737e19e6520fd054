"""What the API shows of BOLT 12 offers, refunds and invoices."""

from collections.abc import Sequence

from node.backend.api.views import View, short_channel_id
from node.backend.offers.issuing import OwnOffer
from node.backend.offers.reach import Reach
from node.backend.offers.refunding import OwnRefund
from node.backend.store.identity import CHAIN_HASHES
from node.payment.bolt12 import offer, request
from node.payment.bolt12.checks import BITCOIN
from node.payment.bolt12.invoice import Invoice
from node.payment.bolt12.offer import Offer
from node.payment.bolt12.request import InvoiceRequest
from node.wire.blinding import BlindedPath
from node.wire.bolt12 import OfferFields, RequestFields

NETWORKS = {chain_hash: name for name, chain_hash in CHAIN_HASHES.items()}


def own_offer(own: OwnOffer, now_s: float, reach: Reach) -> View:
    made = own.offer
    problem = reach.problem(own.needs, receives=True) if own.is_active(now_s) else None
    fields, text = made.fields, made.text
    return {
        "offer_id": own.id.hex(),
        "bolt12": text,
        "uri": f"bitcoin:?lno={text}",
        "state": "disabled"
        if own.disabled_s is not None
        else "expired"
        if own.is_expired(now_s)
        else "active",
        "amount_msat": fields.offer_amount,
        "description": fields.offer_description or "",
        "issuer": fields.offer_issuer or "",
        "quantity_max": fields.offer_quantity_max,
        "expires_at_s": own.expires_at_s,
        "blinded": fields.offer_paths is not None,
        "payments": own.payments,
        "received_msat": own.received_msat,
        "number": own.number,
        "created_s": own.created_s,
        "problem": "" if problem is None else f"{problem.text}; {problem.remedy}",
    }


def own_refund(own: OwnRefund, state: str) -> View:
    made = own.request
    return {
        "refund_id": own.id.hex(),
        "bolt12": made.text,
        "state": state,
        "amount_msat": made.fields.invreq_amount,
        "max_fee_msat": own.max_fee_msat,
        "description": made.fields.offer_description or "",
        "issuer": made.fields.offer_issuer or "",
        "expires_at_s": own.expires_at_s,
        "blinded": made.fields.invreq_paths is not None,
        "payment_hash": _hex(own.payment_hash),
        "number": own.number,
        "created_s": own.created_s,
    }


def decoded(found: Offer | InvoiceRequest | Invoice) -> View:
    """The same fields for all three; those that one lacks are null."""
    shown = {"bolt12": found.text, **_offered(found.raw, found.fields)}
    if isinstance(found, Offer):
        return {"type": "offer", **shown}
    shown |= _requested(found.fields)
    if isinstance(found, InvoiceRequest):
        return {"type": "refund" if found.is_refund else "invoice_request", **shown}
    return {
        "type": "invoice",
        **shown,
        "amount_msat": found.amount_msat,
        "node_id": found.node_id.hex(),
        **_paths([path for path, _ in found.paths]),
        "expires_at_s": found.expires_at_s,
        "payment_hash": found.payment_hash.hex(),
    }


def _offered(raw: bytes, fields: OfferFields) -> View:
    is_converted = fields.offer_currency is not None  # bolt12.offer_reader.units
    return {
        "offer_id": offer.id_of(raw).hex() if offer.names_issuer(fields) else None,
        "networks": [_network(each) for each in fields.offer_chains or (BITCOIN,)],
        "amount_msat": None if is_converted else fields.offer_amount,
        "currency": fields.offer_currency,
        "currency_amount": fields.offer_amount if is_converted else None,
        "description": fields.offer_description or "",
        "issuer": fields.offer_issuer or "",
        "node_id": _hex(fields.offer_issuer_id),
        **_paths(fields.offer_paths or ()),
        "quantity_max": fields.offer_quantity_max,
        "expires_at_s": fields.offer_absolute_expiry,
        "quantity": None,
        "payer_id": None,
        "payer_note": "",
        "payment_hash": None,
    }


def _requested(fields: RequestFields) -> View:
    return {
        "networks": [_network(request.chain_of(fields))],
        "amount_msat": request.asked_msat(fields),
        **_paths(fields.invreq_paths or fields.offer_paths or ()),
        "quantity": fields.invreq_quantity,
        "payer_id": _hex(fields.invreq_payer_id),
        "payer_note": fields.invreq_payer_note or "",
    }


def _paths(paths: Sequence[BlindedPath]) -> View:
    return {"paths": len(paths), "introduction_nodes": [_introduction_node(each) for each in paths]}


def _introduction_node(path: BlindedPath) -> str:
    named = path.first_channel
    return path.first_node_id.hex() if named is None else f"{short_channel_id(named[0])}/{named[1]}"


def _network(chain_hash: bytes) -> str:
    return NETWORKS.get(chain_hash, chain_hash.hex())


def _hex(data: bytes | None) -> str | None:
    return None if data is None else data.hex()
