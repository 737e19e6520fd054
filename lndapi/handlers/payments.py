"""Sending and tracking payments. A payment in flight is followed through the node's events."""

import asyncio
import datetime as dt
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing, suppress
from functools import partial
from typing import NamedTuple, TypeVar

from lndapi.calls import serve
from lndapi.errors import GrpcCode, LndError, request_error
from lndapi.events import ClientSubscription
from lndapi.handlers import request_fields
from lndapi.handlers.attempts import shown_payment, status
from lndapi.node import HandlerContext
from lndapi.protos import lightning_pb2 as ln
from lndapi.protos import router_pb2
from node.errors import ErrorCode
from node.payment.builders import BLOCK_MARGIN
from node.schema.events import AttemptLine
from node.schema.payments import PaymentDetails
from node.schema.routes import RouteConstraints

DEFAULT_TIMEOUT_S = 60
DEFAULT_MAX_PARTS = 16
# LND's texts, which clients compare.
DUPLICATES: dict[str, str] = {
    ErrorCode.ALREADY_PAID: "invoice is already paid",
    ErrorCode.PAYMENT_IN_FLIGHT: "payment is in transition",
}
UNKNOWN_PAYMENT = "payment isn't initiated"
UNANSWERED = "the node has not answered, and may still send the payment; track it by its hash"

T = TypeVar("T")
Start = Callable[[], Awaitable[PaymentDetails]]

_cancelling: set[asyncio.Task[None]] = set()  # the loop keeps only weak references


class PaymentTarget(NamedTuple):
    """The payee and amount, from an invoice or from the request's own fields."""

    node_id: str
    payment_hash: str
    amount_msat: int
    final_expiry_delta: int
    max_parts: int
    payment_secret: str | None = None


@serve(
    "routerrpc.Router.SendPaymentV2",
    reads="""payment_request dest payment_hash payment_addr dest_custom_records dest_features final_cltv_delta amt
    amt_msat fee_limit_sat fee_limit_msat timeout_seconds cltv_limit max_parts max_shard_size_msat outgoing_chan_id
    outgoing_chan_ids last_hop_pubkey route_hints time_pref allow_self_payment no_inflight_updates cancelable""",
    refuses={"amp": "the node does not send AMP payments", **request_fields.NO_FIRST_HOP_RECORDS},
)
async def send_payment(
    node: HandlerContext, request: router_pb2.SendPaymentRequest
) -> AsyncIterator[ln.Payment]:
    async with aclosing(paying(node, request)) as views:
        async for view in views:
            if status(view) != "running" or not request.no_inflight_updates:
                yield shown_payment(view)


async def paying(
    node: HandlerContext, request: router_pb2.SendPaymentRequest
) -> AsyncGenerator[PaymentDetails]:
    """Start a payment, and yield each change until it ends. Its index tells it from others of the same hash."""
    payment_hash, start = _prepared(node, request)
    async with node.news.listen("attempt", payment_hash=payment_hash) as events:
        index = (await _start(node, request, start))["index"]
        is_running = True
        try:
            while is_running:
                if (view := await anext(events))["index"] == index:
                    is_running = status(view) == "running"
                    yield view
        finally:
            if is_running and request.cancelable:  # in a task of its own: this one may be cancelled
                task = asyncio.create_task(_cancel(node, payment_hash, index), name="cancel payment")
                _cancelling.add(task)
                task.add_done_callback(_cancelling.discard)


async def _cancel(node: HandlerContext, payment_hash: str, index: int) -> None:
    with suppress(LndError):  # the client has left; the payment's timeout still holds
        await node.api.cancelpayment(payment_hash=payment_hash, index=index)


