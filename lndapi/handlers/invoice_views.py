"""Invoices and their HTLCs, as LND shows them."""

from lndapi.features import feature_map
from lndapi.handlers import request_fields
from lndapi.node import SAT, short_channel_id
from lndapi.protos import lightning_pb2 as ln
from node.payment.custom_records import encode_records
from node.payment.fallback import fallback_address
from node.payment.invoice import Bolt11Invoice
from node.schema.invoices import InvoiceHtlcInfo, InvoiceInfo
from node.wire.bolt2 import ACCOUNTABLE_TYPE

HTLC_STATES = {"accepted": ln.ACCEPTED, "settled": ln.SETTLED, "failed": ln.CANCELED}
KEYSEND_CLTV_EXPIRY = 20  # the least blocks with which the node accepts one
KEYSEND_FEATURES = 1 << ln.TLV_ONION_REQ


def invoice_state(view: InvoiceInfo) -> ln.Invoice.InvoiceState.ValueType:
    if view["paid"]:
        return ln.Invoice.SETTLED
    if view["state"] in ("held", "stranded"):  # stranded: settled by the user, and not yet by the chain
        return ln.Invoice.ACCEPTED
    # by the node's clock, which decides whether a payment is still accepted
    return ln.Invoice.OPEN if view["state"] == "open" and not view["expired"] else ln.Invoice.CANCELED


def shown_invoice(view: InvoiceInfo) -> ln.Invoice:
    """An invoice, or a payment that came without one."""
    state, paid_msat = invoice_state(view), view["received_msat"] or view["held_msat"]
    if state == ln.Invoice.ACCEPTED:
        paid_msat += view["stranded_msat"]
    asked_msat = (view["amount_msat"] or 0) if view["bolt11"] else paid_msat
    shown = ln.Invoice(
        memo=view["description"],
        r_preimage=bytes.fromhex(view["preimage"] or ""),
        r_hash=bytes.fromhex(view["payment_hash"]),
        value=asked_msat // SAT,
        value_msat=asked_msat,
        settled=state == ln.Invoice.SETTLED,
        creation_date=int(view["created_s"]),
        settle_date=int(view["received_s"]),
        payment_request=view["bolt11"],
        add_index=view["number"],
        settle_index=view["paid_number"],
        amt_paid=paid_msat,
        amt_paid_sat=paid_msat // SAT,
        amt_paid_msat=paid_msat,
        state=state,
        htlcs=[
            _htlc(each, view)
            for each in sorted(view["htlcs"] or _unrecorded(view), key=lambda each: each["id"])
        ],
        is_keysend=view["keysend"],
    )
    if view["bolt11"]:
        shown.MergeFrom(_decoded_fields(request_fields.decoded(view["bolt11"])))
    else:
        blank = ln.Invoice(
            payment_addr=bytes(32), cltv_expiry=KEYSEND_CLTV_EXPIRY, features=feature_map(KEYSEND_FEATURES)
        )
        shown.MergeFrom(blank)
    return shown


def _decoded_fields(invoice: Bolt11Invoice) -> ln.Invoice:
    return ln.Invoice(
        description_hash=invoice.description_hash or b"",
        expiry=invoice.expiry_s,
        fallback_addr=fallback(invoice),
        cltv_expiry=invoice.min_final_cltv_expiry_delta,
        route_hints=request_fields.shown_hints(invoice.route_hints),
        private=bool(invoice.route_hints),
        features=feature_map(invoice.features.bits),
        payment_addr=invoice.payment_secret,
    )


def fallback(invoice: Bolt11Invoice) -> str:
    return fallback_address(invoice.fallbacks[0], invoice.network) if invoice.fallbacks else ""


def _htlc(htlc: InvoiceHtlcInfo, invoice: InvoiceInfo) -> ln.InvoiceHTLC:
    """Clients read from `expiry_height` how long they can wait to settle, and this node fails back earlier than LND."""
    records = request_fields.shown_records(
        htlc["custom_records"], invoice["preimage"] if invoice["keysend"] else None
    )
    if htlc["accountable"] is not None:  # LND mixes the records of update_add_htlc with the onion's
        records[ACCOUNTABLE_TYPE] = bytes([htlc["accountable"]])
    is_held = htlc["state"] == "accepted" and invoice["state"] == "held"
    return ln.InvoiceHTLC(
        chan_id=short_channel_id(htlc["short_channel_id"]),
        htlc_index=htlc["id"],
        amt_msat=htlc["amount_msat"],
        accept_height=htlc["accepted_height"],
        accept_time=int(htlc["accepted_s"]),
        resolve_time=int(htlc["resolved_s"] or 0),
        expiry_height=(invoice["release_height"] or 0) if is_held else htlc["cltv_expiry"],
        state=HTLC_STATES[htlc["state"]],
        custom_records=records,
        mpp_total_amt_msat=htlc["total_msat"],
        custom_channel_data=encode_records(sorted(records.items())),
    )


def _unrecorded(view: InvoiceInfo) -> list[InvoiceHtlcInfo]:
    """Releases before 0.3.0 stored no HTLCs. What is held or paid is shown as one, where clients look for it."""
    if view["state"] != "held" and not view["paid"]:
        return []
    amount_msat = view["received_msat"] or view["held_msat"]
    return [
        {
            "id": 0,
            "cltv_expiry": 0,
            "accepted_height": 0,
            "accountable": None,
            "short_channel_id": None,
            "amount_msat": amount_msat,
            "total_msat": amount_msat if view["bolt11"] else 0,
            "accepted_s": view["received_s"] or view["created_s"],
            "resolved_s": view["received_s"],
            "state": "settled" if view["paid"] else "accepted",
            "custom_records": view["custom_records"],
        }
    ]
