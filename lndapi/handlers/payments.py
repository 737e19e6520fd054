"""Paying invoices, and what became of it."""

import asyncio
import secrets
from collections.abc import AsyncIterator
from typing import Any, NamedTuple

from lndapi.calls import serve
from lndapi.errors import Code, Failed, wrong
from lndapi.handlers.ends import chosen
from lndapi.handlers.invoices import decoded
from lndapi.handlers.paging import MAX_LISTED, US, listed
from lndapi.news import Listener
from lndapi.node import NS, SAT, Node, View
from lndapi.protos import lightning_pb2 as ln
from lndapi.protos import router_pb2
from node.crypto.hashes import sha256
from node.errors import ErrorCode
from node.payment.custom_records import KEYSEND_PREIMAGE

DEFAULT_TIMEOUT_S = 60
ANSWER_S = 30.0  # a refusal comes at once; what a payee holds for longer must not keep a connection
NO_PREIMAGE = "0" * 64
MOST_BLOCKS = 2_016  # of any payment of the node's

STATUS = {
    "running": ln.Payment.IN_FLIGHT,
    "settled": ln.Payment.SUCCEEDED,
    "failed": ln.Payment.FAILED,
}
REASONS: dict[str | None, ln.PaymentFailureReason.ValueType] = {
    ErrorCode.TIMEOUT: ln.FAILURE_REASON_TIMEOUT,
    ErrorCode.INCORRECT_PAYMENT_DETAILS: ln.FAILURE_REASON_INCORRECT_PAYMENT_DETAILS,
    ErrorCode.INSUFFICIENT_BALANCE: ln.FAILURE_REASON_INSUFFICIENT_BALANCE,
    ErrorCode.NO_ROUTE: ln.FAILURE_REASON_NO_ROUTE,
}
# LND's texts, which clients compare.
DUPLICATES: dict[str, str] = {
    ErrorCode.ALREADY_PAID: "invoice is already paid",
    ErrorCode.PAYMENT_IN_FLIGHT: "payment is in transition",
}
START_S = 60.0  # for an attempt that got no answer to appear at the node


@serve(
    "routerrpc.Router.SendPaymentV2",
    reads="""payment_request dest payment_hash dest_custom_records amt amt_msat fee_limit_sat fee_limit_msat
    timeout_seconds cltv_limit max_parts outgoing_chan_id outgoing_chan_ids last_hop_pubkey allow_self_payment
    no_inflight_updates""",
    hints={
        "time_pref": "the node weighs fees against reliability itself",
        "cancelable": "the payment goes on until its timeout if the client leaves",
        "dest_features": "every onion is TLV",
    },
    refuses={"amp": "the node does not send AMP payments"},
)
async def send_payment(node: Node, request: router_pb2.SendPaymentRequest) -> AsyncIterator[ln.Payment]:
    """Its end; before it, that it is under way, unless the client wants to hear no such thing.

    What events say of this hash may be of another attempt that came first: whether ours has failed, its answer says.
    If that takes long, as when the payee holds the payment, only what carries our `attempt_id` does.
    """
    _check(request)
    order = await _order(node, request)
    attempt_id = secrets.token_hex(8)
    async with node.news.listen("payment") as events:
        paying = asyncio.create_task(_pay(node, order, attempt_id), name="pay")
        paying.add_done_callback(lambda _: events.end())
        has_begun = False
        try:
            async for view in events:
                if view["payment_hash"] == order.payment_hash:
                    has_begun |= _is_attempt(view, attempt_id)
                    if view["status"] == "running" and not request.no_inflight_updates:
                        yield shown(view)
            has_begun |= await paying
        finally:
            paying.cancel()
        if not has_begun:
            await _begun(events, order.payment_hash, attempt_id)
        yield shown(await _ended(events, await node.ask("payment", payment_hash=order.payment_hash)))


def _is_attempt(view: View, attempt_id: str) -> bool:
    return bool(view.get("attempt_id", attempt_id) == attempt_id)


async def _begun(events: Listener, payment_hash: str, attempt_id: str) -> None:
    """The request may still wait in a queue, and the node's last word on this hash be an older failure. Raises Failed."""
    try:
        async with asyncio.timeout(START_S):
            async for view in events:
                is_known = _is_attempt(view, attempt_id) or view["status"] == "settled"
                if view["payment_hash"] == payment_hash and is_known:
                    return
    except TimeoutError as error:
        raise Failed(
            Code.UNAVAILABLE,
            "the node has not answered, and may still send the payment; track it by its hash",
        ) from error


