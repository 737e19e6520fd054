"""Finding and building routes, and sending HTLCs along them."""

from typing import NotRequired, TypedDict

from lndapi.calls import serve
from lndapi.errors import GrpcCode, LndError, request_error, unsupported
from lndapi.handlers import request_fields
from lndapi.handlers.attempts import shown_attempt, shown_route
from lndapi.handlers.payments import ask_to_pay, found_payment
from lndapi.node import SAT, HandlerContext, short_channel_id
from lndapi.protos import lightning_pb2 as ln
from lndapi.protos import router_pb2
from node.crypto.hashes import sha256
from node.crypto.keys import is_valid_point
from node.errors import ErrorCode
from node.payment.invoice import MAX_AMOUNT_MSAT
from node.schema.channels import ChannelInfo
from node.schema.payments import PaymentDetails
from node.schema.routes import FoundRoute, RouteConstraints, RouteHop, RouteInfo

NO_ROUTE: dict[str, str] = {
    ErrorCode.NO_ROUTE: "unable to find a path to destination",
    ErrorCode.INSUFFICIENT_BALANCE: "insufficient local balance",
}
# LND's default fee limit: all of a small amount, and a share of a larger one
SMALL_MSAT, DEFAULT_FEE_PERCENT = 1_000_000, 5
DERIVED_FIELDS = """route.total_fees route.total_amt route.total_fees_msat route.first_hop_amount_msat
route.hops.chan_capacity route.hops.amt_to_forward route.hops.fee route.hops.fee_msat route.hops.tlv_payload"""
NOT_BLINDED = "blinded paths are paid only as part of an invoice, with SendPaymentV2"


class BuildRouteArguments(TypedDict):
    """Arguments of the node's `buildroute`."""

    amount_msat: int | None
    final_expiry_delta: int
    padding: int
    out_channel: str | None


class LastHopArguments(request_fields.PayeeRecords):
    """Arguments of the node's `startpart` for the last hop's payload."""

    payment_metadata: str | None
    payment_secret: NotRequired[str]
    total_msat: NotRequired[int]
    probe: NotRequired[bool]


@serve(
    "lnrpc.Lightning.QueryRoutes",
    reads="""pub_key amt amt_msat final_cltv_delta fee_limit ignored_nodes ignored_edges ignored_pairs source_pub_key
    use_mission_control cltv_limit dest_custom_records last_hop_pubkey route_hints time_pref outgoing_chan_id
    outgoing_chan_ids""",
    hints={"dest_features": "a route is the same for every payee, since every onion is TLV"},
    refuses={"blinded_payment_paths": NOT_BLINDED},
)
async def query_routes(node: HandlerContext, request: ln.QueryRoutesRequest) -> ln.QueryRoutesResponse:
    """As in LND, without mission control this returns the cheapest route, with a success probability of 1."""
    source = (
        request_fields.vertex(request_fields.unhexed(request.source_pub_key))
        if request.source_pub_key
        else None
    )
    amount_msat, blocks = (
        request_fields.msat(request.amt, request.amt_msat),
        request_fields.final_blocks(request.final_cltv_delta),
    )
    payee = request_fields.vertex(request_fields.unhexed(request.pub_key))
    request_fields.payee_records(request.dest_custom_records)
    pairs = [
        (request_fields.vertex(getattr(pair, "from")), request_fields.vertex(pair.to))
        for pair in request.ignored_pairs
    ]
    constraints = RouteConstraints(
        max_expiry_delta=request_fields.cltv_limit(request.cltv_limit, blocks),
        excluded_nodes=[request_fields.vertex(each) for each in request.ignored_nodes],
        excluded_pairs=pairs + await _ignored_edges(node, request),
        out_channels=request_fields.out_channels(request.outgoing_chan_id, request.outgoing_chan_ids),
        last_hop=request_fields.vertex(request.last_hop_pubkey) if request.last_hop_pubkey else None,
        time_preference=request_fields.time_preference(request.time_pref),
        route_hints=request_fields.route_hints(request.route_hints),
    )
    found = await best_route(
        node,
        payee,
        amount_msat,
        max_fee_msat=request_fields.fee_cap(_limit_msat(request.fee_limit, amount_msat)),
        final_expiry_delta=blocks,
        constraints=constraints,
        source=source,
        by_fee_alone=not request.use_mission_control,
        avoid_failed=request.use_mission_control,
    )
    route = shown_route(found)
    route.hops[-1].custom_records.update(request.dest_custom_records)
    return ln.QueryRoutesResponse(
        routes=[route], success_prob=found["probability"] if request.use_mission_control else 1.0
    )


