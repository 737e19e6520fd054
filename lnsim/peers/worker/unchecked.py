"""Requests that a peer's own checks would stop, sent as they are: the receiver's checks are then the only ones."""

import asyncio
from typing import Any

from msgspec.structs import replace

from node.backend.backend import Backend
from node.backend.offers.exchanges import OnionExchange, OnionReply
from node.crypto.keys import public_key
from node.payment.bolt12 import pasted, records, request, text
from node.wire.bolt12 import INVOICE, INVOICE_REQUEST, InvoiceRequestFields
from node.wire.codec import encode_tlvs
from node.wire.ids import NodeId


class UncheckedRequests:
    """Its public methods are a worker's commands. Each raises Refused."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._parts = backend.offers.parts

    async def request_unchecked(
        self,
        *,
        offer: str,
        timeout_s: float,
        amount_msat: int | None = None,
        quantity: int | None = None,
        is_signed: bool = True,
    ) -> bool:
        """Whether this invoice request gets an invoice.

        Unless `is_signed`, it is signed with the wrong key.
        """
        wanted, entropy = pasted.parse_offer(offer), self._parts.runtime.entropy
        secret = entropy(32)
        ours = InvoiceRequestFields(
            invreq_metadata=entropy(16),
            invreq_chain=self._parts.chain_hash,
            invreq_amount=amount_msat,
            invreq_quantity=quantity,
            invreq_payer_id=public_key(secret),
        )
        unsigned = records.merged(wanted.raw, encode_tlvs(ours))
        raw = records.signed(request.NAME, unsigned, secret if is_signed else entropy(32))
        destinations = wanted.fields.offer_paths or (NodeId(wanted.fields.offer_issuer_id or b""),)
        answer: asyncio.Future[OnionReply] = asyncio.get_running_loop().create_future()
        await self._parts.exchanges.run(
            OnionExchange(destinations, INVOICE_REQUEST, raw, answer.set_result, answer), timeout_s
        )
        return answer.done() and answer.result().message.number == INVOICE

    async def claim_unchecked(
        self, *, refund: str, timeout_s: float, more_msat: int = 0, alters_refund: bool = False
    ) -> str:
        """An invoice for the refund, and for `more_msat`. With a `timeout_s` of 0 it is not sent.

        `alters_refund`: the invoice repeats the refund with that larger amount.
        """
        wanted, parts = pasted.parse_refund(refund), self._parts
        amount_msat = (wanted.fields.invreq_amount or 0) + more_msat
        fields = replace(wanted.fields, invreq_amount=amount_msat)
        asked = request.InvoiceRequest(encode_tlvs(fields) if alters_refund else wanted.raw, fields)
        _, made = parts.invoice(
            asked, amount_msat, parts.keyring.secret(b"", is_hidden=False), is_hidden=False
        )
        if timeout_s:
            destinations = fields.invreq_paths or (NodeId(fields.invreq_payer_id or b""),)
            refusal: asyncio.Future[OnionReply] = asyncio.get_running_loop().create_future()
            await parts.exchanges.run(
                OnionExchange(destinations, INVOICE, made, refusal.set_result, refusal), timeout_s
            )
        return text.encode(text.INVOICE, made)

    async def lsps(self, *, node_id: str, method: str, params: dict[str, Any]) -> dict[str, Any]:
        """The result of any request to an LSP."""
        return await self._backend.lsp.transport.ask(NodeId(bytes.fromhex(node_id)), method, params, dict)