async def _ended(events: Listener, view: View) -> View:
    """The end of the attempt that `view` shows. Events lag behind answers: an older one is of an earlier attempt."""
    while view["status"] == "running":
        event = await anext(events)
        if event["payment_hash"] == view["payment_hash"] and event["number"] >= view["number"]:
            view = event
    return view


def _check(request: router_pb2.SendPaymentRequest) -> None:
    """What the node can't promise is refused, never passed over."""
    if 0 < request.cltv_limit < MOST_BLOCKS:
        raise Failed(Code.UNIMPLEMENTED, f"cltv_limit: {MOST_BLOCKS} at least, or none")
    if min(request.amt, request.amt_msat, request.fee_limit_sat, request.fee_limit_msat) < 0:
        raise wrong("amounts and limits can't be negative")
    if request.amt and request.amt_msat:
        raise wrong("amt and amt_msat: only one of them")
    if request.fee_limit_sat and request.fee_limit_msat:
        raise wrong("fee_limit_sat and fee_limit_msat: only one of them")
    if request.timeout_seconds < 0:
        raise wrong("timeout_seconds: can't be negative")


class _Order(NamedTuple):
    """A call of the node's."""

    call: str
    payment_hash: str
    arguments: dict[str, Any]


async def _order(node: Node, request: router_pb2.SendPaymentRequest) -> _Order:
    """Raises Failed."""
    arguments: dict[str, Any] = {
        "max_fee_msat": request.fee_limit_sat * SAT + request.fee_limit_msat,
        "timeout_s": float(request.timeout_seconds or DEFAULT_TIMEOUT_S),
    }
    if amount_msat := request.amt * SAT + request.amt_msat:
        arguments["amount_msat"] = amount_msat
    if not request.payment_request:
        return _keysend(request, arguments)
    terms = decoded(request.payment_request)
    try:
        arguments |= {"bolt11": request.payment_request, **await chosen(node, request, terms.node_id.hex())}
    except Failed:  # the channel that an earlier attempt took may be gone by now
        await _check_unpaid(node, terms.payment_hash.hex())
        raise
    if request.max_parts:
        arguments["max_parts"] = request.max_parts
    return _Order("pay", terms.payment_hash.hex(), arguments)


def _keysend(request: router_pb2.SendPaymentRequest, arguments: dict[str, Any]) -> _Order:
    """To a node that asked for nothing; the client brings the preimage along."""
    preimage = request.dest_custom_records.get(KEYSEND_PREIMAGE, b"")
    if not request.dest or sha256(preimage) != request.payment_hash:
        raise wrong(
            "payment_request: is missing; or name dest, payment_hash, and its preimage in dest_custom_records"
        )
    if len(request.dest_custom_records) > 1 or request.outgoing_chan_id or request.outgoing_chan_ids:
        raise Failed(Code.UNIMPLEMENTED, "dest_custom_records: the preimage alone is sent, by any channel")
    if "amount_msat" not in arguments:
        raise wrong("amt: more than nothing is needed")
    arguments |= {"node_id": request.dest.hex(), "preimage": preimage.hex()}
    return _Order("keysend", request.payment_hash.hex(), arguments)


async def _check_unpaid(node: Node, payment_hash: str) -> None:
    """Raises Failed unless the hash is certain to be neither paid nor in flight."""
    try:
        status = (await node.ask("payment", payment_hash=payment_hash))["status"]
    except Failed as error:
        if error.code is Code.NOT_FOUND:
            return
        raise
    if status != "failed":
        code = ErrorCode.ALREADY_PAID if status == "settled" else ErrorCode.PAYMENT_IN_FLIGHT
        raise Failed(Code.ALREADY_EXISTS, DUPLICATES[code], code)


async def _pay(node: Node, order: _Order, attempt_id: str) -> bool:
    """Returns once it is over, or has gone on for long: whether the node has answered. Raises Failed."""
    try:
        await ask_to_pay(node, order.call, answer_s=ANSWER_S, attempt_id=attempt_id, **order.arguments)
    except Failed as error:
        if error.code is not Code.DEADLINE_EXCEEDED:
            raise
        return False
    return True


