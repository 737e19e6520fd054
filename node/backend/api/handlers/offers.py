"""API handlers: BOLT 12 offers and refunds."""

from collections.abc import Callable, Sequence
from functools import partial

from msgspec.structs import replace

from node.backend.api import arguments
from node.backend.api.chunked import collect
from node.backend.api.formats import format_scid, optional_hex
from node.backend.api.handlers.base import Handlers
from node.backend.api.handlers.payments import payment_info
from node.backend.api.payer import payment_failure
from node.backend.offers.fetching import fetch
from node.backend.offers.issuing import OwnOffer
from node.backend.offers.reachability import OfferReachability
from node.backend.offers.refunding import OwnRefund
from node.backend.store.identity import CHAIN_HASHES
from node.errors import AlreadyDone, ErrorCode, Invalid
from node.payment.bolt12 import offer, pasted, request, text
from node.payment.bolt12.checks import BITCOIN
from node.payment.bolt12.invoice import Bolt12Invoice
from node.payment.bolt12.offer import Bolt12Offer
from node.payment.bolt12.request import InvoiceRequest
from node.payment.send import OutgoingPayment
from node.runtime import qr
from node.schema.offers import (
    MAX_FETCH_S,
    MAX_OFFERS,
    Bolt12Info,
    ClaimedRefund,
    OfferInfo,
    OfferPaymentOutcome,
    QrImage,
    RefundInfo,
)
from node.schema.payments import PaymentOutcome
from node.wire.blinding import BlindedPath
from node.wire.bolt12 import InvoiceRequestFields, OfferFields

NETWORKS = {chain_hash: name for name, chain_hash in CHAIN_HASHES.items()}


