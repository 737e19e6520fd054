"""API handlers: payments in the background or over given routes, and their HTLC attempts."""

from collections.abc import Sequence
from functools import partial
from itertools import pairwise

from msgspec.structs import replace

from node.backend.api import arguments, route_arguments
from node.backend.api.chunked import collect
from node.backend.api.formats import optional_hex
from node.backend.api.handlers.base import Handlers
from node.backend.api.handlers.payments import payment_info
from node.backend.api.handlers.routes import route_info
from node.backend.store.tables import LAST, PageRange
from node.errors import AlreadyDone, DoesNotExist, ErrorCode, Invalid, Refused
from node.pathfinding.search import MAX_HOPS
from node.payment import builders, send
from node.payment.attempts import PaymentAttempt
from node.payment.blinded import is_blinded
from node.payment.request import invoice_text
from node.payment.route import PathHop, Route
from node.payment.send import OutgoingPayment
from node.schema.payments import (
    MAX_DETAILED_PAYMENTS,
    AttemptInfo,
    DeletedPayments,
    PaymentCount,
    PaymentDetails,
    PaymentOutcome,
    StartedPart,
)
from node.schema.routes import RouteConstraints, RouteHop

PARTS_TIMEOUT_S = 3_600.0  # after its last part, a payment along given routes takes no more


