"""Invoices, hold invoices, and subscriptions to both."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from functools import partial

from lndapi.calls import serve
from lndapi.errors import GrpcCode, LndError, invalid, request_error
from lndapi.events import STOPPING, ClientSubscription
from lndapi.features import feature_map
from lndapi.handlers import request_fields, spending
from lndapi.handlers.invoice_views import fallback, invoice_state, shown_invoice
from lndapi.handlers.paging import MAX_INDEX, MAX_LISTED, SecondsRange, listed
from lndapi.handlers.request_fields import decoded
from lndapi.node import SAT, HandlerContext, now_s
from lndapi.protos import invoices_pb2
from lndapi.protos import lightning_pb2 as ln
from node.crypto.hashes import sha256
from node.errors import ErrorCode
from node.payment.builders import FINAL_BLOCKS
from node.schema.events import InvoiceLine
from node.schema.invoices import CreatedInvoice, InvoiceInfo

DEFAULT_EXPIRY_S, MAX_EXPIRY_S = 86_400, 365 * 86_400  # these and the next three limits are LND's
MAX_MEMO_BYTES = 1_024
MIN_CLTV_EXPIRY = 24
MAX_HINTS = 20
MAX_RESUMES, RESUME_PAUSE_S = 3, 0.2  # in a row without a subscription; each looks for a leader itself
EXPIRY_LOOK_S = 5.0  # between polls of an invoice that has expired by our clock, but not the node's
UNKNOWN_INVOICE = "unable to locate invoice"
PENDING = (ln.Invoice.OPEN, ln.Invoice.ACCEPTED)
INVOICE_FIELDS = "memo value value_msat description_hash expiry cltv_expiry fallback_addr route_hints private"
NO_AMP = "the node has no AMP invoices"


@serve(
    "lnrpc.Lightning.AddInvoice",
    reads=f"{INVOICE_FIELDS} r_preimage",
    hints={"r_hash": "it follows from r_preimage"},
    refuses={"is_amp": NO_AMP, "is_blinded": "only BOLT 12 invoices get blinded paths"},
)
async def add_invoice(node: HandlerContext, request: ln.Invoice) -> ln.AddInvoiceResponse:
    preimage = request_fields.sized(request.r_preimage, "preimage") if request.r_preimage else None
    made = await _made(node, request, preimage=preimage)
    return ln.AddInvoiceResponse(
        r_hash=bytes.fromhex(made["payment_hash"]),
        payment_request=made["bolt11"],
        add_index=made["number"],
        payment_addr=decoded(made["bolt11"]).payment_secret,
    )


@serve("invoicesrpc.Invoices.AddHoldInvoice", reads=f"{INVOICE_FIELDS} hash")
async def add_hold_invoice(
    node: HandlerContext, request: invoices_pb2.AddHoldInvoiceRequest
) -> invoices_pb2.AddHoldInvoiceResp:
    made = await _made(node, request, held_hash=request_fields.sized(request.hash))
    return invoices_pb2.AddHoldInvoiceResp(
        payment_request=made["bolt11"],
        add_index=made["number"],
        payment_addr=decoded(made["bolt11"]).payment_secret,
    )


async def _made(
    node: HandlerContext,
    request: ln.Invoice | invoices_pb2.AddHoldInvoiceRequest,
    *,
    preimage: str | None = None,
    held_hash: str | None = None,
) -> CreatedInvoice:
    amount_msat = request_fields.msat(request.value, request.value_msat)
    _check(request)
    try:
        made = await node.api.invoice(
            amount_msat=amount_msat or None,
            description=request.memo,
            description_hash=request.description_hash.hex() or None,
            expiry_s=request.expiry if request.expiry > 0 else DEFAULT_EXPIRY_S,
            # a minimum for the payer, so the node's own satisfies a lower one
            min_final_cltv_expiry_delta=max(
                request.cltv_expiry or request_fields.DEFAULT_FINAL_BLOCKS, FINAL_BLOCKS[0]
            ),
            private=request.private,
            route_hints=request_fields.route_hints(request.route_hints),
            fallback_address=request.fallback_addr or None,
            preimage=preimage,
            hold=held_hash is not None,
            payment_hash=held_hash,
        )
    except LndError as error:
        if error.error_code == ErrorCode.ALREADY_EXISTS:
            raise request_error("invoice with payment hash already exists") from error
        if request.fallback_addr and error.error_code == ErrorCode.INVALID_ARGUMENT:
            await spending.check_addresses(node, [request.fallback_addr], "invalid fallback address: ")
        raise
    return made


def _check(request: ln.Invoice | invoices_pb2.AddHoldInvoiceRequest) -> None:
    if (size := len(request.memo.encode())) > MAX_MEMO_BYTES:
        raise request_error(f"memo too large: {size} bytes (maxsize={MAX_MEMO_BYTES})")
    if len(request.description_hash) not in (0, 32):
        raise request_error(f"description hash is {len(request.description_hash)} bytes, must be 32")
    if request.expiry > MAX_EXPIRY_S:
        raise request_error(
            f"expiry of {_as_go(request.expiry)} seconds greater than max expiry of {_as_go(MAX_EXPIRY_S)} seconds"
        )
    if request.cltv_expiry > FINAL_BLOCKS[-1]:
        raise request_error(
            f"cltv_expiry: {request.cltv_expiry} is too large; use at most {FINAL_BLOCKS[-1]} blocks"
        )
    if 0 < request.cltv_expiry < MIN_CLTV_EXPIRY:
        raise request_error(
            f"CLTV delta of {request.cltv_expiry} must be greater than minimum of {MIN_CLTV_EXPIRY}"
        )
    if len(request.route_hints) > MAX_HINTS:
        raise request_error(f"number of routing hints must not exceed maximum of {MAX_HINTS}")
    if not all(hint.hop_hints for hint in request.route_hints):
        raise request_error("number of hop hint within a route must be positive")


def _as_go(number: int) -> str:
    """A large float as Go prints it."""
    digits, exponent = f"{number:.15e}".split("e")
    return f"{digits.rstrip('0').rstrip('.')}e{exponent}"


@serve("invoicesrpc.Invoices.SettleInvoice", reads="preimage")
async def settle_invoice(
    node: HandlerContext, request: invoices_pb2.SettleInvoiceMsg
) -> invoices_pb2.SettleInvoiceResp:
    try:
        await node.api.settle(preimage=request_fields.sized(request.preimage, "preimage"))
    except LndError as error:
        if error.error_code == ErrorCode.NOT_FOUND:
            raise request_error(UNKNOWN_INVOICE) from error
        if error.error_code == ErrorCode.INVOICE_NOT_HELD:
            seen = await _found(node, payment_hash=sha256(request.preimage).hex())
            is_cancelled = invoice_state(seen) == ln.Invoice.CANCELED
            raise request_error(
                "invoice already canceled" if is_cancelled else "invoice still open"
            ) from error
        raise
    return invoices_pb2.SettleInvoiceResp()


@serve("invoicesrpc.Invoices.CancelInvoice", reads="payment_hash")
async def cancel_invoice(
    node: HandlerContext, request: invoices_pb2.CancelInvoiceMsg
) -> invoices_pb2.CancelInvoiceResp:
    texts: dict[str, str] = {
        ErrorCode.NOT_FOUND: UNKNOWN_INVOICE,
        ErrorCode.INVOICE_SETTLED: "invoice already settled",
    }
    try:
        await node.api.cancel(payment_hash=request_fields.sized(request.payment_hash))
    except LndError as error:
        if error.error_code in texts:
            raise request_error(texts[error.error_code]) from error
        raise
    return invoices_pb2.CancelInvoiceResp()


@serve("lnrpc.Lightning.DeleteCanceledInvoice", reads="invoice_hash")
async def delete_canceled_invoice(
    node: HandlerContext, request: ln.DelCanceledInvoiceReq
) -> ln.DelCanceledInvoiceResp:
    if not request.invoice_hash:
        raise request_error("invoice hash must be provided")
    payment_hash = request_fields.sized(request_fields.unhexed(request.invoice_hash))
    try:
        state = invoice_state(await node.api.received(payment_hash))
    except LndError as error:
        if error.code is GrpcCode.NOT_FOUND:
            raise request_error(UNKNOWN_INVOICE) from error
        raise
    if state != ln.Invoice.CANCELED:
        raise request_error("invoice not canceled")
    await node.api.deleteinvoice(payment_hash=payment_hash)
    return ln.DelCanceledInvoiceResp(
        status=f"canceled invoice deleted successfully: invoice hash {payment_hash}"
    )


@serve("lnrpc.Lightning.LookupInvoice", reads="r_hash r_hash_str")
async def lookup_invoice(node: HandlerContext, request: ln.PaymentHash) -> ln.Invoice:
    payment_hash = request_fields.unhexed(request.r_hash_str) or request.r_hash or bytes(32)
    if len(payment_hash) != 32:
        raise request_error(f"payment hash must be exactly 32 bytes, is instead {len(payment_hash)}")
    return await _shown(node, await _found(node, payment_hash=payment_hash.hex()))


@serve(
    "invoicesrpc.Invoices.LookupInvoiceV2",
    reads="payment_hash payment_addr",
    hints={"lookup_modifier": "it selects among the HTLC sets of AMP invoices only"},
    refuses={"set_id": NO_AMP},
)
async def lookup_invoice_v2(node: HandlerContext, request: invoices_pb2.LookupInvoiceMsg) -> ln.Invoice:
    if request.payment_addr:
        return await _shown(
            node, await _found(node, payment_secret=request.payment_addr[:32].ljust(32, b"\0").hex())
        )
    if not request.payment_hash:
        raise invalid("invoice ref must be set")
    if len(request.payment_hash) != 32:
        raise invalid(
            f"unable to parse pay hash: invalid hash length of {len(request.payment_hash)}, want 32"
        )
    return await _shown(node, await _found(node, payment_hash=request.payment_hash.hex()))


async def _found(
    node: HandlerContext, *, payment_hash: str | None = None, payment_secret: str | None = None
) -> InvoiceInfo:
    try:
        found = await node.api.received(payment_hash, payment_secret=payment_secret)
    except LndError as error:
        if error.code is GrpcCode.NOT_FOUND:
            raise LndError(GrpcCode.NOT_FOUND, UNKNOWN_INVOICE) from error
        raise
    return found


async def _shown(node: HandlerContext, view: InvoiceInfo) -> ln.Invoice:
    return shown_invoice((await _with_preimages(node, [view]))[0])


async def _with_preimages(node: HandlerContext, views: list[InvoiceInfo]) -> list[InvoiceInfo]:
    """Add the preimages of unpaid invoices. Unlike in LND, only callers with invoices:write get them."""
    unpaid = [view for view in views if not view["preimage"] and not view["hold"]]
    if not unpaid or not node.may("invoices:write"):
        return views
    try:
        found = await node.api.preimages(payment_hashes=[view["payment_hash"] for view in unpaid])
    except LndError as error:
        if error.error_code != ErrorCode.FORBIDDEN:  # lnd-api itself may have a limited password
            raise
        return views
    preimages = {view["payment_hash"]: preimage for view, preimage in zip(unpaid, found, strict=True)}
    return [{**view, "preimage": view["preimage"] or preimages.get(view["payment_hash"])} for view in views]


@serve(
    "lnrpc.Lightning.ListInvoices",
    reads="pending_only index_offset num_max_invoices reversed creation_date_start creation_date_end",
)
async def list_invoices(node: HandlerContext, request: ln.ListInvoiceRequest) -> ln.ListInvoiceResponse:
    """By `add_index`; `pending_only` has those that may still be paid, and those that are held."""
    span = SecondsRange.of(request.creation_date_start, request.creation_date_end)

    def shown(view: InvoiceInfo) -> ln.Invoice | None:
        is_wanted = not request.pending_only or invoice_state(view) in PENDING
        return shown_invoice(view) if is_wanted else None

    read = partial(_page, node, state="pending" if request.pending_only else None)
    found = await listed(
        read,
        lambda view: view["number"],
        request.index_offset,
        request.num_max_invoices,
        shown,
        newest=request.reversed,
        span=span,
    )
    return ln.ListInvoiceResponse(
        invoices=found,
        first_index_offset=found[0].add_index if found else 0,
        last_index_offset=found[-1].add_index if found else 0,
    )


async def _page(
    node: HandlerContext,
    *,
    count: int,
    state: str | None = None,
    after: int | None = None,
    before: int | None = None,
) -> list[InvoiceInfo]:
    return await _with_preimages(
        node, await node.api.invoices(state=state, after=after, before=before, count=count)
    )


@serve("lnrpc.Lightning.SubscribeInvoices", reads="add_index settle_index")
async def subscribe_invoices(
    node: HandlerContext, request: ln.InvoiceSubscription
) -> AsyncIterator[ln.Invoice]:
    """Stream each invoice when it is created and when it is settled, after a replay from the client's indexes.

    With several backends it goes on after a failover, by a replay from what it has sent.
    """
    added, settled = min(request.add_index, MAX_INDEX), min(request.settle_index, MAX_INDEX)
    failures = 0
    if resumes := node.ask.can_fail_over:
        added = added or sum(view["number"] for view in await node.api.invoices(count=1))
        settled = settled or sum(
            view["paid_number"] for view in await node.api.invoices(state="settled", count=1)
        )
    while True:
        try:
            async with node.news.listen("invoice") as events:
                while (added or resumes) and (page := await _page(node, after=added, count=MAX_LISTED)):
                    for view in page:
                        # A client that has not asked for this replay must see each settlement once.
                        if not view["paid"] or (request.add_index and not failures):
                            yield shown_invoice(view)
                    added = page[-1]["number"]
                while (settled or resumes) and (
                    page := await _page(node, state="settled", after=settled, count=MAX_LISTED)
                ):
                    for view in page:
                        if view["paid"]:
                            yield shown_invoice(view)
                    settled = page[-1]["paid_number"]
                failures = 0
                async for view in events:
                    if view["paid"] and view["paid_number"] > settled:
                        settled = view["paid_number"]
                        yield shown_invoice(view)
                    elif view["state"] == "open" and view["number"] > added:
                        yield await _shown(node, view)
                        added = view["number"]
        except LndError as error:
            failures += 1
            if (
                not resumes
                or error is STOPPING
                or error.code is not GrpcCode.UNAVAILABLE
                or failures > MAX_RESUMES
            ):
                raise
        await asyncio.sleep(RESUME_PAUSE_S)


@serve("invoicesrpc.Invoices.SubscribeSingleInvoice", reads="r_hash")
async def subscribe_single_invoice(
    node: HandlerContext, request: invoices_pb2.SubscribeSingleInvoiceRequest
) -> AsyncIterator[ln.Invoice]:
    """Stream an invoice's current state (once it exists) and each change, until it is settled or canceled."""
    payment_hash = request_fields.sized(request.r_hash)
    async with node.news.listen("invoice", payment_hash=payment_hash) as events:
        try:
            seen = await _found(node, payment_hash=payment_hash)
        except LndError as error:
            if error.code is not GrpcCode.NOT_FOUND:
                raise
            seen = await anext(events)
        yield await _shown(node, seen)
        while (state := invoice_state(seen)) in PENDING:
            view = await _next_event(events, seen) or await _found(node, payment_hash=payment_hash)
            if invoice_state(view) not in (
                state,
                ln.Invoice.OPEN,
            ):  # an event may be older than the first answer
                seen = view
                yield await _shown(node, seen)