async def best_route(
    node: HandlerContext,
    payee: str,
    amount_msat: int,
    *,
    max_fee_msat: int,
    final_expiry_delta: int,
    constraints: RouteConstraints,
    avoid_failed: bool,
    source: str | None = None,
    by_fee_alone: bool = False,
) -> FoundRoute:
    """Raises LndError."""
    if not amount_msat:
        raise request_error("amount must be greater than 0")
    if not is_valid_point(bytes.fromhex(payee)):
        raise request_error(NO_ROUTE[ErrorCode.NO_ROUTE])
    try:
        found = await node.api.routes(
            node_id=payee,
            amount_msat=min(amount_msat, MAX_AMOUNT_MSAT),
            padding=0,
            max_fee_msat=max_fee_msat,
            final_expiry_delta=final_expiry_delta,
            constraints=constraints,
            avoid_failed=avoid_failed,
            source=source,
            by_fee_alone=by_fee_alone,
        )
    except LndError as error:
        if error.error_code in NO_ROUTE:
            raise request_error(NO_ROUTE[error.error_code]) from error
        raise
    return found[0]


def _limit_msat(limit: ln.FeeLimit, amount_msat: int) -> int:
    if min(limit.fixed, limit.fixed_msat, limit.percent) < 0:
        raise request_error("fee_limit: is negative; use 0 or more")
    if limit.WhichOneof("limit") is not None:
        return limit.fixed * SAT + limit.fixed_msat + amount_msat * limit.percent // 100
    return amount_msat if amount_msat <= SMALL_MSAT else amount_msat * DEFAULT_FEE_PERCENT // 100


async def _ignored_edges(node: HandlerContext, request: ln.QueryRoutesRequest) -> list[tuple[str, str]]:
    """As in LND, an edge stands for all channels between its nodes. One that is unknown is in no route anyway."""
    found = [(await _ends(node, edge.channel_id), edge.direction_reverse) for edge in request.ignored_edges]
    return [(ends[1], ends[0]) if is_reversed else ends for ends, is_reversed in found if ends is not None]


async def _ends(node: HandlerContext, chan_id: int) -> tuple[str, str] | None:
    """The nodes of a public channel or one of ours, the lesser id first."""
    try:
        known = await node.api.graphchannel(short_channel_id=request_fields.channel_name(chan_id))
    except LndError as error:
        if error.code is not GrpcCode.NOT_FOUND:
            raise
        if (ours := await _our_channel(node, chan_id)) is None:
            return None
        one, other = sorted((ours["node_id"], (await node.api.getinfo())["node_id"]))
        return one, other
    return known["node_1"], known["node_2"]


async def _our_channel(node: HandlerContext, chan_id: int) -> ChannelInfo | None:
    channels = await node.api.channels()
    for view in channels:
        if chan_id in (short_channel_id(view["short_channel_id"]), short_channel_id(view["alias"])):
            return view
    return None