async def ask_to_pay(node: Node, call: str, **arguments: Any) -> View:
    """Raises Failed: ALREADY_EXISTS says that this hash is paid or in flight, with the words that clients look for."""
    try:
        ended: View = await node.ask(call, **arguments)
    except Failed as error:
        if error.error_code in DUPLICATES:
            raise Failed(Code.ALREADY_EXISTS, DUPLICATES[error.error_code], error.error_code) from error
        raise
    return ended


@serve("routerrpc.Router.TrackPaymentV2", reads="payment_hash no_inflight_updates")
async def track_payment(node: Node, request: router_pb2.TrackPaymentRequest) -> AsyncIterator[ln.Payment]:
    """As it is, and as it ends."""
    payment_hash = request.payment_hash.hex()
    async with node.news.listen("payment") as events:
        try:
            view = await node.ask("payment", payment_hash=payment_hash)
        except Failed as error:
            if error.code is Code.NOT_FOUND:
                raise Failed(Code.NOT_FOUND, "payment isn't initiated") from error
            raise
        if view["status"] != "running" or not request.no_inflight_updates:
            yield shown(view)
        if view["status"] == "running":
            yield shown(await _ended(events, view))


@serve("routerrpc.Router.TrackPayments", reads="no_inflight_updates")
async def track_payments(node: Node, request: router_pb2.TrackPaymentsRequest) -> AsyncIterator[ln.Payment]:
    async with node.news.listen("payment") as events:
        async for view in events:
            if view["status"] != "running" or not request.no_inflight_updates:
                yield shown(view)


@serve(
    "lnrpc.Lightning.ListPayments",
    reads="include_incomplete index_offset max_payments reversed creation_date_start creation_date_end",
)
async def list_payments(node: Node, request: ln.ListPaymentsRequest) -> ln.ListPaymentsResponse:
    """By the index of their last change; `include_incomplete` has those too that run or failed."""
    found = await listed(
        *(node, "payments", request.index_offset, request.max_payments or MAX_LISTED),
        newest=request.reversed,
        since_s=request.creation_date_start,
        until_s=request.creation_date_end,
        wanted=lambda view: request.include_incomplete or view["status"] == "settled",
    )
    return ln.ListPaymentsResponse(
        payments=tuple(map(shown, found)),
        first_index_offset=found[0]["number"] if found else 0,
        last_index_offset=found[-1]["number"] if found else 0,
    )


def shown(view: View) -> ln.Payment:
    amount_msat, fee_msat, begun_s = view["amount_msat"], view["fee_msat"], view["begun_s"]
    return ln.Payment(
        payment_hash=view["payment_hash"],
        value=amount_msat // SAT,
        value_sat=amount_msat // SAT,
        value_msat=amount_msat,
        creation_date=int(begun_s),
        creation_time_ns=int(begun_s * NS),
        fee=fee_msat // SAT,
        fee_sat=fee_msat // SAT,
        fee_msat=fee_msat,
        payment_preimage=view["preimage"] or NO_PREIMAGE,
        status=STATUS[view["status"]],
        payment_index=view["number"],
        htlcs=_attempts(view),
        failure_reason=_reason(view),
    )


def _attempts(view: View) -> tuple[ln.HTLCAttempt, ...]:
    """What arrived, as one: clients look here for the payee. Which ways it took is not kept."""
    if view["status"] != "settled":
        return ()
    amount_msat, fee_msat = view["amount_msat"], view["fee_msat"]
    payee = ln.Hop(
        pub_key=view["destination"],
        amt_to_forward=amount_msat // SAT,
        amt_to_forward_msat=amount_msat,
        tlv_payload=True,
    )
    route = ln.Route(
        hops=(payee,),
        total_amt=(amount_msat + fee_msat) // SAT,
        total_amt_msat=amount_msat + fee_msat,
        total_fees=fee_msat // SAT,
        total_fees_msat=fee_msat,
    )
    return (
        ln.HTLCAttempt(
            status=ln.HTLCAttempt.SUCCEEDED,
            route=route,
            attempt_time_ns=int(view["begun_s"] * NS),
            resolve_time_ns=view["number"] * (NS // US),
            preimage=bytes.fromhex(view["preimage"]),
        ),
    )


def _reason(view: View) -> ln.PaymentFailureReason.ValueType:
    if view["status"] != "failed":
        return ln.FAILURE_REASON_NONE
    return REASONS.get(view.get("failure_code"), ln.FAILURE_REASON_ERROR)
