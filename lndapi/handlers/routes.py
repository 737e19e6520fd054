"""Ways for a payment: asked for, and taken.

LND tells of a hop what its node sends on, the node's own API what arrives there: amounts and expiries are one hop apart.
"""

from itertools import pairwise
from typing import Any

from msgspec.structs import replace

from lndapi.errors import Code, Failed, wrong
from lndapi.handlers.ends import numbered
from lndapi.handlers.payments import ask_to_pay
from lndapi.messages import payments as ln
from lndapi.messages.payments import FailureCode, HTLCStatus
from lndapi.node import NS, SAT, Node, View, now_s, short_channel_id
from node.errors import ErrorCode

PART_S = 3_600.0  # the payee waits for the other parts, and may hold them all; who hears nothing can still track it
NO_ROUTE = "unable to find a path to destination"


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


def _limit_msat(limit: ln.FeeLimit | None, amount_msat: int) -> int | None:
    if limit is None:
        return None
    if limit.percent is not None:
        return max(0, amount_msat * limit.percent // 100)
    if limit.fixed_msat is not None:
        return max(0, limit.fixed_msat)
    return None if limit.fixed is None else max(0, limit.fixed * SAT)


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


async def build_route(node: Node, request: ln.BuildRouteRequest) -> ln.BuildRouteResponse:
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
        route = replace(route, hops=(*route.hops[:-1], replace(route.hops[-1], mpp_record=record)))
    return ln.BuildRouteResponse(route=route)


async def send_to_route(node: Node, request: ln.SendToRouteRequest) -> ln.HTLCAttempt:
    """One part, by this route alone; the payee's `mpp_record` says of which sum."""
    if request.route is None or not request.route.hops:
        raise wrong("route: names no hops")
    begun_s, record = now_s(), request.route.hops[-1].mpp_record
    more: dict[str, Any] = {}
    if record is not None:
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
        status=HTLCStatus.SUCCEEDED if settled else HTLCStatus.FAILED,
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
        return ln.Failure(code=FailureCode.TEMPORARY_CHANNEL_FAILURE)
    code = FailureCode.__members__.get(ended["onion_failure"].upper(), FailureCode.UNKNOWN_FAILURE)
    return ln.Failure(code=code, failure_source_index=ended["failed_hop"])
