"""Requesting the invoice for somebody else's offer. Nothing is stored or paid here."""

import asyncio
from functools import partial

from node.backend.offers.context import Bolt12Context
from node.backend.offers.exchanges import OnionExchange, OnionReply
from node.errors import ErrorCode, MalformedMessage, Refused
from node.payment.bolt12 import invoice, invoice_error, offer, request
from node.payment.bolt12.invoice import Bolt12Invoice
from node.payment.bolt12.keyring import METADATA_SIZE
from node.wire.bolt12 import INVOICE_ERROR, INVOICE_REQUEST
from node.wire.ids import NodeId

Outcome = asyncio.Future[Bolt12Invoice | Refused]


async def fetch(
    parts: Bolt12Context,
    wanted: offer.Bolt12Offer,
    *,
    amount_msat: int | None,
    quantity: int | None,
    note: str,
    timeout_s: float,
) -> Bolt12Invoice:
    """The first invoice that comes back; the issuer may send more, one for each copy of the request. Raises Refused."""
    offer.check_usable(wanted, parts.chain_hash, parts.runtime.now())
    metadata = parts.runtime.entropy(METADATA_SIZE)  # bolt12.request_writer.metadata
    asked = request.for_offer(
        wanted,
        chain_hash=parts.chain_hash,
        metadata=metadata,
        payer_secret=parts.keyring.secret(metadata, is_hidden=True),  # bolt12.request_writer.payer_id
        amount_msat=amount_msat,
        quantity=quantity,
        note=note,
    )
    # bolt12.offer_reader.destination
    destinations = wanted.fields.offer_paths or (NodeId(wanted.fields.offer_issuer_id or b""),)
    outcome: Outcome = asyncio.get_running_loop().create_future()
    hear = partial(_hear, parts, asked, outcome)
    try:
        await parts.exchanges.run(
            OnionExchange(destinations, INVOICE_REQUEST, asked.raw, hear, outcome), timeout_s
        )
    except Refused as error:
        if error.error_code is not ErrorCode.NO_ROUTE:
            raise
        raise Refused(
            f"offer: its issuer cannot be reached, and nothing was paid: {error}",
            error_code=ErrorCode.NO_INVOICE,
        ) from error
    if not outcome.done():
        raise Refused(
            f"offer: no invoice came within {timeout_s:g} s, and nothing was paid; the issuer may be offline, so retry later",
            error_code=ErrorCode.NO_INVOICE,
        )
    if isinstance(found := outcome.result(), Refused):
        raise found
    return found


def _hear(parts: Bolt12Context, asked: request.InvoiceRequest, outcome: Outcome, reply: OnionReply) -> None:
    message = reply.message
    if message.number == INVOICE_ERROR:
        reason = f"offer: its issuer refused, and nothing was paid: {invoice_error.reason(message.content)}"
        outcome.set_result(Refused(reason, error_code=ErrorCode.INVOICE_REFUSED))
        return
    try:
        found = invoice.read(message.content)
        invoice.check_answers(found, asked, reply.sent_by)
        invoice.check_payable(found, parts.chain_hash, parts.runtime.now())
    except (MalformedMessage, Refused) as error:
        parts.gate.refuse(message, error)
        reason = f"offer: the issuer's invoice was rejected, and nothing was paid: {error}"
        outcome.set_result(Refused(reason, error_code=ErrorCode.INVOICE_MISMATCH))
    else:
        outcome.set_result(found)