def _prepared(node: HandlerContext, request: router_pb2.SendPaymentRequest) -> tuple[str, Start]:
    """The payment's hash, and the call that starts it. Raises LndError."""
    if request.timeout_seconds < 0:
        raise request_error(
            f"timeout_seconds: {request.timeout_seconds} is negative; leave it out for {DEFAULT_TIMEOUT_S}"
        )
    out_channels = request_fields.out_channels(request.outgoing_chan_id, request.outgoing_chan_ids)
    time_preference = request_fields.time_preference(request.time_pref)
    max_fee_msat = request_fields.fee_cap(request_fields.msat(request.fee_limit_sat, request.fee_limit_msat))
    records = request_fields.payee_records(request.dest_custom_records)
    if records["preimage"] is not None and request.max_shard_size_msat:
        raise request_error(
            "keysend payments cannot specify a max shard amount - MPP not supported with keysend payments"
        )
    payee = _of_invoice(request) if request.payment_request else _of_dest(request)
    _check_shards(request, payee)
    constraints = RouteConstraints(
        out_channels=out_channels,
        last_hop=request_fields.vertex(request.last_hop_pubkey) if request.last_hop_pubkey else None,
        max_expiry_delta=request_fields.cltv_limit(
            request.cltv_limit, payee.final_expiry_delta + BLOCK_MARGIN
        ),
        time_preference=time_preference,
        route_hints=request_fields.route_hints(request.route_hints),
    )
    start = partial(
        node.api.startpayment,
        amount_msat=payee.amount_msat,
        max_parts=payee.max_parts,
        max_fee_msat=max_fee_msat,
        max_part_msat=min(request.max_shard_size_msat, payee.amount_msat) or None,
        timeout_s=float(request.timeout_seconds or DEFAULT_TIMEOUT_S),
        constraints=constraints,
        circular=request.allow_self_payment,
        **records,
    )
    if request.payment_request:
        return payee.payment_hash, lambda: start(bolt11=request.payment_request)
    return payee.payment_hash, lambda: start(
        node_id=payee.node_id,
        payment_hash=payee.payment_hash,
        payment_secret=payee.payment_secret,
        final_expiry_delta=payee.final_expiry_delta,
    )


def _of_invoice(request: router_pb2.SendPaymentRequest) -> PaymentTarget:
    amount_msat = request_fields.msat(request.amt, request.amt_msat)
    stated = {
        "dest": request.dest,
        "payment_hash": request.payment_hash,
        "final_cltv_delta": request.final_cltv_delta,
    }
    for name, value in stated.items():
        if value:
            raise request_error(f"{name} and payment_request cannot appear together")
    invoice = request_fields.decoded(request.payment_request)
    if request.payment_addr not in (b"", invoice.payment_secret or request_fields.NO_PAYMENT_ADDR):
        raise request_error("payment_addr: differs from that of payment_request; leave it out")
    if invoice.amount_msat and amount_msat:
        raise request_error("amount must not be specified when paying a non-zero amount invoice")
    if not invoice.amount_msat and not amount_msat:
        raise request_error("amount must be specified when paying a zero amount invoice")
    return PaymentTarget(
        node_id=invoice.node_id.hex(),
        payment_hash=invoice.payment_hash.hex(),
        amount_msat=invoice.amount_msat or amount_msat,
        final_expiry_delta=invoice.min_final_cltv_expiry_delta,
        max_parts=request.max_parts or DEFAULT_MAX_PARTS,
    )


def _of_dest(request: router_pb2.SendPaymentRequest) -> PaymentTarget:
    """The target of a keysend, a probe, or an invoice given as separate fields."""
    amount_msat, node_id = (
        request_fields.msat(request.amt, request.amt_msat),
        request_fields.vertex(request.dest),
    )
    if not amount_msat:
        raise request_error("amount must be specified")
    takes_parts = not {ln.MPP_OPT, ln.MPP_REQ}.isdisjoint(request.dest_features)
    return PaymentTarget(
        node_id=node_id,
        payment_hash=request_fields.sized(request.payment_hash),
        payment_secret=request_fields.sized(request.payment_addr, "payment_addr")
        if request.payment_addr
        else None,
        amount_msat=amount_msat,
        final_expiry_delta=request_fields.final_blocks(request.final_cltv_delta),
        max_parts=(request.max_parts or DEFAULT_MAX_PARTS)
        if takes_parts or request.max_shard_size_msat
        else 1,
    )