class OfferHandlers(Handlers):
    async def createoffer(
        self,
        *,
        amount_msat: int | None,
        description: str,
        issuer: str,
        expiry_s: int | None,
        quantity_max: int | None,
        blinded: bool | None,
    ) -> OfferInfo:
        own = await self._node.offers.issuing.create(
            amount_msat=amount_msat,
            description=description,
            issuer=issuer,
            expiry_s=expiry_s,
            quantity_max=quantity_max,
            blinded=blinded,
        )
        return self._offer(own)

    async def offers(self, *, after: int | None, before: int | None, count: int) -> list[OfferInfo]:
        found = await self._node.offers.issuing.table.page(arguments.page(after, before, count, MAX_OFFERS))
        now_s, reach = self._node.runtime.now(), self._node.offers.reach()
        return await collect(_offer_info(each, now_s, reach) for each in found)

    async def offer(self, *, offer_id: str) -> OfferInfo:
        own = await self._node.offers.issuing.find(arguments.hex_bytes(offer_id, "offer_id"))
        await self._node.journal.stored()
        return self._offer(own)

    async def offerqr(self, *, offer_id: str) -> QrImage:
        own = await self._node.offers.issuing.find(arguments.hex_bytes(offer_id, "offer_id"))
        return {"image": await self._node.runtime.run_blocking("qr", partial(qr.data_uri, own.offer.text))}

    async def disableoffer(self, *, offer_id: str) -> OfferInfo:
        own = await self._node.offers.issuing.disable(arguments.hex_bytes(offer_id, "offer_id"))
        return self._offer(own)

    async def decodebolt12(self, *, bolt12: str) -> Bolt12Info:
        return bolt12_info(pasted.parse(bolt12, "bolt12"))

    async def fetchinvoice(
        self, *, offer: str, amount_msat: int | None, quantity: int | None, payer_note: str, timeout_s: float
    ) -> Bolt12Info:
        wanted, amount_msat = self._parse_offer(offer, amount_msat)
        return bolt12_info(await self._fetch(wanted, amount_msat, quantity, payer_note, timeout_s))

    async def payoffer(
        self,
        *,
        offer: str,
        amount_msat: int | None,
        quantity: int | None,
        payer_note: str,
        max_fee_msat: int | None,
        max_parts: int,
        timeout_s: float,
        key: str,
        attempt_id: str,
    ) -> OfferPaymentOutcome:
        async def work() -> OfferPaymentOutcome:
            node, label = self._node, arguments.attempt_id(attempt_id)
            deadline_s = node.runtime.now() + timeout_s
            wanted, total_msat = self._parse_offer(offer, amount_msat)
            if (
                total_msat is None and wanted.fields.offer_currency is not None
            ):  # bolt12.offer_reader.estimate
                raise Invalid(
                    "amount_msat: is required, because the offer is in another currency; `fetchinvoice` shows the price"
                )
            found = await self._fetch(wanted, total_msat, quantity, payer_note, min(timeout_s, MAX_FETCH_S))
            payment = replace(
                self._bolt12_payment(found, max_fee_msat, max_parts, deadline_s), attempt_id=label
            )
            return _with_offer(
                await self._payer.run(payment, begun=_noting(node.idempotency.note, key)), payment
            )

        asked = (offer, amount_msat, quantity, payer_note)
        return await self._node.idempotency.run(key, "payoffer", asked, work, resume=self._outcome)

    async def _outcome(self, payment_hash: str) -> OfferPaymentOutcome:
        """The outcome of a payment that began before the node stopped."""
        found = await self._node.sending.find(bytes.fromhex(payment_hash))
        if found is None:
            raise AlreadyDone(
                f"key: its payment {payment_hash} is no longer stored; check before you retry with a new key",
                error_code=ErrorCode.OUTCOME_UNKNOWN,
            )
        payment, shown = found[1], payment_info(found[1], found[0])
        if shown["status"] == "running":
            raise AlreadyDone(
                f"payment {payment_hash} is in flight; follow it with `payment`",
                error_code=ErrorCode.PAYMENT_IN_FLIGHT,
            )
        outcome: PaymentOutcome = {
            "status": shown["status"],
            "payment_hash": shown["payment_hash"],
            "preimage": shown["preimage"],
            "fee_msat": shown["fee_msat"],
            "parts": shown["parts"],
            "reason": shown["reason"],
            "duration_ms": 1_000 * max(0.0, (payment.ended_s or 0.0) - payment.begun_s),
            **payment_failure(payment),
        }
        return _with_offer(outcome, payment)

    def _offer(self, own: OwnOffer) -> OfferInfo:
        return _offer_info(own, self._node.runtime.now(), self._node.offers.reach())

    def _parse_offer(self, text: str, amount_msat: int | None) -> tuple[Bolt12Offer, int | None]:
        wanted, node = pasted.parse_offer(text), self._node
        if wanted.fields.offer_issuer_id == node.node_id or wanted.offer_id in node.offers.issuing.table.kept:
            raise Invalid("offer: is this node's own; use `rebalance` to move funds between its channels")
        return wanted, pasted.uri_amount_msat(text, wanted) if amount_msat is None else amount_msat

    async def _fetch(
        self, wanted: Bolt12Offer, amount_msat: int | None, quantity: int | None, note: str, timeout_s: float
    ) -> Bolt12Invoice:
        parts = self._node.offers.parts
        return await fetch(
            parts, wanted, amount_msat=amount_msat, quantity=quantity, note=note, timeout_s=timeout_s
        )

    async def createrefund(
        self,
        *,
        amount_msat: int,
        description: str,
        issuer: str,
        expiry_s: int,
        max_fee_msat: int | None,
        blinded: bool | None,
        signed: bool,
        key: str,
    ) -> RefundInfo:
        async def work() -> RefundInfo:
            own = await self._node.offers.refunding.create(
                amount_msat=amount_msat,
                description=description,
                issuer=issuer,
                expiry_s=expiry_s,
                max_fee_msat=arguments.fee_limit(amount_msat) if max_fee_msat is None else max_fee_msat,
                blinded=blinded,
                signed=signed,
            )
            return await self._refund(own)

        return await self._node.idempotency.run(key, "createrefund", (amount_msat, description), work)

    async def refunds(self, *, after: int | None, before: int | None, count: int) -> list[RefundInfo]:
        found = await self._node.offers.refunding.table.page(arguments.page(after, before, count, MAX_OFFERS))
        return [await self._refund(each) for each in found]

    async def disablerefund(self, *, refund_id: str) -> RefundInfo:
        return await self._refund(
            await self._node.offers.refunding.disable(arguments.hex_bytes(refund_id, "refund_id"))
        )

    async def claimrefund(self, *, refund: str, timeout_s: float) -> ClaimedRefund:
        wanted, offers = pasted.parse_refund(refund), self._node.offers
        if (
            wanted.fields.invreq_payer_id == self._node.node_id
            or wanted.request_id in offers.refunding.table.kept
        ):
            raise Invalid("refund: is this node's own; give it to whom it is for, or disable it")
        claim = await offers.claiming.claim(wanted, timeout_s)
        return {
            "payment_hash": claim.payment_hash.hex(),
            "bolt12": text.encode(text.INVOICE, claim.invoice),
            "amount_msat": claim.amount_msat,
            "paid": claim.is_paid,
        }

    async def _refund(self, own: OwnRefund) -> RefundInfo:
        return _refund_info(own, await self._node.offers.refunding.state(own))