@serve(
    "routerrpc.Router.BuildRoute",
    reads="amt_msat final_cltv_delta outgoing_chan_id hop_pubkeys payment_addr",
    refuses=request_fields.NO_FIRST_HOP_RECORDS,
)
async def build_route(
    node: HandlerContext, request: router_pb2.BuildRouteRequest
) -> router_pb2.BuildRouteResponse:
    """Build a route over the given nodes. Without an amount, use the smallest that they forward."""
    if not request.hop_pubkeys:
        raise request_error("no hops specified")
    nodes = [request_fields.vertex(each) for each in request.hop_pubkeys]
    asked: BuildRouteArguments = {
        "amount_msat": request_fields.msat(0, request.amt_msat) or None,
        "final_expiry_delta": request_fields.final_blocks(request.final_cltv_delta),
        "padding": 0,
        "out_channel": None,
    }
    if request.outgoing_chan_id:
        if (leaving := await _our_channel(node, request.outgoing_chan_id)) is None:
            raise _no_channel(0)
        asked["out_channel"] = leaving["channel_id"]
    if (found := await _built(node, nodes, asked)) is None:
        reached = 0
        while reached < len(nodes) - 1 and await _built(node, nodes[: reached + 1], asked):
            reached += 1
        raise _no_channel(reached)
    route = shown_route(found)
    if request.payment_addr:
        request_fields.sized(request.payment_addr, "payment_addr")
        route.hops[-1].mpp_record.payment_addr = request.payment_addr
        route.hops[-1].mpp_record.total_amt_msat = found["amount_msat"]
    return router_pb2.BuildRouteResponse(route=route)


async def _built(node: HandlerContext, nodes: list[str], asked: BuildRouteArguments) -> RouteInfo | None:
    if not all(is_valid_point(bytes.fromhex(each)) for each in nodes):
        return None
    try:
        found = await node.api.buildroute(node_ids=nodes, **asked)
    except LndError as error:
        if error.error_code != ErrorCode.NO_ROUTE:
            raise
        return None
    return found


def _no_channel(position: int) -> LndError:
    return request_error(f"no matching outgoing channel available for node index {position}")


@serve(
    "routerrpc.Router.SendToRouteV2",
    reads="""payment_hash skip_temp_err route.total_time_lock route.total_amt_msat route.hops.chan_id route.hops.pub_key
    route.hops.expiry route.hops.amt_to_forward_msat route.hops.mpp_record route.hops.custom_records route.hops.metadata""",
    hints=dict.fromkeys(DERIVED_FIELDS.split(), "it follows from the other fields of the route"),
    refuses={
        **request_fields.NO_FIRST_HOP_RECORDS,
        "route.hops.amp_record": "the node does not send AMP payments",
        "route.hops.blinding_point": NOT_BLINDED,
        "route.hops.encrypted_data": NOT_BLINDED,
    },
)
async def send_to_route(node: HandlerContext, request: router_pb2.SendToRouteRequest) -> ln.HTLCAttempt:
    """Send one HTLC and wait for its result. Calls with the same hash and `mpp_record` form one MPP payment."""
    if not request.HasField("route"):
        raise request_error("unable to send, no routes provided")
    if not request.route.hops:
        raise request_error("empty route hops provided")
    arguments, hops = _for_payee(request.route), await _hops(node, request.route)
    payment_hash = request_fields.sized(request.payment_hash)
    if (preimage := arguments["preimage"]) and sha256(bytes.fromhex(preimage)) != request.payment_hash:
        arguments["probe"] = True  # bos tries a keysend's route with a random hash first
    if request.skip_temp_err and "total_msat" not in arguments:
        raise request_error("cannot skip temp error for non-MPP")
    async with node.news.listen("attempt", payment_hash=payment_hash) as events:
        try:
            begun = await ask_to_pay(
                node.api.startpart(
                    payment_hash=payment_hash, hops=hops, replaceable=request.skip_temp_err, **arguments
                )
            )
        except LndError as error:
            if error.error_code == ErrorCode.PAYMENT_IN_FLIGHT and "total_msat" in arguments:
                _check_part(arguments, hops[-1].amount_msat, await found_payment(node, payment_hash))
            raise
        while True:
            view = await anext(events)
            for attempt in view["attempts"]:
                if attempt["number"] == begun["attempt_number"] and attempt["status"] != "running":
                    return shown_attempt(attempt, view)
            if view["index"] == begun["index"] and view["status"] == "failed":  # before any HTLC was made
                raise request_error(view["reason"])