class AttemptHandlers(Handlers):
    async def startpayment(
        self,
        *,
        bolt11: str | None,
        node_id: str | None,
        payment_hash: str | None,
        payment_secret: str | None,
        preimage: str | None,
        final_expiry_delta: int | None,
        amount_msat: int | None,
        max_fee_msat: int | None,
        max_parts: int,
        max_part_msat: int | None,
        timeout_s: float,
        custom_records: dict[str, str] | None,
        constraints: RouteConstraints | None,
        circular: bool,
    ) -> PaymentDetails:
        payment_arguments = (node_id, payment_hash, payment_secret, preimage, final_expiry_delta)
        if bolt11 is not None and any(each is not None for each in payment_arguments):
            raise Invalid("bolt11: states the payee, hash, secret and CLTV delta itself; leave these out")
        invoice = None if bolt11 is None else arguments.invoice(bolt11)
        wanted = (
            arguments.hex_bytes(payment_hash or "", "payment_hash")
            if invoice is None
            else invoice.payment_hash
        )
        node, now_s = self._node, self._node.runtime.now()
        async with self._payer.reporting_duplicates(wanted):
            if max_parts < 1:
                raise Invalid(f"max_parts: {max_parts} is too small; use at least 1")
            if max_fee_msat is None:
                max_fee_msat = arguments.fee_limit(
                    amount_msat or (invoice.amount_msat if invoice else 0) or 0
                )
            if invoice is None:
                payment = builders.pay_hash(
                    self._payee(node_id or ""),
                    source=node.node_id,
                    payment_hash=wanted,
                    amount_msat=amount_msat or 0,
                    max_fee_msat=max_fee_msat,
                    final_expiry_delta=final_expiry_delta or builders.KEYSEND_EXPIRY_DELTA,
                    now_s=now_s,
                    deadline_s=now_s + timeout_s,
                )
                payment = _with_secrets(payment, payment_secret, preimage, max_parts)
            else:
                payment = builders.pay_invoice(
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
            payment = replace(payment, custom_records=route_arguments.custom_records(custom_records))
            payment = self._apply_constraints(payment, constraints, max_part_msat)
            begun = await self._payer.start(node.sending.given_up_if_pathless(payment))
        return payment_details(begun, begun.index)

    def _apply_constraints(
        self, payment: send.OutgoingPayment, asked: RouteConstraints | None, max_part_msat: int | None
    ) -> send.OutgoingPayment:
        asked = asked or RouteConstraints()
        hints = (*route_arguments.route_hints(asked.route_hints), *payment.route_hints)
        if payment.destination == payment.source:
            hints = self._circular_hints(min(payment.amount_msat, max_part_msat or payment.amount_msat))
        payment = replace(
            payment,
            constraints=route_arguments.constraints(asked, max_part_msat),
            excluded_nodes=route_arguments.excluded_nodes(asked),
            first_channels=self._aliases(asked.out_channels),
            route_hints=hints,
        )
        builders.check_part_size(payment)
        return payment

    async def cancelpayment(self, *, payment_hash: str, index: int | None) -> PaymentDetails:
        self._node.sending.cancel(arguments.hex_bytes(payment_hash, "payment_hash"), index)
        number, payment = await self._find_sent_payment(payment_hash)
        return payment_details(payment, number)

    async def paymentdetails(
        self,
        *,
        payment_hash: str | None,
        after: int | None,
        before: int | None,
        count: int,
        running: bool,
        settled: bool,
    ) -> list[PaymentDetails]:
        if settled and (running or payment_hash is not None):
            raise Invalid("settled: cannot be combined with running or payment_hash; leave it out")
        if payment_hash is not None:
            found = [await self._find_sent_payment(payment_hash)]
        elif running:
            found = await self._node.sending.running()
        else:
            found = await self._node.sending.payments(
                arguments.page(after, before, count, MAX_DETAILED_PAYMENTS), by_index=True, settled=settled
            )
        return await collect(payment_details(payment, number) for number, payment in found)

    async def countpayments(self) -> PaymentCount:
        return {"payments": await self._node.sending.count()}

    async def deletepayments(
        self, *, payment_hash: str | None, settled: bool, failed: bool, failed_attempts_only: bool
    ) -> DeletedPayments:
        delete = partial(self._node.sending.delete, failed_attempts_only=failed_attempts_only)
        if (payment_hash is not None) == (settled or failed):
            raise Invalid("payment_hash: name one payment, or else set settled, failed or both")
        deleted, before = 0, LAST
        if payment_hash is not None and not (deleted := delete(*await self._find_sent_payment(payment_hash))):
            raise AlreadyDone(
                f"payment {payment_hash} is in flight; delete it when it has ended",
                error_code=ErrorCode.PAYMENT_IN_FLIGHT,
            )
        wanted = {
            send.OutgoingPhase.SETTLED: settled,
            send.OutgoingPhase.FAILED: failed,
            send.OutgoingPhase.RUNNING: False,
        }
        while payment_hash is None and (
            page := await self._node.sending.payments(
                PageRange(None, before, MAX_DETAILED_PAYMENTS), by_index=True, to_delete=True
            )
        ):
            deleted += sum(delete(number, payment) for number, payment in page if wanted[payment.phase])
            before = page[-1][1].index
        await self._node.journal.stored()
        return {"deleted": int(deleted)}

    async def _find_sent_payment(self, payment_hash: str) -> tuple[int, send.OutgoingPayment]:
        found = await self._node.sending.find(arguments.hex_bytes(payment_hash, "payment_hash"))
        if found is None or found[1].is_deleted:
            raise DoesNotExist(f"payment_hash: no such payment was sent, or it was deleted: {payment_hash}")
        return found

    async def sendtoroute(
        self,
        *,
        payment_hash: str,
        hops: Sequence[RouteHop],
        payment_secret: str | None,
        total_msat: int | None,
        timeout_s: float,
    ) -> PaymentOutcome:
        wanted = arguments.hex_bytes(payment_hash, "payment_hash")
        async with self._payer.reporting_duplicates(wanted):
            payment = self._payment_over(wanted, hops, payment_secret, total_msat, timeout_s)
            if self._node.announcer.channel_of(payment.route[0].short_channel_id) is None:
                raise Refused(
                    f"hops: the first hop, {hops[0].short_channel_id}, is not a channel of this node; see `channels`",
                    error_code=ErrorCode.CHANNEL_NOT_FOUND,
                )
            return await self._payer.run(payment)

    async def startpart(
        self,
        *,
        payment_hash: str,
        hops: Sequence[RouteHop],
        payment_secret: str | None,
        total_msat: int | None,
        payment_metadata: str | None,
        preimage: str | None,
        custom_records: dict[str, str] | None,
        replaceable: bool,
        probe: bool,
    ) -> StartedPart:
        wanted = arguments.hex_bytes(payment_hash, "payment_hash")
        async with self._payer.reporting_duplicates(wanted):
            if total_msat is not None and payment_secret is None:
                raise Invalid(
                    "total_msat: requires payment_secret, by which the payee puts the parts together"
                )
            payment = replace(
                self._payment_over(wanted, hops, payment_secret, total_msat, PARTS_TIMEOUT_S),
                payment_metadata=None if payment_metadata is None else _metadata(payment_metadata),
                keysend_preimage=_keysend_record(preimage, wanted, is_probe=probe),
                custom_records=route_arguments.custom_records(custom_records),
                takes_replacements=replaceable,
            )
            self._node.chain.health.check_htlcs()
            begun, part_id = await self._node.sending.add_part(payment) or await self._first_part(payment)
        await self._node.journal.stored()
        return {"index": begun.index, "attempt_number": begun.attempt_number(part_id)}

    async def _first_part(self, payment: OutgoingPayment) -> tuple[OutgoingPayment, int]:
        try:
            return await self._payer.start(payment), 0
        except AlreadyDone:  # a call in the same turn of the loop may have begun the payment first
            if (added := await self._node.sending.add_part(payment)) is None:
                raise
            return added

    def _payment_over(
        self,
        payment_hash: bytes,
        hops: Sequence[RouteHop],
        payment_secret: str | None,
        total_msat: int | None,
        timeout_s: float,
    ) -> OutgoingPayment:
        node, now_s = self._node, self._node.runtime.now()
        route = _given_route(hops, node.chain.height)
        (alias,) = self._aliases([hops[0].short_channel_id])
        if total_msat is not None and total_msat < route[-1].amount_msat:
            raise Invalid(
                f"total_msat: {total_msat} is less than the route delivers; use at least {route[-1].amount_msat}"
            )
        return builders.pay_along_route(
            (replace(route[0], short_channel_id=alias), *route[1:]),
            source=node.node_id,
            payment_hash=payment_hash,
            payment_secret=None
            if payment_secret is None
            else arguments.hex_bytes(payment_secret, "payment_secret"),
            whole_msat=total_msat or 0,
            now_s=now_s,
            deadline_s=now_s + timeout_s,
        )


def _keysend_record(preimage: str | None, payment_hash: bytes, *, is_probe: bool) -> bytes | None:
    if preimage is None:
        return None
    if is_probe:
        return arguments.hex_bytes(preimage, "preimage")
    return route_arguments.keysend_preimage(preimage, payment_hash)


def payment_details(value: send.OutgoingPayment, number: int) -> PaymentDetails:
    pending = [_attempt_info(value, part.attempt(0.0), "running") for part in value.parts]
    resolved = [
        _attempt_info(value, each, "failed" if each.failure else "settled") for each in value.attempts
    ]
    return {
        **payment_info(value, number),
        "total_msat": value.whole_msat or value.amount_msat,
        "settled_fee_msat": value.settled_fee_msat,
        "payment_secret": optional_hex(value.payment_secret),
        "payment_metadata": optional_hex(value.payment_metadata),
        "keysend": value.keysend_preimage is not None,
        "given_routes": bool(value.route),
        "attempts": sorted([*resolved, *pending], key=lambda view: view["number"]),
    }


def _attempt_info(payment: send.OutgoingPayment, attempt: PaymentAttempt, status: str) -> AttemptInfo:
    failure = attempt.failure
    return {
        "number": payment.attempt_number(attempt.part_id),
        "status": status,
        "begun_s": attempt.begun_s,
        "ended_s": None if status == "running" else attempt.ended_s,
        **route_info(_collapse_blinded_path(payment, attempt.route), attempt.height),
        "onion_failure": None if failure is None else failure.name,
        "failed_hop": None if failure is None else failure.hop,
        "failure_message": None if failure is None else failure.message.hex(),
        "hold_times_ms": list(attempt.hold_times_ms),
    }


def _collapse_blinded_path(payment: send.OutgoingPayment, value: Route) -> Route:
    """A blinded path is one hop to the payee, without a channel."""
    if not is_blinded(value):
        return value
    return (*value[:-1], replace(value[-1], node_id=payment.destination, short_channel_id=0))


def _with_secrets(
    payment: send.OutgoingPayment, payment_secret: str | None, preimage: str | None, max_parts: int
) -> send.OutgoingPayment:
    """Only a payment secret lets the payee put parts together."""
    if preimage is not None:
        payment = replace(
            payment, keysend_preimage=route_arguments.keysend_preimage(preimage, payment.payment_hash)
        )
    if payment_secret is None:
        return payment
    secret = arguments.hex_bytes(payment_secret, "payment_secret")
    return replace(payment, payment_secret=secret, max_parts=max_parts if preimage is None else 1)


def _metadata(text: str) -> bytes:
    return arguments.hex_bytes(text, "payment_metadata", len(text) // 2)


def _given_route(hops: Sequence[RouteHop], height: int) -> Route:
    """Raises Invalid if the hops do not form a route."""
    if not 0 < len(hops) <= MAX_HOPS:
        raise Invalid(f"hops: {len(hops)} entries given; use 1 to {MAX_HOPS}")
    route = tuple(
        PathHop(
            arguments.node_id(hop.node_id),
            arguments.short_channel_id(hop.short_channel_id, "hops"),
            hop.amount_msat,
            hop.cltv_expiry - height,
        )
        for hop in hops
    )
    falls = all(
        one.amount_msat >= next_.amount_msat and one.expiry_delta >= next_.expiry_delta
        for one, next_ in pairwise(route)
    )
    if not falls or route[-1].expiry_delta < 0:
        raise Invalid(
            "hops: amount_msat and cltv_expiry must not rise from one hop to the next, and no cltv_expiry "
            f"may be below the height {height}; get a route from `routes` or `buildroute`"
        )
    return route
