"""Custom records of a keysend on the command line."""

import re
from typing import cast

from node.errors import Invalid
from node.inputs.text import quoted
from node.schema.invoices import InvoiceInfo
from node.schema.payments import PaymentInfo

MESSAGE_TYPE = "34349334"  # a chat message in UTF-8, by the convention that Whatsat began
RECORD = re.compile(r"([0-9]{1,20})=((?:[0-9a-fA-F]{2})*)")


def custom_records(message: str | None, records: list[str]) -> dict[str, str]:
    """As the API takes them: hex by decimal type. Raises Invalid."""
    found = {} if message is None else {MESSAGE_TYPE: message.encode(errors="surrogateescape").hex()}
    for each in records:
        if (parts := RECORD.fullmatch(each.strip())) is None:
            raise Invalid(
                f"--record: {quoted(each)} is not TYPE=HEX, such as 65537=c0ffee; for text, use --message"
            )
        number = str(int(parts[1]))
        if number in found:
            raise Invalid(
                f"--record: type {number} is given twice (--message is type {MESSAGE_TYPE}); give it once"
            )
        found[number] = parts[2].lower()
    return found


def purpose(payment: InvoiceInfo | PaymentInfo) -> str:
    """The description, payer note, message and other custom records of an invoice or payment."""
    records = dict(payment["custom_records"])
    message = _readable(records.pop(MESSAGE_TYPE, ""))
    others = (f"{number}={_readable(value)}" for number, value in records.items())
    note = cast(InvoiceInfo, payment)["payer_note"] if "payer_note" in payment else ""
    return "; ".join(filter(None, (payment["description"], note, message, *others)))


def _readable(hexed: str) -> str:
    """Text where it is text, as a podcast's JSON is; else hex."""
    try:
        text = bytes.fromhex(hexed).decode()
    except UnicodeDecodeError:
        return hexed
    return hexed if re.search(r"[\x00-\x08]", text) else text
