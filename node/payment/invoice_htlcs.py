"""Records the HTLCs that paid an invoice, or tried to, for reporting only."""

from msgspec import Struct
from msgspec.structs import replace

from node.payment.custom_records import CustomRecords
from node.payment.htlc import HtlcKey
from node.payment.receive import IncomingPayment

MAX_FAILED_HTLCS = 20  # kept of one invoice, the newest: a payer can cause any number


class InvoiceHtlcRecord(Struct, frozen=True, kw_only=True):
    key: HtlcKey
    short_channel_id: int  # which outlives the channel
    amount_msat: int
    cltv_expiry: int
    total_msat: int  # of its MPP set; 0 for a keysend
    accepted_height: int
    accepted_s: float
    failed_s: float | None = None
    custom_records: CustomRecords = ()
    accountable: int | None = None  # bLIP 4


def updated(
    htlcs: tuple[InvoiceHtlcRecord, ...],
    payment: IncomingPayment,
    arrived: InvoiceHtlcRecord | None,
    now_s: float,
) -> tuple[InvoiceHtlcRecord, ...]:
    """Update the records after a step of `payment`: add a new part, and mark removed ones as failed."""
    keys = {part.key for part in payment.parts}
    if arrived is not None and arrived.key in keys and all(each.key != arrived.key for each in htlcs):
        htlcs = (*htlcs, arrived)
    failed = [
        each if each.failed_s is not None else replace(each, failed_s=now_s)
        for each in htlcs
        if each.key not in keys
    ]
    return (*failed[-MAX_FAILED_HTLCS:], *(each for each in htlcs if each.key in keys))
