"""Invoice errors: why a request or an invoice was refused."""

import re

from node.errors import MalformedMessage, Refused
from node.inputs.text import quoted
from node.payment.bolt12.request import InvoiceRequestRejected
from node.wire.bolt12 import InvoiceError
from node.wire.codec import decode_tlvs, encode_tlvs

MAX_SHOWN_CHARACTERS = 400
MAX_WORD_CHARACTERS = 70  # a node id fits
_LONG_WORD = re.compile(rf"(?<!\w)(\w{{12}})\w{{{MAX_WORD_CHARACTERS - 11},}}")


def write(error: Refused | MalformedMessage) -> bytes:
    """Encode an invoice_error. The error's message is sent to an untrusted node."""
    field = error.field if isinstance(error, InvoiceRequestRejected) else None
    return encode_tlvs(InvoiceError(erroneous_field=field, error=str(error)))  # bolt12.error_writer.text


def reason(raw: bytes) -> str:
    """Somebody else's error, quoted and shortened for a message of ours."""
    try:
        error = decode_tlvs(InvoiceError, raw)
    except MalformedMessage:
        return "the invoice_error is unreadable"
    field = "" if error.erroneous_field is None else f" (TLV type {error.erroneous_field})"
    return (quoted(_shorten(error.error), MAX_SHOWN_CHARACTERS) if error.error else "no reason given") + field


def _shorten(text: str) -> str:
    """Core Lightning repeats the whole request, and gives its reason last."""
    text = _LONG_WORD.sub(r"\1...", text)
    if len(text) <= MAX_SHOWN_CHARACTERS:
        return text
    half = (MAX_SHOWN_CHARACTERS - len(" ... ")) // 2
    return f"{text[:half]} ... {text[-half:]}"
