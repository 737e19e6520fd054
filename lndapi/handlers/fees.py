"""The fee report, and updates of channel policies and status."""

from typing import TypedDict

from lndapi.calls import serve
from lndapi.errors import NodeRefusedError, invalid, request_error
from lndapi.handlers import channel_stages as stages
from lndapi.handlers.channel_stages import ChannelStage
from lndapi.handlers.paging import US
from lndapi.handlers.spending import outpoint
from lndapi.node import SAT, HandlerContext, now_s
from lndapi.protos import lightning_pb2 as ln
from lndapi.protos import router_pb2
from node.schema.accounting import DayTotals
from node.schema.channels import ChannelDetails, ChannelLimits, LocalPolicy

PPM = 1_000_000
PAGE = 10_000
DAY_S = 86_400
LND_MIN_DELTA_BLOCKS = 24


class SetFeesArguments(TypedDict, total=False):
    """Arguments of the node's `setfees`."""

    base_msat: int
    ppm: int
    cltv_delta: int
    htlc_minimum_msat: int
    htlc_maximum_msat: int
    inbound_discount_base_msat: int
    inbound_discount_ppm: int


@serve("lnrpc.Lightning.FeeReport")
async def fee_report(node: HandlerContext, _: ln.FeeReportRequest) -> ln.FeeReportResponse:
    views, days = (
        sorted(await stages.at_stage(node, ChannelStage.OPEN), key=stages.chan_id),
        await node.api.days(),
    )
    return ln.FeeReportResponse(
        channel_fees=[_channel_fees(view, view["terms"]["local"]) for view in views if view["terms"]],
        day_fee_sum=await _earned_sat(node, days, 1),
        week_fee_sum=await _earned_sat(node, days, 7),
        month_fee_sum=await _earned_sat(node, days, 30),
    )


def _channel_fees(view: ChannelDetails, policy: LocalPolicy) -> ln.ChannelFeeReport:
    return ln.ChannelFeeReport(
        chan_id=stages.chan_id(view),
        channel_point=view["funding_outpoint"] or "",
        base_fee_msat=policy["base_msat"],
        fee_per_mil=policy["ppm"],
        fee_rate=policy["ppm"] / PPM,
        inbound_base_fee_msat=-policy["inbound_discount_base_msat"],
        inbound_fee_per_mil=-policy["inbound_discount_ppm"],
    )


