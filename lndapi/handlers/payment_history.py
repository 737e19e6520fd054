"""Listing and deleting past payments."""

from functools import partial

from lndapi.calls import serve
from lndapi.errors import LndError, request_error
from lndapi.handlers import request_fields
from lndapi.handlers.attempts import shown_payment, status
from lndapi.handlers.paging import SecondsRange, listed
from lndapi.handlers.payments import DUPLICATES, UNKNOWN_PAYMENT
from lndapi.node import HandlerContext
from lndapi.protos import lightning_pb2 as ln
from node.errors import ErrorCode
from node.schema.payments import PaymentDetails


@serve(
    "lnrpc.Lightning.ListPayments",
    reads="""include_incomplete index_offset max_payments reversed count_total_payments creation_date_start
    creation_date_end omit_hops""",
)
async def list_payments(node: HandlerContext, request: ln.ListPaymentsRequest) -> ln.ListPaymentsResponse:
    """In the order in which they began; `include_incomplete` has those too that are in flight or failed."""
    span = SecondsRange.of(request.creation_date_start, request.creation_date_end)

    def shown(view: PaymentDetails) -> ln.Payment | None:
        if not (request.include_incomplete or status(view) == "settled"):
            return None
        payment = shown_payment(view, is_live=False)
        for attempt in payment.htlcs if request.omit_hops else ():
            del attempt.route.hops[:]
        return payment

    # 0.3.0 refuses `settled`, so it is sent only where it is needed
    read = (
        partial(node.api.paymentdetails)
        if request.include_incomplete
        else partial(node.api.paymentdetails, settled=True)
    )
    found = await listed(
        read,
        lambda view: view["index"],
        request.index_offset,
        request.max_payments,
        shown,
        newest=request.reversed,
        span=span,
    )
    return ln.ListPaymentsResponse(
        payments=found,
        first_index_offset=found[0].payment_index if found else 0,
        last_index_offset=found[-1].payment_index if found else 0,
        total_num_payments=(await node.api.countpayments())["payments"]
        if request.count_total_payments
        else 0,
    )


@serve("lnrpc.Lightning.DeletePayment", reads="payment_hash failed_htlcs_only")
async def delete_payment(node: HandlerContext, request: ln.DeletePaymentRequest) -> ln.DeletePaymentResponse:
    payment_hash = request_fields.sized(request.payment_hash)
    try:
        await node.api.deletepayments(
            payment_hash=payment_hash, failed_attempts_only=request.failed_htlcs_only
        )
    except LndError as error:
        if error.error_code == ErrorCode.NOT_FOUND:
            raise request_error(UNKNOWN_PAYMENT) from error
        if error.error_code == ErrorCode.PAYMENT_IN_FLIGHT:
            text = f"payment '{payment_hash}' has inflight HTLCsand therefore cannot be deleted"  # sic
            raise request_error(f"{text}: {DUPLICATES[error.error_code]}") from error
        raise
    return ln.DeletePaymentResponse(status="payment deleted")


@serve("lnrpc.Lightning.DeleteAllPayments", reads="failed_payments_only failed_htlcs_only all_payments")
async def delete_all_payments(
    node: HandlerContext, request: ln.DeleteAllPaymentsRequest
) -> ln.DeleteAllPaymentsResponse:
    attempts_only, is_partial = (
        request.failed_htlcs_only,
        request.failed_payments_only or request.failed_htlcs_only,
    )
    if not request.all_payments and not is_partial:
        raise request_error(
            "at least one of the options `all_payments`, `failed_payments_only`, or `failed_htlcs_only` "
            "must be set to true"
        )
    if request.all_payments and is_partial:
        raise request_error(
            "`all_payments` cannot be set to true while either `failed_payments_only` or `failed_htlcs_only` "
            "is also set to true"
        )
    done = await node.api.deletepayments(
        failed=True,
        settled=not request.failed_payments_only,
        failed_attempts_only=attempts_only,
    )
    deleted = 0 if attempts_only else done["deleted"]
    return ln.DeleteAllPaymentsResponse(
        status=f"{deleted} payments deleted, failed_htlcs_only={str(attempts_only).lower()}"
    )
