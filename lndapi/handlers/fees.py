"""What forwards cost here, and what they earned."""

import datetime as dt

from lndapi.calls import serve
from lndapi.errors import Failed, wrong
from lndapi.handlers.channels import channel_point
from lndapi.handlers.closing import channel_at
from lndapi.handlers.paging import US
from lndapi.node import NS, SAT, Node, View, now_s, short_channel_id
from lndapi.protos import lightning_pb2 as ln
from lndapi.protos import router_pb2

PPM = 1_000_000
DEFAULT_EVENTS, MAX_EVENTS = 100, 50_000  # of an answer, as LND has it
PAGE = 10_000


@serve("lnrpc.Lightning.FeeReport")
async def fee_report(node: Node, _: ln.FeeReportRequest) -> ln.FeeReportResponse:
    """Sums are of whole days, in UTC: today, this and the six before, this and the 29 before."""
    points = {view["channel_id"]: channel_point(view) for view in await node.ask("channels")}
    terms, days = await node.ask("fees"), await node.ask("days")
    return ln.FeeReportResponse(
        channel_fees=tuple(
            ln.ChannelFeeReport(
                chan_id=short_channel_id(view["short_channel_id"]),
                channel_point=points.get(view["channel_id"], ""),
                base_fee_msat=view["base_msat"],
                fee_per_mil=view["ppm"],
                fee_rate=view["ppm"] / PPM,
                inbound_base_fee_msat=-view["inbound_discount_base_msat"],
                inbound_fee_per_mil=-view["inbound_discount_ppm"],
            )
            for view in terms["channels"]
        ),
        day_fee_sum=_earned_sat(days, 1),
        week_fee_sum=_earned_sat(days, 7),
        month_fee_sum=_earned_sat(days, 30),
    )


def _earned_sat(days: list[View], last: int) -> int:
    since = dt.datetime.fromtimestamp(now_s(), dt.UTC).date() - dt.timedelta(days=last - 1)
    earned_msat: int = sum(
        day["forward_fees_msat"] for day in days if dt.date.fromisoformat(day["date"]) >= since
    )
    return earned_msat // SAT


@serve(
    "lnrpc.Lightning.UpdateChannelPolicy",
    reads="""global chan_point base_fee_msat fee_rate fee_rate_ppm time_lock_delta max_htlc_msat min_htlc_msat
    min_htlc_msat_specified inbound_fee""",
)
async def update_channel_policy(node: Node, request: ln.PolicyUpdateRequest) -> ln.PolicyUpdateResponse:
    """For one channel, or for each that there is; what went wrong with one is told of that one."""
    wanted = _wanted(request)
    if request.HasField("chan_point"):
        await node.ask(
            "setfees", channel_id=(await channel_at(node, request.chan_point))["channel_id"], **wanted
        )
        return ln.PolicyUpdateResponse()
    if not getattr(request, "global"):
        raise wrong("chan_point: name a channel, or say global")
    failed = []
    for view in (await node.ask("fees"))["channels"]:
        try:
            await node.ask("setfees", channel_id=view["channel_id"], **wanted)
        except Failed as error:
            failed.append(
                ln.FailedUpdate(reason=ln.UPDATE_FAILURE_INVALID_PARAMETER, update_error=error.text)
            )
    return ln.PolicyUpdateResponse(failed_updates=tuple(failed))


def _wanted(request: ln.PolicyUpdateRequest) -> dict[str, int]:
    """As LND has it: fees are always set, limits where they are named."""
    if request.fee_rate and request.fee_rate_ppm:
        raise wrong("fee_rate and fee_rate_ppm: only one of them")
    wanted = {
        "base_msat": request.base_fee_msat,
        "ppm": request.fee_rate_ppm or round(request.fee_rate * PPM),
    }
    if request.time_lock_delta:
        wanted["cltv_delta"] = request.time_lock_delta
    if request.max_htlc_msat:
        wanted["htlc_maximum_msat"] = request.max_htlc_msat
    if request.min_htlc_msat_specified:
        wanted["htlc_minimum_msat"] = request.min_htlc_msat
    if request.HasField("inbound_fee"):
        wanted["inbound_discount_base_msat"] = -request.inbound_fee.base_fee_msat
        wanted["inbound_discount_ppm"] = -request.inbound_fee.fee_rate_ppm
    return wanted


@serve("routerrpc.Router.UpdateChanStatus", reads="chan_point action")
async def update_chan_status(
    node: Node, request: router_pb2.UpdateChanStatusRequest
) -> router_pb2.UpdateChanStatusResponse:
    """Whatever is enabled is announced as disabled all the same while its peer is away."""
    view = await channel_at(node, request.chan_point)
    is_disabled = request.action == router_pb2.DISABLE
    await node.ask("setfees", channel_id=view["channel_id"], disabled=is_disabled)
    return router_pb2.UpdateChanStatusResponse()


@serve(
    "lnrpc.Lightning.ForwardingHistory",
    reads="start_time end_time index_offset num_max_events incoming_chan_ids outgoing_chan_ids",
    hints={"peer_alias_lookup": "the aliases stay empty"},
)
async def forwarding_history(
    node: Node, request: ln.ForwardingHistoryRequest
) -> ln.ForwardingHistoryResponse:
    """Forwards that settled in a span of time; `index_offset` of them are passed over."""
    after, before = request.start_time * US - 1, (request.end_time or int(now_s()) + 1) * US + 1
    most = min(request.num_max_events or DEFAULT_EVENTS, MAX_EVENTS)
    seen, found = 0, list[ln.ForwardingEvent]()
    while len(found) < most:
        page = await node.ask("forwards", after=max(0, after), before=before, count=PAGE)
        for view in page:
            seen += 1
            if seen > request.index_offset and len(found) < most and _is_wanted(view, request):
                found.append(_event(view))
        if len(page) < PAGE:
            break
        after = page[-1]["number"]
    return ln.ForwardingHistoryResponse(
        forwarding_events=tuple(found), last_offset_index=request.index_offset + len(found)
    )


def _is_wanted(view: View, request: ln.ForwardingHistoryRequest) -> bool:
    incoming, outgoing = request.incoming_chan_ids, request.outgoing_chan_ids
    return (not incoming or short_channel_id(view["in_channel"]) in incoming) and (
        not outgoing or short_channel_id(view["out_channel"]) in outgoing
    )


def _event(view: View) -> ln.ForwardingEvent:
    return ln.ForwardingEvent(
        timestamp=int(view["ended_s"]),
        timestamp_ns=int(view["ended_s"] * NS),
        chan_id_in=short_channel_id(view["in_channel"]),
        chan_id_out=short_channel_id(view["out_channel"]),
        amt_in=view["in_msat"] // SAT,
        amt_out=view["out_msat"] // SAT,
        amt_in_msat=view["in_msat"],
        amt_out_msat=view["out_msat"],
        fee=view["fee_msat"] // SAT,
        fee_msat=view["fee_msat"],
    )