def _for_payee(route: ln.Route) -> LastHopArguments:
    """Raises LndError."""
    *others, last = route.hops
    if any(hop.HasField("mpp_record") for hop in others):
        raise request_error("cannot send MPP to intermediate")
    if any(hop.custom_records or hop.metadata for hop in others):
        raise unsupported(
            "route.hops.custom_records", "the node sends records and metadata to the last hop only"
        )
    records = request_fields.payee_records(last.custom_records)
    found = LastHopArguments(
        preimage=records["preimage"],
        custom_records=records["custom_records"],
        payment_metadata=last.metadata.hex() or None,
    )
    if not last.HasField("mpp_record"):
        return found
    record = last.mpp_record
    missing = [
        name
        for name, value in (("total_msat", record.total_amt_msat), ("payment_addr", record.payment_addr))
        if not value
    ]
    if missing:
        raise request_error(f"missing {' and '.join(missing)}")
    if last.amt_to_forward_msat > record.total_amt_msat:
        raise _exceeds(last.amt_to_forward_msat, record.total_amt_msat)
    secret = request_fields.sized(record.payment_addr, "payment_addr")
    return {**found, "payment_secret": secret, "total_msat": record.total_amt_msat}


async def _hops(node: HandlerContext, route: ln.Route) -> list[RouteHop]:
    """Convert LND's hops to the amount and expiry that arrive at each node. Raises LndError."""
    *arriving, kept = [(route.total_amt_msat, route.total_time_lock)] + [
        (hop.amt_to_forward_msat, hop.expiry) for hop in route.hops
    ]
    if kept != arriving[-1]:
        raise request_error(
            f"route: {arriving[-1][0]} msat with expiry {arriving[-1][1]} reach the last hop, and its "
            f"amt_to_forward_msat and expiry are {kept[0]} and {kept[1]}; make them equal"
        )
    found: list[RouteHop] = []
    for hop, (amount_msat, expiry) in zip(route.hops, arriving, strict=True):
        node_id = hop.pub_key or await _far_end(node, hop.chan_id, found[-1].node_id if found else None)
        name = request_fields.channel_name(hop.chan_id)
        found.append(RouteHop(node_id, name, amount_msat, expiry))
    return found


async def _far_end(node: HandlerContext, chan_id: int, sender: str | None) -> str:
    if (ends := await _ends(node, chan_id)) is None:
        raise request_error(f"unable to fetch channel edges by channel ID {chan_id}: edge not found")
    sender = (sender or (await node.api.getinfo())["node_id"]).lower()
    if sender not in ends:
        raise request_error("channel edge does not match expected node")
    return ends[1] if sender == ends[0] else ends[0]


def _check_part(arguments: LastHopArguments, amount_msat: int, payment: PaymentDetails) -> None:
    """Raises LndError with LND's reason why the payment in flight did not take this part."""
    if not payment["given_routes"] or payment["status"] != "running":
        return
    if payment["payment_secret"] != arguments["payment_secret"]:
        raise request_error(
            "payment address mismatch" if payment["payment_secret"] else "payment has non-MPP attempts"
        )
    if payment["total_msat"] != arguments["total_msat"]:
        raise request_error("mp payment total amount mismatch")
    sent_msat = sum(each["amount_msat"] for each in payment["attempts"] if each["status"] != "failed")
    if (attempted_msat := sent_msat + amount_msat) > payment["total_msat"]:
        raise _exceeds(attempted_msat, payment["total_msat"])


def _exceeds(attempted_msat: int, total_msat: int) -> LndError:
    return request_error(
        f"attempted value exceeds payment amount: attempted={attempted_msat} mSAT, payment amount={total_msat} mSAT"
    )
