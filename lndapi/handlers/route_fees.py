"""Estimates a payment's routing fee: from the graph for a node, and by probing for an invoice."""

import secrets
from contextlib import aclosing

from lndapi.calls import serve
from lndapi.errors import GrpcCode, LndError, request_error
from lndapi.handlers import request_fields
from lndapi.handlers.attempts import shown_payment
from lndapi.handlers.payments import paying
from lndapi.handlers.routes import best_route
from lndapi.node import SAT, HandlerContext
from lndapi.protos import lightning_pb2 as ln
from lndapi.protos import router_pb2
from node.payment.builders import BLOCK_MARGIN
from node.payment.invoice import Bolt11Invoice, Bolt11RouteHintHop
from node.schema.routes import RouteConstraints

MAX_FEE_SAT = 100_000_000  # effectively no limit: a probe pays nothing
MAX_PROBED_LSPS = 3
MAX_TIMEOUT_S = (1 << 31) - 1


@serve("routerrpc.Router.EstimateRouteFee", reads="dest amt_sat payment_request timeout")
async def estimate_route_fee(
    node: HandlerContext, request: router_pb2.RouteFeeRequest
) -> router_pb2.RouteFeeResponse:
    """As in LND, `time_lock_delay` is the first HTLC's expiry height."""
    if bool(request.dest) == bool(request.payment_request):
        raise request_error("specify either a destination or an invoice")
    if request.payment_request:
        invoice = request_fields.decoded(request.payment_request)
        if request.amt_sat not in (0, (invoice.amount_msat or 0) // SAT):
            raise request_error("amt_sat: applies to dest only; an invoice is probed for its own amount")
        return await _probe_invoice(node, invoice, min(request.timeout, MAX_TIMEOUT_S))
    if len(request.dest) != 33:
        raise request_error("invalid length destination key")
    route = await best_route(
        node,
        request.dest.hex(),
        max(0, request.amt_sat) * SAT,
        max_fee_msat=MAX_FEE_SAT * SAT,
        final_expiry_delta=request_fields.DEFAULT_FINAL_BLOCKS,
        constraints=RouteConstraints(),
        avoid_failed=True,
    )
    return router_pb2.RouteFeeResponse(
        routing_fee_msat=route["fee_msat"], time_lock_delay=route["hops"][0]["cltv_expiry"] + BLOCK_MARGIN
    )


async def _probe_invoice(
    node: HandlerContext, invoice: Bolt11Invoice, timeout_s: int
) -> router_pb2.RouteFeeResponse:
    """Probe an invoice. A private payee may be offline, so then its LSPs are probed, and the highest fee counts."""
    if not (amount_msat := invoice.amount_msat):
        raise request_error("payment request amount must be greater than 0")
    if invoice.blinded_paths:
        raise request_error(
            "payment_request: has blinded paths, which cannot be probed; DecodePayReq shows their fees"
        )
    blocks = invoice.min_final_cltv_expiry_delta
    if not (hints := await _from_lsps(node, invoice)):
        return await _probe(node, invoice.node_id, amount_msat, blocks, invoice.route_hints, timeout_s)
    found = []
    for *before, last in hints[:MAX_PROBED_LSPS]:
        fee_msat = last.fee_base_msat + amount_msat * last.fee_proportional_millionths // 1_000_000
        way = (tuple(before),) if before else ()
        probed = await _probe(
            node, last.node_id, amount_msat + fee_msat, last.cltv_expiry_delta, way, timeout_s
        )
        if probed.failure_reason == ln.FAILURE_REASON_NONE:
            probed.routing_fee_msat += fee_msat
            probed.time_lock_delay += blocks
            found.append(probed)
    if not found:
        raise request_error("all LSP probe payments failed")
    return max(found, key=lambda each: each.routing_fee_msat)


async def _from_lsps(node: HandlerContext, invoice: Bolt11Invoice) -> list[tuple[Bolt11RouteHintHop, ...]]:
    """The hints of a private payee that end with a public node, other than this one."""
    if not invoice.route_hints or await _is_public(node, invoice.node_id):
        return []
    own = bytes.fromhex((await node.api.getinfo())["node_id"])
    hints = [hint for hint in invoice.route_hints if await _is_public(node, hint[-1].node_id)]
    return [] if any(hint[-1].node_id == own for hint in hints) else hints


async def _is_public(node: HandlerContext, node_id: bytes) -> bool:
    try:
        await node.api.graphnode(node_id=node_id.hex())
    except LndError as error:
        if error.code is not GrpcCode.NOT_FOUND:
            raise
        return False
    return True


async def _probe(
    node: HandlerContext,
    target: bytes,
    amount_msat: int,
    blocks: int,
    hints: tuple[tuple[Bolt11RouteHintHop, ...], ...],
    timeout_s: int,
) -> router_pb2.RouteFeeResponse:
    """Pay a random hash: if the target itself says that it does not know it, the route works."""
    request = router_pb2.SendPaymentRequest(
        dest=target,
        amt_msat=amount_msat,
        payment_hash=secrets.token_bytes(32),
        final_cltv_delta=min(blocks, 1 << 16),
        fee_limit_sat=MAX_FEE_SAT,
        timeout_seconds=timeout_s,
        route_hints=request_fields.shown_hints(hints),
        cancelable=True,
    )
    async with aclosing(paying(node, request)) as views:
        ended = shown_payment([view async for view in views][-1])
    if ended.failure_reason != ln.FAILURE_REASON_INCORRECT_PAYMENT_DETAILS:
        return router_pb2.RouteFeeResponse(failure_reason=ended.failure_reason)
    route = ended.htlcs[-1].route
    return router_pb2.RouteFeeResponse(
        routing_fee_msat=route.total_fees_msat, time_lock_delay=route.total_time_lock
    )