async def _next_event(events: ClientSubscription[InvoiceLine], seen: InvoiceInfo) -> InvoiceInfo | None:
    """None once the invoice may have expired, for which a backend before 0.4.0 sends no event."""
    left_s = max((seen["expires_at_s"] or 0) + 1 - now_s(), EXPIRY_LOOK_S)
    with suppress(TimeoutError):
        async with asyncio.timeout(left_s if invoice_state(seen) == ln.Invoice.OPEN else None):
            return await anext(events)
    return None


@serve("lnrpc.Lightning.DecodePayReq", reads="pay_req")
async def decode_pay_req(node: HandlerContext, request: ln.PayReqString) -> ln.PayReq:
    invoice = decoded(request.pay_req)
    network = (await node.api.getinfo())["network"]
    if invoice.network != ("bitcoin" if network == "mainnet" else network):
        raise request_error(f"invoice not for current active network '{network}'")
    return ln.PayReq(
        destination=invoice.node_id.hex(),
        payment_hash=invoice.payment_hash.hex(),
        num_satoshis=(invoice.amount_msat or 0) // SAT,
        num_msat=invoice.amount_msat or 0,
        timestamp=invoice.timestamp_s,
        expiry=invoice.expiry_s,
        description=invoice.description or "",
        description_hash=(invoice.description_hash or b"").hex(),
        fallback_addr=fallback(invoice),
        cltv_expiry=invoice.min_final_cltv_expiry_delta,
        route_hints=request_fields.shown_hints(invoice.route_hints),
        payment_addr=invoice.payment_secret or request_fields.NO_PAYMENT_ADDR,
        features=feature_map(invoice.features.bits),
        blinded_paths=map(request_fields.shown_path, invoice.blinded_paths),
    )
