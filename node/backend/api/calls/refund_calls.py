"""Calls about BOLT 12 refunds: ours, and claiming those of others."""

from node.backend.api import given, offer_views
from node.backend.api.calls.calls import Calls
from node.backend.api.views import View
from node.backend.offers.refunding import OwnRefund
from node.errors import Invalid
from node.payment.bolt12 import pasted, text

MAX_LISTED = 1_000


class RefundCalls(Calls):
    async def createrefund(
        self,
        *,
        amount_msat: int,
        description: str,
        issuer: str = "",
        expiry_s: int = 3_600,
        max_fee_msat: int | None = None,
        blinded: bool | None = None,
        signed: bool = False,
        key: str = "",
    ) -> View:
        """Create a BOLT 12 refund. This node pays it once, to whoever first sends an invoice: keep `bolt12` secret.

        `blinded` is as for `createoffer`. Core Lightning claims only a `signed` refund, and LDK only an unsigned one.
        `key` is an idempotency key.
        """

        async def work() -> View:
            own = await self._node.offers.refunding.create(
                amount_msat=amount_msat,
                description=description,
                issuer=issuer,
                expiry_s=expiry_s,
                max_fee_msat=given.fee_limit(amount_msat) if max_fee_msat is None else max_fee_msat,
                blinded=blinded,
                signed=signed,
            )
            return await self._refund(own)

        return await self._node.once.run(key, "createrefund", (amount_msat, description), work)

    async def refunds(
        self, *, after: int | None = None, before: int | None = None, count: int = MAX_LISTED
    ) -> list[View]:
        """List this node's refunds. `state` is `open`, `paying`, `paid`, `disabled` or `expired`."""
        found = await self._node.offers.refunding.shelf.page(given.page(after, before, count, MAX_LISTED))
        return [await self._refund(each) for each in found]

    async def disablerefund(self, *, refund_id: str) -> View:
        """Disable a refund for good. A payment that has begun goes on: see `state`."""
        return await self._refund(
            await self._node.offers.refunding.disable(given.hexed(refund_id, "refund_id"))
        )

    async def claimrefund(self, *, refund: str, timeout_s: float = 60.0) -> View:
        """Send an invoice for somebody else's refund, and wait to be paid.

        If `paid` is false at the timeout, the invoice stays payable, and `received` finds it once it is paid.
        """
        wanted, offers = pasted.parse_refund(refund), self._node.offers
        if (
            wanted.fields.invreq_payer_id == self._node.node_id
            or wanted.request_id in offers.refunding.shelf.kept
        ):
            raise Invalid("refund: is this node's own; give it to whom it is for, or disable it")
        claim = await offers.claiming.claim(wanted, timeout_s)
        return {
            "payment_hash": claim.payment_hash.hex(),
            "bolt12": text.encode(text.INVOICE, claim.invoice),
            "amount_msat": claim.amount_msat,
            "paid": claim.is_paid,
        }

    async def _refund(self, own: OwnRefund) -> View:
        return offer_views.own_refund(own, await self._node.offers.refunding.state(own))
