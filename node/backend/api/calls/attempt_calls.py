"""Calls for programs that run many payments at once, and follow each of their HTLCs."""

from functools import partial

from msgspec.structs import replace

from node.backend.api import given, given_routes
from node.backend.api.calls.calls import Calls
from node.backend.api.given_routes import GivenConstraints
from node.backend.api.htlc_views import payment_details
from node.backend.api.listing import listed
from node.backend.api.views import View
from node.backend.store.tables import LAST, Page
from node.errors import Already, ErrorCode, Invalid, Missing
from node.payment import order, send
from node.payment.request import invoice_text

MAX_LISTED = 1_000  # payments in one answer, each with its routes


class AttemptCalls(Calls):
    async def startpayment(
        self,
        *,
        bolt11: str | None = None,
        node_id: str | None = None,
        payment_hash: str | None = None,
        payment_secret: str | None = None,
        preimage: str | None = None,
        final_expiry_delta: int | None = None,
        amount_msat: int | None = None,
        max_fee_msat: int | None = None,
        max_parts: int = 1,
        max_part_msat: int | None = None,
        timeout_s: float = 60.0,
        custom_records: dict[str, str] | None = None,
        constraints: GivenConstraints | None = None,
        circular: bool = False,
    ) -> View:
        """Start a payment and return it as `paymentdetails` does, once it is stored. `attempt` events tell the rest.

        Pay `bolt11`, or else `node_id` and `payment_hash`: with `payment_secret` as for an invoice, with `preimage`
        as a keysend, and with a random hash as a probe. With `circular`, the payee may be this node.
        `constraints` are as for `routes`. Unlike `pay`, this adds no random blocks to the CLTV expiry.
        """
        terms = (node_id, payment_hash, payment_secret, preimage, final_expiry_delta)
        if bolt11 is not None and any(each is not None for each in terms):
            raise Invalid("bolt11: states the payee, hash, secret and CLTV delta itself; leave these out")
        invoice = None if bolt11 is None else given.invoice(bolt11)
        wanted = given.hexed(payment_hash or "", "payment_hash") if invoice is None else invoice.payment_hash
        node, now_s = self._node, self._node.runtime.now()
        async with self._paying(wanted):
            if max_parts < 1:
                raise Invalid(f"max_parts: {max_parts} is too small; use at least 1")
            if max_fee_msat is None:
                max_fee_msat = given.fee_limit(amount_msat or (invoice.amount_msat if invoice else 0) or 0)
            if invoice is None:
                payment = order.pay_hash(
                    self._payee(node_id or ""),
                    source=node.node_id,
                    payment_hash=wanted,
                    amount_msat=amount_msat or 0,
                    max_fee_msat=max_fee_msat,
                    final_expiry_delta=final_expiry_delta or order.KEYSEND_EXPIRY_DELTA,
                    now_s=now_s,
                    deadline_s=now_s + timeout_s,
                )
                payment = _with_secrets(payment, payment_secret, preimage, max_parts)
            else:
                payment = order.pay_invoice(
                    invoice,
                    source=node.node_id,
                    network=node.invoice_network,
                    amount_msat=amount_msat,
                    max_fee_msat=max_fee_msat,
                    max_parts=max_parts,
                    extra_expiry_delta=0,
                    now_s=now_s,
                    deadline_s=now_s + timeout_s,
                    may_be_ours=True,
                )
                payment = replace(payment, bolt11=invoice_text(bolt11 or ""))
            if payment.destination == node.node_id and not circular:
                raise Invalid("circular: the payee is this node; set it to pay over a circular route")
            payment = replace(payment, custom_records=given_routes.custom_records(custom_records))
            payment = self._constrained(payment, constraints, max_part_msat)
            begun = await self._start(node.sending.given_up_if_pathless(payment))
        return payment_details(begun, begun.index)

    def _constrained(
        self, payment: send.Payment, asked: GivenConstraints | None, max_part_msat: int | None
    ) -> send.Payment:
        asked = asked or GivenConstraints()
        hints = (*given_routes.route_hints(asked.route_hints), *payment.route_hints)
        if payment.destination == payment.source:
            hints = self._ways_back(min(payment.amount_msat, max_part_msat or payment.amount_msat))
        payment = replace(
            payment,
            constraints=given_routes.constraints(asked, max_part_msat),
            excluded_nodes=given_routes.excluded_nodes(asked),
            first_channels=self._aliases(asked.out_channels),
            route_hints=hints,
        )
        order.check_part_size(payment)
        return payment

    async def cancelpayment(self, *, payment_hash: str, index: int | None = None) -> View:
        """Make no further attempts for a payment. Its pending HTLCs cannot be recalled, and may still settle it.

        With `index`, a later payment of the same hash is left alone. Returns the payment as `paymentdetails` does.
        """
        self._node.sending.cancel(given.hexed(payment_hash, "payment_hash"), index)
        number, payment = await self._sent(payment_hash)
        return payment_details(payment, number)

    async def paymentdetails(
        self,
        *,
        payment_hash: str | None = None,
        after: int | None = None,
        before: int | None = None,
        count: int = MAX_LISTED,
        running: bool = False,
        settled: bool = False,
    ) -> list[View]:
        """List payments with the route and outcome of each HTLC attempt; or only that of `payment_hash`, or all `running` ones.

        `after` and `before` refer to `index`, which a payment gets when it begins, and keeps. Of failed attempts,
        the last 20 are stored. `settled` lists only the payments that have settled.
        """
        if settled and (running or payment_hash is not None):
            raise Invalid("settled: cannot be combined with running or payment_hash; leave it out")
        if payment_hash is not None:
            found = [await self._sent(payment_hash)]
        elif running:
            found = await self._node.sending.running()
        else:
            found = await self._node.sending.payments(
                given.page(after, before, count, MAX_LISTED), by_index=True, settled=settled
            )
        return await listed(payment_details(payment, number) for number, payment in found)

    async def countpayments(self) -> View:
        """Count the payments that `paymentdetails` lists."""
        return {"payments": await self._node.sending.count()}

    async def deletepayments(
        self,
        *,
        payment_hash: str | None = None,
        settled: bool = False,
        failed: bool = False,
        failed_attempts_only: bool = False,
    ) -> View:
        """Delete the payment of `payment_hash`, or all `settled` ones, all `failed` ones, or both; none that is in flight.

        A settled payment loses its routes, invoice and custom records, and leaves `paymentdetails`. It stays in
        `payments` for the accounts, and is still never paid twice. With `failed_attempts_only`, only those go.
        """
        delete = partial(self._node.sending.delete, failed_attempts_only=failed_attempts_only)
        if (payment_hash is not None) == (settled or failed):
            raise Invalid("payment_hash: name one payment, or else set settled, failed or both")
        deleted, before = 0, LAST
        if payment_hash is not None and not (deleted := delete(*await self._sent(payment_hash))):
            raise Already(
                f"payment {payment_hash} is in flight; delete it when it has ended",
                error_code=ErrorCode.PAYMENT_IN_FLIGHT,
            )
        wanted = {send.Phase.SETTLED: settled, send.Phase.FAILED: failed, send.Phase.RUNNING: False}
        while payment_hash is None and (
            page := await self._node.sending.payments(Page(None, before, MAX_LISTED), by_index=True)
        ):
            deleted += sum(delete(number, payment) for number, payment in page if wanted[payment.phase])
            before = page[-1][1].index
        await self._node.journal.stored()
        return {"deleted": int(deleted)}

    async def _sent(self, payment_hash: str) -> tuple[int, send.Payment]:
        found = await self._node.sending.find(given.hexed(payment_hash, "payment_hash"))
        if found is None or found[1].is_deleted:
            raise Missing(f"payment_hash: no such payment was sent, or it was deleted: {payment_hash}")
        return found


def _with_secrets(
    payment: send.Payment, payment_secret: str | None, preimage: str | None, max_parts: int
) -> send.Payment:
    """Only a payment secret lets the payee put parts together."""
    if preimage is not None:
        payment = replace(
            payment, keysend_preimage=given_routes.keysend_preimage(preimage, payment.payment_hash)
        )
    if payment_secret is None:
        return payment
    secret = given.hexed(payment_secret, "payment_secret")
    return replace(payment, payment_secret=secret, max_parts=max_parts if preimage is None else 1)