def _offer_info(own: OwnOffer, now_s: float, reach: OfferReachability) -> OfferInfo:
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


def _refund_info(own: OwnRefund, state: str) -> RefundInfo:
    made = own.request
    assert made.fields.invreq_amount is not None, "a refund has an amount"
    assert own.expires_at_s is not None, "a refund expires"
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
        "payment_hash": optional_hex(own.payment_hash),
        "number": own.number,
        "created_s": own.created_s,
    }


def bolt12_info(found: Bolt12Offer | InvoiceRequest | Bolt12Invoice) -> Bolt12Info:
    """The same fields for all three; those that one lacks are null."""
    info = _offer_fields(found.text, found.raw, found.fields)
    if isinstance(found, Bolt12Offer):
        return info
    info = _with_request_fields(info, found.fields)
    if isinstance(found, InvoiceRequest):
        return {**info, "type": "refund" if found.is_refund else "invoice_request"}
    return {
        **_with_paths(info, [path for path, _ in found.paths]),
        "type": "invoice",
        "amount_msat": found.amount_msat,
        "node_id": found.node_id.hex(),
        "expires_at_s": found.expires_at_s,
        "payment_hash": found.payment_hash.hex(),
    }


def _offer_fields(bolt12: str, raw: bytes, fields: OfferFields) -> Bolt12Info:
    is_converted = fields.offer_currency is not None  # bolt12.offer_reader.units
    paths = fields.offer_paths or ()
    return {
        "type": "offer",
        "bolt12": bolt12,
        "offer_id": offer.id_of(raw).hex() if offer.names_issuer(fields) else None,
        "networks": [_network(each) for each in fields.offer_chains or (BITCOIN,)],
        "amount_msat": None if is_converted else fields.offer_amount,
        "currency": fields.offer_currency,
        "currency_amount": fields.offer_amount if is_converted else None,
        "description": fields.offer_description or "",
        "issuer": fields.offer_issuer or "",
        "node_id": optional_hex(fields.offer_issuer_id),
        "paths": len(paths),
        "introduction_nodes": [_introduction_node(each) for each in paths],
        "quantity_max": fields.offer_quantity_max,
        "expires_at_s": fields.offer_absolute_expiry,
        "quantity": None,
        "payer_id": None,
        "payer_note": "",
        "payment_hash": None,
    }


def _with_request_fields(info: Bolt12Info, fields: InvoiceRequestFields) -> Bolt12Info:
    return {
        **_with_paths(info, fields.invreq_paths or fields.offer_paths or ()),
        "networks": [_network(request.chain_of(fields))],
        "amount_msat": request.asked_msat(fields),
        "quantity": fields.invreq_quantity,
        "payer_id": optional_hex(fields.invreq_payer_id),
        "payer_note": fields.invreq_payer_note or "",
    }


def _with_paths(info: Bolt12Info, paths: Sequence[BlindedPath]) -> Bolt12Info:
    return {**info, "paths": len(paths), "introduction_nodes": [_introduction_node(each) for each in paths]}


def _introduction_node(path: BlindedPath) -> str:
    named = path.first_channel
    return path.first_node_id.hex() if named is None else f"{format_scid(named[0])}/{named[1]}"


def _network(chain_hash: bytes) -> str:
    return NETWORKS.get(chain_hash, chain_hash.hex())


def _noting(note: Callable[[str, str], None], key: str) -> Callable[[OutgoingPayment], None]:
    return lambda payment: note(key, payment.payment_hash.hex())


def _with_offer(outcome: PaymentOutcome, payment: OutgoingPayment) -> OfferPaymentOutcome:
    return {
        **outcome,
        "offer_id": payment.offer_id.hex(),
        "amount_msat": payment.amount_msat,
        "bolt12": payment.bolt12,
    }
