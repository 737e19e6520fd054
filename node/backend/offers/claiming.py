"""Claims another node's BOLT 12 refund: sends it an invoice, and waits for the payment."""

import asyncio
from typing import NamedTuple

from node.backend.offers.context import Bolt12Context
from node.backend.offers.exchanges import OnionExchange, OnionReply
from node.errors import ErrorCode, Refused
from node.payment.bolt12 import invoice_error, request
from node.wire.bolt12 import INVOICE, INVOICE_ERROR
from node.wire.ids import NodeId


class RefundClaimResult(NamedTuple):
    payment_hash: bytes
    invoice: bytes
    amount_msat: int
    is_paid: bool


class RefundClaimer:
    def __init__(self, parts: Bolt12Context) -> None:
        self._parts = parts
        self._waiting: dict[bytes, asyncio.Future[bool]] = {}  # by payment hash: whether it was paid

    async def claim(self, refund: request.InvoiceRequest, timeout_s: float) -> RefundClaimResult:
        """An invoice that is unpaid at the timeout stays payable. Raises Refused."""
        parts, fields, errors = self._parts, refund.fields, []
        amount_msat = request.refund_msat(refund, parts.chain_hash, parts.runtime.now())
        # signed with the node key, which the payer can confirm with us
        secret = parts.keyring.secret(b"", is_hidden=False)
        payment_hash, made = parts.invoice(refund, amount_msat, secret, is_hidden=False)
        paid = self._waiting[payment_hash] = asyncio.get_running_loop().create_future()

        def hear(reply: OnionReply) -> None:
            if reply.message.number == INVOICE_ERROR:
                errors.append(invoice_error.reason(reply.message.content))
                if not reply.was_resent:  # else it may refuse only the copy, while it pays the first
                    paid.set_result(False)

        # bolt12.refund_reader.destination
        destinations = fields.invreq_paths or (NodeId(fields.invreq_payer_id or b""),)
        try:
            await parts.exchanges.run(OnionExchange(destinations, INVOICE, made, hear, paid), timeout_s)
        except Refused as error:
            raise Refused(
                f"refund: the invoice was not sent: {error}", error_code=error.error_code
            ) from error
        finally:
            del self._waiting[payment_hash]
        is_paid = paid.done() and paid.result()
        if errors and not is_paid:
            raise Refused(
                f"refund: its payer refused invoice {payment_hash.hex()}: {errors[-1]}",
                error_code=ErrorCode.INVOICE_REFUSED,
            )
        await parts.journal.stored()  # a crash must not take back what was reported
        return RefundClaimResult(payment_hash, made, amount_msat, is_paid)

    def was_paid(self, payment_hash: bytes) -> None:
        if (paid := self._waiting.get(payment_hash)) is not None and not paid.done():
            paid.set_result(True)
