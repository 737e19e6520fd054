"""Being paid: invoices, those that hold what is paid, and news of both."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from functools import lru_cache
from typing import Any

from lndapi.calls import serve
from lndapi.errors import Code, Failed, wrong
from lndapi.handlers.paging import MAX_LISTED, listed
from lndapi.news import Listener
from lndapi.node import SAT, Node, View, now_s
from lndapi.protos import invoices_pb2
from lndapi.protos import lightning_pb2 as ln
from node.errors import Invalid
from node.payment import invoice as bolt11
from node.payment.custom_records import KEYSEND_PREIMAGE
from node.payment.order import FINAL_BLOCKS
from node.payment.request import parse_invoice

DEFAULT_EXPIRY_S = 86_400
EXPIRY_LOOK_S = 5.0  # between looks at an invoice that has expired by our clock, and not yet by the node's
UNKNOWN_INVOICE = "unable to locate invoice"
INVOICE_FIELDS = "memo value value_msat description_hash expiry cltv_expiry"
INVOICE_HINTS = {"private": "an invoice always has route hints for private channels"}


@serve(
    "lnrpc.Lightning.AddInvoice",
    reads=f"{INVOICE_FIELDS} r_preimage",
    hints={**INVOICE_HINTS, "r_hash": "it follows from r_preimage"},
)
async def add_invoice(node: Node, request: ln.Invoice) -> ln.AddInvoiceResponse:
    """Hints for private channels are in it whenever there are such; `r_hash` follows from `r_preimage`."""
    more = {"preimage": request.r_preimage.hex()} if request.r_preimage else {}
    made = await _made(node, request, **more)
    terms = decoded(made["bolt11"])
    return ln.AddInvoiceResponse(
        r_hash=terms.payment_hash,
        payment_request=made["bolt11"],
        add_index=made["number"],
        payment_addr=terms.payment_secret or b"",
    )


@serve("invoicesrpc.Invoices.AddHoldInvoice", reads=f"{INVOICE_FIELDS} hash", hints=INVOICE_HINTS)
async def add_hold_invoice(
    node: Node, request: invoices_pb2.AddHoldInvoiceRequest
) -> invoices_pb2.AddHoldInvoiceResp:
    made = await _made(node, request, hold=True, payment_hash=request.hash.hex())
    terms = decoded(made["bolt11"])
    return invoices_pb2.AddHoldInvoiceResp(
        payment_request=made["bolt11"], add_index=made["number"], payment_addr=terms.payment_secret or b""
    )


async def _made(node: Node, request: ln.Invoice | invoices_pb2.AddHoldInvoiceRequest, **more: Any) -> View:
    if request.value and request.value_msat:
        raise wrong("value and value_msat: only one of them")
    if request.value < 0 or request.value_msat < 0:
        raise wrong("value: an invoice can't ask for less than nothing")
    if request.cltv_expiry > FINAL_BLOCKS[-1]:
        raise wrong(f"cltv_expiry: {request.cltv_expiry} is too large; use at most {FINAL_BLOCKS[-1]} blocks")
    if request.cltv_expiry:  # a minimum for the payer, so the node's own satisfies a lower one
        more["min_final_cltv_expiry_delta"] = max(request.cltv_expiry, FINAL_BLOCKS[0])
    if request.description_hash:
        more["description_hash"] = request.description_hash.hex()
    made: View = await node.ask(
        "invoice",
        amount_msat=request.value * SAT + request.value_msat or None,
        description=request.memo,
        expiry_s=request.expiry or DEFAULT_EXPIRY_S,
        **more,
    )
    return made


@serve("invoicesrpc.Invoices.SettleInvoice", reads="preimage")
async def settle_invoice(
    node: Node, request: invoices_pb2.SettleInvoiceMsg
) -> invoices_pb2.SettleInvoiceResp:
    await node.ask("settle", preimage=request.preimage.hex())
    return invoices_pb2.SettleInvoiceResp()


@serve("invoicesrpc.Invoices.CancelInvoice", reads="payment_hash")
async def cancel_invoice(
    node: Node, request: invoices_pb2.CancelInvoiceMsg
) -> invoices_pb2.CancelInvoiceResp:
    await node.ask("cancel", payment_hash=request.payment_hash.hex())
    return invoices_pb2.CancelInvoiceResp()


@serve("lnrpc.Lightning.LookupInvoice", reads="r_hash r_hash_str")
async def lookup_invoice(node: Node, request: ln.PaymentHash) -> ln.Invoice:
    return await _found(node, request.r_hash_str or request.r_hash.hex())


@serve("invoicesrpc.Invoices.LookupInvoiceV2", reads="payment_hash")
async def lookup_invoice_v2(node: Node, request: invoices_pb2.LookupInvoiceMsg) -> ln.Invoice:
    if not request.payment_hash:
        raise Failed(Code.UNIMPLEMENTED, "payment_hash: an invoice is found by nothing else")
    return await _found(node, request.payment_hash.hex())


async def _found(node: Node, payment_hash: str) -> ln.Invoice:
    try:
        return shown(await node.ask("received", payment_hash=payment_hash))
    except Failed as error:
        if error.code is Code.NOT_FOUND:
            raise Failed(Code.NOT_FOUND, UNKNOWN_INVOICE) from error
        raise


@serve(
    "lnrpc.Lightning.ListInvoices",
    reads="pending_only index_offset num_max_invoices reversed creation_date_start creation_date_end",
)
async def list_invoices(node: Node, request: ln.ListInvoiceRequest) -> ln.ListInvoiceResponse:
    """By `add_index`; `pending_only` has those that may still be paid, and those that are held."""

    def wanted(view: View) -> bool:
        return not request.pending_only or _state(view) in (ln.Invoice.OPEN, ln.Invoice.ACCEPTED)

    found = await listed(
        *(node, "invoices", request.index_offset, request.num_max_invoices or MAX_LISTED),
        newest=request.reversed,
        since_s=request.creation_date_start,
        until_s=request.creation_date_end,
        wanted=wanted,
    )
    return ln.ListInvoiceResponse(
        invoices=tuple(map(shown, found)),
        first_index_offset=found[0]["number"] if found else 0,
        last_index_offset=found[-1]["number"] if found else 0,
    )


@serve("lnrpc.Lightning.SubscribeInvoices", reads="add_index settle_index")
async def subscribe_invoices(node: Node, request: ln.InvoiceSubscription) -> AsyncIterator[ln.Invoice]:
    """Each when it is made and when it is paid; first what came after the indexes that the client names."""
    async with node.news.listen("invoice") as events:
        added, settled = request.add_index, request.settle_index
        while added and (page := await node.ask("invoices", after=added, count=MAX_LISTED)):
            for view in page:
                yield shown(view)
            added = page[-1]["number"]
        while settled and (
            page := await node.ask("invoices", state="settled", after=settled, count=MAX_LISTED)
        ):
            for view in page:
                if view["paid"]:
                    yield shown(view)
            settled = page[-1]["paid_number"]
        async for view in events:
            if view["paid"] and view["paid_number"] > settled:
                settled = view["paid_number"]
                yield shown(view)
            elif view["state"] == "open" and view["number"] > added:
                added = view["number"]
                yield shown(view)


@serve("invoicesrpc.Invoices.SubscribeSingleInvoice", reads="r_hash")
async def subscribe_single_invoice(
    node: Node, request: invoices_pb2.SubscribeSingleInvoiceRequest
) -> AsyncIterator[ln.Invoice]:
    """As it is now and as it changes, until it is settled or canceled."""
    payment_hash = request.r_hash.hex()
    async with node.news.listen("invoice") as events:
        seen = await _found(node, payment_hash)
        yield seen
        while seen.state in (ln.Invoice.OPEN, ln.Invoice.ACCEPTED):
            view = await _next_event(events, seen)
            now = await _found(node, payment_hash) if view is None else shown(view)
            if now.state not in (
                seen.state,
                ln.Invoice.OPEN,
            ):  # an event may be older than the first answer
                seen = now
                yield seen


async def _next_event(events: Listener, seen: ln.Invoice) -> View | None:
    """About this invoice; None once it may have expired, which makes no event."""
    left_s = max(seen.creation_date + seen.expiry + 1 - now_s(), EXPIRY_LOOK_S)
    with suppress(TimeoutError):
        async with asyncio.timeout(left_s if seen.state == ln.Invoice.OPEN else None):
            async for view in events:
                if view["payment_hash"] == seen.r_hash.hex():
                    return view
    return None


@serve("lnrpc.Lightning.DecodePayReq", reads="pay_req")
async def decode_pay_req(node: Node, request: ln.PayReqString) -> ln.PayReq:
    terms = decoded(request.pay_req)
    return ln.PayReq(
        destination=terms.node_id.hex(),
        payment_hash=terms.payment_hash.hex(),
        num_satoshis=(terms.amount_msat or 0) // SAT,
        num_msat=terms.amount_msat or 0,
        timestamp=terms.timestamp_s,
        expiry=terms.expiry_s,
        description=terms.description or "",
        description_hash=(terms.description_hash or b"").hex(),
        cltv_expiry=terms.min_final_cltv_expiry_delta,
        route_hints=tuple(ln.RouteHint(hop_hints=tuple(map(_hop, hint))) for hint in terms.route_hints),
        payment_addr=terms.payment_secret or b"",
    )


def _hop(hop: bolt11.HintHop) -> ln.HopHint:
    return ln.HopHint(
        node_id=hop.node_id.hex(),
        chan_id=hop.short_channel_id,
        fee_base_msat=hop.fee_base_msat,
        fee_proportional_millionths=hop.fee_proportional_millionths,
        cltv_expiry_delta=hop.cltv_expiry_delta,
    )


@lru_cache(maxsize=4 * MAX_LISTED)
def decoded(text: str) -> bolt11.Invoice:
    """Raises Failed."""
    try:
        return parse_invoice(text, "invalid payment request")
    except Invalid as error:
        raise wrong(str(error)) from error


def _state(view: View) -> ln.Invoice.InvoiceState.ValueType:
    if view["paid"]:
        return ln.Invoice.SETTLED
    if view["state"] in ("held", "stranded"):  # stranded: settled by the user, and not yet by the chain
        return ln.Invoice.ACCEPTED
    # by the node's clock, which decides whether a payment is still accepted
    return ln.Invoice.OPEN if view["state"] == "open" and not view["expired"] else ln.Invoice.CANCELED


def shown(view: View) -> ln.Invoice:
    """An invoice, or a payment that came without one."""
    terms = decoded(view["bolt11"]) if view["bolt11"] else None
    asked_msat, paid_msat = view["amount_msat"] or 0, view["received_msat"] or view["held_msat"]
    state = _state(view)
    if state == ln.Invoice.ACCEPTED:
        paid_msat += view["stranded_msat"]
    return ln.Invoice(
        memo=view["description"],
        r_preimage=bytes.fromhex(view["preimage"] or ""),
        r_hash=bytes.fromhex(view["payment_hash"]),
        value=asked_msat // SAT,
        value_msat=asked_msat,
        settled=state == ln.Invoice.SETTLED,
        creation_date=int(view["created_s"]),
        settle_date=int(view["received_s"]),
        payment_request=view["bolt11"],
        description_hash=terms.description_hash or b"" if terms else b"",
        expiry=terms.expiry_s if terms else 0,
        cltv_expiry=terms.min_final_cltv_expiry_delta if terms else 0,
        private=bool(terms and terms.route_hints),
        add_index=view["number"],
        settle_index=view["paid_number"],
        amt_paid=paid_msat,
        amt_paid_sat=paid_msat // SAT,
        amt_paid_msat=paid_msat,
        state=state,
        htlcs=_held(view, terms.min_final_cltv_expiry_delta if terms else 0) or _keysend(view),
        is_keysend=view["keysend"],
        payment_addr=terms.payment_secret or b"" if terms else b"",
    )


def _held(view: View, blocks: int) -> tuple[ln.InvoiceHTLC, ...]:
    """What is held, as one: clients ask here how long it can be. When it came is reckoned from that."""
    if view["state"] != "held":
        return ()
    until = view["release_height"] or 0
    return (
        ln.InvoiceHTLC(
            amt_msat=view["held_msat"],
            accept_height=max(1, until - blocks),
            expiry_height=until,
            state=ln.ACCEPTED,
            mpp_total_amt_msat=view["held_msat"],
        ),
    )


def _keysend(view: View) -> tuple[ln.InvoiceHTLC, ...]:
    """Its HTLC, where clients look for the sender's custom records."""
    if not view["custom_records"]:
        return ()
    records = {int(number): bytes.fromhex(value) for number, value in view["custom_records"].items()}
    return (
        ln.InvoiceHTLC(
            amt_msat=view["received_msat"],
            accept_time=int(view["created_s"]),
            resolve_time=int(view["received_s"]),
            state=ln.SETTLED,
            custom_records=records | {KEYSEND_PREIMAGE: bytes.fromhex(view["preimage"])},
        ),
    )