async def _earned_sat(node: HandlerContext, days: list[DayTotals], last: int) -> int:
    """The fees earned in the last `last` times 24 hours: daily totals, plus the forwards of the partial first day."""
    since_s = now_s() - last * DAY_S
    first_day = int(since_s // DAY_S)
    earned_msat = sum(day["forward_fees_msat"] for day in days if day["day"] > first_day)
    after, before = int(since_s * US), (first_day + 1) * DAY_S * US
    while page := await node.api.forwards(after=after, before=before, count=PAGE):
        earned_msat += sum(each["fee_msat"] for each in page)
        after = page[-1]["number"]
    return earned_msat // SAT


@serve(
    "lnrpc.Lightning.UpdateChannelPolicy",
    reads="""global chan_point base_fee_msat fee_rate fee_rate_ppm time_lock_delta max_htlc_msat min_htlc_msat
    min_htlc_msat_specified inbound_fee""",
    hints={"create_missing_edge": "a policy is kept with its channel, so no edge can be missing"},
)
async def update_channel_policy(
    node: HandlerContext, request: ln.PolicyUpdateRequest
) -> ln.PolicyUpdateResponse:
    """Update one channel or all open ones. The failures that LND knows are reported per channel."""
    if request.WhichOneof("scope") is None:
        raise request_error("unknown scope: <nil>")
    wanted = _wanted(request)
    if request.HasField("chan_point"):
        points = {stages.point_name(request.chan_point): await stages.channel_at(node, request.chan_point)}
    elif getattr(request, "global"):
        points = {
            view["funding_outpoint"] or "": view for view in await stages.at_stage(node, ChannelStage.OPEN)
        }
    else:
        raise request_error("chan_point: name a channel, or set global")
    failed = []
    for point, view in points.items():
        if failure := await _update(node, view, wanted):
            failed.append(
                ln.FailedUpdate(outpoint=outpoint(point), reason=failure[0], update_error=failure[1])
            )
    return ln.PolicyUpdateResponse(failed_updates=failed)


async def _update(
    node: HandlerContext, view: ChannelDetails | None, wanted: SetFeesArguments
) -> tuple[ln.UpdateFailure.ValueType, str] | None:
    """Why it failed, if it did. Raises LndError for a policy that the node refuses."""
    if view is not None and stages.stage(view) is ChannelStage.PENDING_OPEN:
        return ln.UPDATE_FAILURE_PENDING, "not yet confirmed"
    if view is None or stages.stage(view) is not ChannelStage.OPEN or not view["terms"]:
        return ln.UPDATE_FAILURE_NOT_FOUND, "not found"
    if why := _beyond_limits(wanted, view["terms"]["local"], view["local_limits"]):
        return ln.UPDATE_FAILURE_INVALID_PARAMETER, why
    try:
        await node.api.setfees(channel_id=view["channel_id"], **wanted)
    except NodeRefusedError as error:
        # LND would have applied it, so tools do not look for it in `failed_updates`.
        raise request_error(error.text) from error
    return None


def _beyond_limits(wanted: SetFeesArguments, policy: LocalPolicy, limits: ChannelLimits) -> str:
    """Why the HTLC limits are invalid, if they are. The node would silently clamp them to what the peer allows."""
    least = wanted.get("htlc_minimum_msat", policy["htlc_minimum_msat"])
    most = wanted.get("htlc_maximum_msat", policy["htlc_maximum_msat"])
    if least < (limit := limits["htlc_minimum_msat"]):
        return f"min htlc amount of {least} mSAT is below min htlc parameter of {limit} mSAT"
    if most > (limit := limits["max_htlc_value_in_flight_msat"]):
        return f"max htlc size of {most} mSAT is above max pending amount of {limit} mSAT"
    return f"min_htlc {least} mSAT greater than max_htlc {most} mSAT" if least > most else ""


def _wanted(request: ln.PolicyUpdateRequest) -> SetFeesArguments:
    """As LND has it: fees are always set, limits where they are named."""
    if request.fee_rate and request.fee_rate_ppm:
        raise invalid("cannot set both FeeRate and FeeRatePpm at the same time")
    if request.fee_rate and not 1 / PPM <= request.fee_rate < PPM:
        raise request_error(
            f"fee rate of {request.fee_rate:g} is too {'large' if request.fee_rate > 1 else 'small'}, min fee rate is 1e-06"
        )
    if 0 < (delta := request.time_lock_delta) < LND_MIN_DELTA_BLOCKS:
        raise request_error(
            f"time lock delta of {delta} is too small, minimum supported is {LND_MIN_DELTA_BLOCKS}"
        )
    inbound = request.inbound_fee
    for name, value in (("base fee msat", inbound.base_fee_msat), ("fee rate ppm", inbound.fee_rate_ppm)):
        if value > 0:
            raise request_error(f"positive values for inbound {name} are not supported: {value}")
    wanted: SetFeesArguments = {
        "base_msat": request.base_fee_msat,
        "ppm": request.fee_rate_ppm or round(request.fee_rate * PPM),
    }
    if delta:
        wanted["cltv_delta"] = delta
    if request.max_htlc_msat:
        wanted["htlc_maximum_msat"] = request.max_htlc_msat
    if request.min_htlc_msat_specified:
        wanted["htlc_minimum_msat"] = request.min_htlc_msat
    if request.HasField("inbound_fee"):
        wanted["inbound_discount_base_msat"] = -inbound.base_fee_msat
        wanted["inbound_discount_ppm"] = -inbound.fee_rate_ppm
    return wanted


@serve("routerrpc.Router.UpdateChanStatus", reads="chan_point action")
async def update_chan_status(
    node: HandlerContext, request: router_pb2.UpdateChanStatusRequest
) -> router_pb2.UpdateChanStatusResponse:
    """Enable or disable a channel. It is announced as disabled anyway while its peer is offline."""
    view = await stages.channel_at(node, request.chan_point)
    if view is None or stages.stage(view) > ChannelStage.WAITING_CLOSE:
        raise request_error(f"edge not found: op={stages.point_name(request.chan_point)}")
    is_disabled = request.action == router_pb2.DISABLE
    await node.api.setfees(channel_id=view["channel_id"], disabled=is_disabled)
    return router_pb2.UpdateChanStatusResponse()
