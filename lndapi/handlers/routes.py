"""Ways for a payment: asked for, and taken.

LND tells of a hop what its node sends on, the node's own API what arrives there: amounts and expiries are one hop apart.
"""

from itertools import pairwise
from typing import Any

from lndapi.calls import serve
from lndapi.errors import Code, Failed, wrong
from lndapi.handlers.ends import numbered
from lndapi.handlers.payments import ask_to_pay
from lndapi.node import NS, SAT, Node, View, now_s, short_channel_id
from lndapi.protos import lightning_pb2 as ln
from lndapi.protos import router_pb2
from node.errors import ErrorCode

PART_S = 3_600.0  # the payee waits for the other parts, and may hold them all; who hears nothing can still track it
NO_ROUTE = "unable to find a path to destination"
DERIVED_FIELDS = """route.total_amt route.total_fees route.total_fees_msat route.hops.chan_capacity route.hops.fee
    route.hops.fee_msat route.hops.amt_to_forward route.hops.tlv_payload"""


@serve(
    "lnrpc.Lightning.QueryRoutes",
    reads="pub_key amt amt_msat fee_limit final_cltv_delta",
    hints={"use_mission_control": "the node always uses what it has learned"},
)
async def query_routes(node: Node, request: ln.QueryRoutesRequest) -> ln.QueryRoutesResponse:
    amount_msat = request.amt * SAT + request.amt_msat
    if amount_msat <= 0:
        raise wrong("amt: more than nothing is needed")
    limit_msat = _limit_msat(request.fee_limit, amount_msat)
    more = {} if limit_msat is None else {"max_fee_msat": limit_msat}
    if request.final_cltv_delta > 0:
        more["final_expiry_delta"] = request.final_cltv_delta
    try:
        found = await node.ask("routes", node_id=request.pub_key, amount_msat=amount_msat, **more)
    except Failed as error:
        if error.error_code in (ErrorCode.NO_ROUTE, ErrorCode.INSUFFICIENT_BALANCE):
            raise Failed(Code.NOT_FOUND, NO_ROUTE) from error
        raise
    return ln.QueryRoutesResponse(routes=tuple(map(_route, found)), success_prob=1.0)


def _limit_msat(limit: ln.FeeLimit, amount_msat: int) -> int | None:
    if limit.HasField("percent"):
        return max(0, amount_msat * limit.percent // 100)
    if limit.HasField("fixed_msat"):
        return max(0, limit.fixed_msat)
    return max(0, limit.fixed * SAT) if limit.HasField("fixed") else None


def _route(view: View) -> ln.Route:
    first, last = view["hops"][0], view["hops"][-1]
    return ln.Route(
        total_time_lock=first["cltv_expiry"],
        total_amt=first["amount_msat"] // SAT,
        total_amt_msat=first["amount_msat"],
        total_fees=view["fee_msat"] // SAT,
        total_fees_msat=view["fee_msat"],
        hops=tuple(_hop(here, after) for here, after in pairwise([*view["hops"], last])),
    )


def _hop(here: View, after: View) -> ln.Hop:
    """`after`: what the node of this hop sends on; the last one keeps it."""
    fee_msat = here["amount_msat"] - after["amount_msat"]
    return ln.Hop(
        chan_id=short_channel_id(here["short_channel_id"]),
        pub_key=here["node_id"],
        amt_to_forward=after["amount_msat"] // SAT,
        amt_to_forward_msat=after["amount_msat"],
        expiry=after["cltv_expiry"],
        fee=fee_msat // SAT,
        fee_msat=fee_msat,
        tlv_payload=True,
    )


@serve(
    "routerrpc.Router.BuildRoute", reads="amt_msat final_cltv_delta outgoing_chan_id hop_pubkeys payment_addr"
)
async def build_route(node: Node, request: router_pb2.BuildRouteRequest) -> router_pb2.BuildRouteResponse:
    """Over the nodes that the client names, by whichever of their channels."""
    if request.amt_msat <= 0:
        raise wrong("amt_msat: more than nothing is needed")
    more: dict[str, Any] = {}
    if request.final_cltv_delta > 0:
        more["final_expiry_delta"] = request.final_cltv_delta
    if request.outgoing_chan_id:
        leaving = numbered(await node.ask("channels"), request.outgoing_chan_id)
        more["out_channel"] = leaving["channel_id"]
    nodes = [each.hex() for each in request.hop_pubkeys]
    route = _route(await node.ask("buildroute", node_ids=nodes, amount_msat=request.amt_msat, **more))
    if request.payment_addr:
        record = ln.MPPRecord(payment_addr=request.payment_addr, total_amt_msat=request.amt_msat)
        route.hops[-1].mpp_record.CopyFrom(record)
    return router_pb2.BuildRouteResponse(route=route)


@serve(
    "routerrpc.Router.SendToRouteV2",
    reads="""payment_hash route.total_amt_msat route.total_time_lock route.hops.chan_id route.hops.pub_key
    route.hops.amt_to_forward_msat route.hops.expiry route.hops.mpp_record""",
    hints=dict.fromkeys(DERIVED_FIELDS.split(), "it follows from the other fields of the route"),
)
async def send_to_route(node: Node, request: router_pb2.SendToRouteRequest) -> ln.HTLCAttempt:
    """One part, by this route alone; the payee's `mpp_record` says of which sum."""
    if not request.route.hops:
        raise wrong("route: names no hops")
    begun_s, record = now_s(), request.route.hops[-1].mpp_record
    more: dict[str, Any] = {}
    if request.route.hops[-1].HasField("mpp_record"):
        more = {"payment_secret": record.payment_addr.hex(), "total_msat": record.total_amt_msat}
    ended = await ask_to_pay(
        node,
        "sendtoroute",
        answer_s=PART_S,
        payment_hash=request.payment_hash.hex(),
        hops=_given(request.route),
        **more,
    )
    settled = ended["status"] == "settled"
    return ln.HTLCAttempt(
        status=ln.HTLCAttempt.SUCCEEDED if settled else ln.HTLCAttempt.FAILED,
        route=request.route,
        attempt_time_ns=int(begun_s * NS),
        resolve_time_ns=int(now_s() * NS),
        preimage=bytes.fromhex(ended["preimage"] or ""),
        failure=None if settled else _failure(ended),
    )


def _given(route: ln.Route) -> list[View]:
    arriving = [(route.total_amt_msat, route.total_time_lock)]
    arriving += [(hop.amt_to_forward_msat, hop.expiry) for hop in route.hops[:-1]]
    return [
        {
            "node_id": hop.pub_key,
            "short_channel_id": f"{hop.chan_id >> 40}x{hop.chan_id >> 16 & 0xFFFFFF}x{hop.chan_id & 0xFFFF}",
            "amount_msat": amount_msat,
            "cltv_expiry": expiry,
        }
        for hop, (amount_msat, expiry) in zip(route.hops, arriving, strict=True)
    ]


def _failure(ended: View) -> ln.Failure:
    if ended["onion_failure"] is None:  # our own channel, mostly
        return ln.Failure(code=ln.Failure.TEMPORARY_CHANNEL_FAILURE)
    code = dict(ln.Failure.FailureCode.items()).get(
        ended["onion_failure"].upper(), ln.Failure.UNKNOWN_FAILURE
    )
    return ln.Failure(code=code, failure_source_index=ended["failed_hop"])