def _check_shards(request: router_pb2.SendPaymentRequest, payee: PaymentTarget) -> None:
    size_msat, parts = request.max_shard_size_msat, payee.max_parts
    if 0 < size_msat * parts < payee.amount_msat:
        raise request_error(
            f"payment amount {payee.amount_msat} mSAT exceeds maximum possible amount {size_msat * parts} mSAT "
            f"with max_parts={parts} and max_shard_size_msat={size_msat} mSAT"
        )


async def _start(
    node: HandlerContext, request: router_pb2.SendPaymentRequest, start: Start
) -> PaymentDetails:
    """Start the payment. The node checks expiry and payee, since a paid or in-flight hash must be reported first."""
    try:
        return await ask_to_pay(start())
    except LndError as error:
        invoice = request_fields.decoded(request.payment_request) if request.payment_request else None
        if invoice is not None and error.error_code == ErrorCode.INVOICE_EXPIRED:
            until = dt.datetime.fromtimestamp(invoice.expires_at_s, dt.UTC)
            raise request_error(
                f"invoice expired. Valid until {until:%Y-%m-%d %H:%M:%S} +0000 UTC"
            ) from error
        if error.error_code == ErrorCode.INVALID_ARGUMENT and not request.allow_self_payment:
            payee = request.dest if invoice is None else invoice.node_id
            if payee.hex() == (await node.api.getinfo())["node_id"]:
                raise request_error("self-payments not allowed") from error
        raise


async def ask_to_pay(call: Awaitable[T]) -> T:
    """Raises LndError: ALREADY_EXISTS says that this hash is paid or in flight, and UNAVAILABLE that it may be."""
    try:
        return await call
    except LndError as error:
        if error.error_code in DUPLICATES:
            raise LndError(GrpcCode.ALREADY_EXISTS, DUPLICATES[error.error_code], error.error_code) from error
        if error.code in (GrpcCode.DEADLINE_EXCEEDED, GrpcCode.INTERNAL):
            raise LndError(GrpcCode.UNAVAILABLE, UNANSWERED) from error
        if error.code is GrpcCode.UNAVAILABLE:
            raise LndError(GrpcCode.UNAVAILABLE, error.text, error.error_code) from error
        raise


async def found_payment(node: HandlerContext, payment_hash: str) -> PaymentDetails:
    try:
        views = await node.api.paymentdetails(payment_hash=payment_hash)
    except LndError as error:
        if error.error_code == ErrorCode.NOT_FOUND:
            raise LndError(GrpcCode.NOT_FOUND, UNKNOWN_PAYMENT) from error
        raise
    return views[0]


@serve("routerrpc.Router.TrackPaymentV2", reads="payment_hash no_inflight_updates")
async def track_payment(
    node: HandlerContext, request: router_pb2.TrackPaymentRequest
) -> AsyncIterator[ln.Payment]:
    """Stream the payment's current state, and each change until it ends."""
    payment_hash = request_fields.sized(request.payment_hash)
    async with node.news.listen("attempt", payment_hash=payment_hash) as events:
        first = view = await found_payment(node, payment_hash)
        while status(view) == "running":
            if not request.no_inflight_updates:
                yield shown_payment(view)
            view = await _next(events, view)
        yield shown_payment(view, is_live=view is not first)


async def _next(events: ClientSubscription[AttemptLine], view: PaymentDetails) -> PaymentDetails:
    """The next event newer than `view`. Events lag behind answers, so older ones are skipped."""
    while (event := await anext(events))["number"] <= view["number"]:
        pass
    return event


@serve("routerrpc.Router.TrackPayments", reads="no_inflight_updates")
async def track_payments(
    node: HandlerContext, request: router_pb2.TrackPaymentsRequest
) -> AsyncIterator[ln.Payment]:
    """First the payments that are in flight, then every change of any."""
    async with node.news.listen("attempt") as events:
        for view in () if request.no_inflight_updates else await node.api.paymentdetails(running=True):
            yield shown_payment(view)
        async for view in events:
            if status(view) != "running" or not request.no_inflight_updates:
                yield shown_payment(view)
