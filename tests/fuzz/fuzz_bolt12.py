"""Targets for BOLT 12 strings, invoice requests, invoices and errors: see fuzz.py."""

from contextlib import suppress

from bolt12_forms import (
    ISSUER,
    NOW_S,
    PATH,
    PAYER,
    REGTEST,
    a_refund,
    a_request,
    an_invoice,
    an_offer,
    ask,
    changed,
)

from node.backend.api.handlers.offers import bolt12_info
from node.crypto.keys import public_key
from node.errors import MalformedMessage, Refused
from node.payment.bolt12 import invoice, invoice_error, offer, origin, pasted, paying, records, request

REFUSALS = (MalformedMessage, Refused)


def bolt12_strings(data: bytes) -> None:
    """What somebody pastes."""
    with suppress(Refused):
        found = pasted.parse(data.decode("latin-1"), "text")
        assert pasted.parse(found.text, "text") == found


def bolt12_streams(data: bytes) -> None:
    """As each kind of TLV stream, with a signature that is right, since nobody gets past one by luck."""
    assert "\n" not in invoice_error.reason(data)
    with suppress(*REFUSALS):
        wanted = offer.read(data)
        bolt12_info(wanted)
        asked = ask(wanted, amount_msat=None if wanted.fields.offer_amount else 1)
        _request(asked.raw)
    with suppress(*REFUSALS):
        _request(data)
    with suppress(*REFUSALS):
        if records.first_outside(unsigned := changed(data), (records.SIGNATURE_TYPES,)) is None:
            return
        with suppress(*REFUSALS):
            _request(records.signed(request.NAME, unsigned, PAYER))
        found = invoice.read(records.signed(invoice.NAME, unsigned, ISSUER))
        bolt12_info(found)
        limits = {"max_fee_msat": 10_000, "max_parts": 8, "now_s": NOW_S, "deadline_s": NOW_S + 60}
        payment = paying.payment(found, source=public_key(PAYER), **limits)
        assert request.asked_msat(found.fields) in (None, payment.amount_msat)


def _request(raw: bytes) -> None:
    asked = request.read(raw)
    bolt12_info(asked)
    assert len(origin.encode(asked)) <= 300
    check = request.refund_msat if asked.is_refund else request.amount_to_invoice
    assert check(asked, REGTEST, NOW_S) > 0


_FULL = an_offer(offer_paths=(PATH,), offer_quantity_max=5, offer_issuer="me", offer_absolute_expiry=NOW_S)
_ASKED = a_request(_FULL, invreq_quantity=1, invreq_payer_note="hi")
SEEDS = {
    "bolt12_strings": [f"bitcoin:?lno={_FULL.text}".encode(), a_refund().text.upper().encode()],
    "bolt12_streams": [_FULL.raw, _ASKED, an_invoice(_ASKED), a_refund(paths=(PATH,)).raw, b"\1\1R\5\2no"],
}
