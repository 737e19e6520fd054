"""Calls about BOLT 12 offers: ours, and paying those of others."""

from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from node.backend.api import given, offer_views, views
from node.backend.api.calls.calls import Calls
from node.backend.api.listing import listed
from node.backend.api.views import View
from node.backend.offers.fetching import fetch
from node.backend.offers.issuing import OwnOffer
from node.errors import Already, ErrorCode, Invalid
from node.payment.bolt12 import pasted
from node.payment.bolt12.invoice import Invoice
from node.payment.bolt12.offer import Offer
from node.payment.send import Payment
from node.runtime import qr

MAX_LISTED = 1_000
MAX_FETCH_S = 30.0  # of `payoffer`'s timeout


class OfferCalls(Calls):
    async def createoffer(
        self,
        *,
        amount_msat: int | None = None,
        description: str = "",
        issuer: str = "",
        expiry_s: int | None = None,
        quantity_max: int | None = None,
        blinded: bool | None = None,
    ) -> View:
        """Create a BOLT 12 offer, which can be paid any number of times. Without `amount_msat`, the payer chooses.

        With `quantity_max`, the amount is per item and one payment buys up to so many; 0 is no limit. A `blinded`
        offer has blinded paths through channel peers in place of the node id. By default, only a node without
        announced channels makes those.
        """
        own = await self._node.offers.issuing.create(
            amount_msat=amount_msat,
            description=description,
            issuer=issuer,
            expiry_s=expiry_s,
            quantity_max=quantity_max,
            blinded=blinded,
        )
        return self._offer(own)

    async def offers(
        self, *, after: int | None = None, before: int | None = None, count: int = MAX_LISTED
    ) -> list[View]:
        """List this node's offers with what they have received. `state` is `active`, `disabled` or `expired`.

        `problem` says why an active offer may fail to be paid now, and is empty otherwise.
        """
        found = await self._node.offers.issuing.shelf.page(given.page(after, before, count, MAX_LISTED))
        now_s, reach = self._node.runtime.now(), self._node.offers.reach()
        return await listed(offer_views.own_offer(each, now_s, reach) for each in found)

    async def offer(self, *, offer_id: str) -> View:
        """Look up one of this node's offers."""
        own = await self._node.offers.issuing.find(given.hexed(offer_id, "offer_id"))
        await self._node.journal.stored()
        return self._offer(own)

    async def offerqr(self, *, offer_id: str) -> View:
        """Return the QR code of one of this node's offers, as a `data:` URI of an SVG image."""
        own = await self._node.offers.issuing.find(given.hexed(offer_id, "offer_id"))
        return {"image": await self._node.runtime.run_blocking("qr", partial(qr.data_uri, own.offer.text))}

    async def disableoffer(self, *, offer_id: str) -> View:
        """Disable an offer for good: invoice requests are refused, and so are payments of its unpaid invoices."""
        own = await self._node.offers.issuing.disable(given.hexed(offer_id, "offer_id"))
        return self._offer(own)

    async def decodebolt12(self, *, bolt12: str) -> View:
        """Decode a BOLT 12 string. `type` is `offer`, `refund`, `invoice_request` or `invoice`.

        An offer in another `currency` has a `currency_amount` in that currency's smallest unit, and no `amount_msat`.
        `introduction_nodes` has where each blinded path begins: a node id, or a short channel id and its direction.
        """
        return offer_views.decoded(pasted.parse(bolt12, "bolt12"))

    async def fetchinvoice(
        self,
        *,
        offer: str,
        amount_msat: int | None = None,
        quantity: int | None = None,
        payer_note: str = "",
        timeout_s: float = MAX_FETCH_S,
    ) -> View:
        """Request an invoice for an offer, and check it; `pay` pays its `bolt12`.

        For an offer in another currency and without `amount_msat`, the issuer chooses the amount: check it first.
        """
        wanted, amount_msat = self._wanted(offer, amount_msat)
        return offer_views.decoded(await self._fetch(wanted, amount_msat, quantity, payer_note, timeout_s))

    async def payoffer(
        self,
        *,
        offer: str,
        amount_msat: int | None = None,
        quantity: int | None = None,
        payer_note: str = "",
        max_fee_msat: int | None = None,
        max_parts: int = 8,
        timeout_s: float = 60.0,
        key: str = "",
        attempt_id: str = "",
    ) -> View:
        """Request an invoice for an offer, and pay it only if it is for exactly the amount asked.

        Each call is a new payment, so retry only with the same idempotency `key`; that also holds across a crash.
        `amount_msat` is the total. It is required if the offer has no amount, or one in another currency.
        `attempt_id` is as for `pay`.
        """

        async def work() -> View:
            node, label = self._node, given.attempt_id(attempt_id)
            deadline_s = node.runtime.now() + timeout_s
            wanted, total_msat = self._wanted(offer, amount_msat)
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
            return await self._run(payment, begun=_noting(node.once.note, key)) | _of_offer(payment)

        asked = (offer, amount_msat, quantity, payer_note)
        return await self._node.once.run(key, "payoffer", asked, work, resume=self._outcome)

    async def _outcome(self, payment_hash: str) -> View:
        """Of a payment that began before the node stopped."""
        found = await self._node.sending.find(bytes.fromhex(payment_hash))
        if found is None:
            raise Already(
                f"key: its payment {payment_hash} is no longer stored; check before you retry with a new key",
                error_code=ErrorCode.OUTCOME_UNKNOWN,
            )
        payment, shown = found[1], views.payment(found[1], found[0])
        if shown["status"] == "running":
            raise Already(
                f"payment {payment_hash} is in flight; follow it with `payment`",
                error_code=ErrorCode.PAYMENT_IN_FLIGHT,
            )
        return {
            **{
                name: shown[name]
                for name in ("status", "payment_hash", "preimage", "fee_msat", "parts", "reason")
            },
            "duration_ms": 1_000 * max(0.0, (payment.ended_s or 0.0) - payment.begun_s),
            **views.payment_failure(payment),
            **_of_offer(payment),
        }

    def _offer(self, own: OwnOffer) -> View:
        return offer_views.own_offer(own, self._node.runtime.now(), self._node.offers.reach())

    def _wanted(self, text: str, amount_msat: int | None) -> tuple[Offer, int | None]:
        wanted, node = pasted.parse_offer(text), self._node
        if wanted.fields.offer_issuer_id == node.node_id or wanted.offer_id in node.offers.issuing.shelf.kept:
            raise Invalid("offer: is this node's own; use `rebalance` to move funds between its channels")
        return wanted, pasted.uri_amount_msat(text, wanted) if amount_msat is None else amount_msat

    async def _fetch(
        self, wanted: Offer, amount_msat: int | None, quantity: int | None, note: str, timeout_s: float
    ) -> Invoice:
        parts = self._node.offers.parts
        return await fetch(
            parts, wanted, amount_msat=amount_msat, quantity=quantity, note=note, timeout_s=timeout_s
        )


def _noting(note: Callable[[str, str], None], key: str) -> Callable[[Payment], None]:
    return lambda payment: note(key, payment.payment_hash.hex())


def _of_offer(payment: Payment) -> View:
    return {"offer_id": payment.offer_id.hex(), "amount_msat": payment.amount_msat, "bolt12": payment.bolt12}
