"""Outputs that wait to be swept, and fee bumps."""

from lndapi.calls import serve
from lndapi.errors import request_error, unsupported
from lndapi.handlers import channel_stages as stages
from lndapi.handlers import spending
from lndapi.node import HandlerContext
from lndapi.protos import walletkit_pb2 as kit
from node.schema.channels import ChannelDetails, PendingSweep

WITNESS_TYPES = {
    "anchor": kit.COMMITMENT_ANCHOR,
    "to_local": kit.COMMITMENT_TIME_LOCK,
    "to_remote": kit.COMMITMENT_TO_REMOTE_CONFIRMED,
    "timeout": kit.HTLC_OFFERED_REMOTE_TIMEOUT,
    "success": kit.HTLC_ACCEPTED_REMOTE_SUCCESS,
    "htlc_timeout": kit.HTLC_OFFERED_TIMEOUT_SECOND_LEVEL_INPUT_CONFIRMED,
    "htlc_success": kit.HTLC_ACCEPTED_SUCCESS_SECOND_LEVEL_INPUT_CONFIRMED,
    "htlc_delayed": kit.HTLC_OFFERED_TIMEOUT_SECOND_LEVEL,
    "penalty": kit.COMMITMENT_REVOKE,
    "htlc_penalty": kit.HTLC_SECOND_LEVEL_REVOKE,
}
MAX_UINT32 = (1 << 32) - 1
AT_ONCE = "the node always broadcasts at once"
OWN_DEADLINE = "the node sets each deadline from the HTLCs; give a feerate or target_conf"
OWN_BUDGET = "a budget could lose an HTLC, so the node bounds each fee by what is at stake"


@serve("walletrpc.WalletKit.PendingSweeps")
async def pending_sweeps(node: HandlerContext, _: kit.PendingSweepsRequest) -> kit.PendingSweepsResponse:
    return kit.PendingSweepsResponse(pending_sweeps=[_sweep(*each) for each in await _sweeps(node)])


async def _sweeps(node: HandlerContext) -> list[tuple[ChannelDetails, PendingSweep]]:
    """The pending sweeps, each with its channel."""
    closing = [view for view in await node.api.channeldetails() if view["close"]]
    return [(view, sweep) for view in closing for sweep in stages.close_of(view)["sweeps"]]


def _sweep(channel: ChannelDetails, sweep: PendingSweep) -> kit.PendingSweep:
    kind = WITNESS_TYPES[sweep["what"]]
    if sweep["what"] == "to_remote" and channel["type"] != "anchors":
        kind = kit.COMMITMENT_NO_DELAY_TWEAKLESS
    directions = {each["outpoint"]: each["direction"] for each in stages.close_of(channel)["outputs"]}
    if sweep["what"] == "htlc_delayed" and directions.get(sweep["outpoint"]) == "received":
        kind = kit.HTLC_ACCEPTED_SUCCESS_SECOND_LEVEL
    return kit.PendingSweep(
        outpoint=spending.outpoint(sweep["outpoint"]),
        witness_type=kind,
        amount_sat=min(sweep["sat"], MAX_UINT32),
        sat_per_vbyte=(sweep["feerate_per_kw"] or 0) // spending.KW_PER_VBYTE,
        requested_sat_per_vbyte=(sweep["bumped_per_kw"] or 0) // spending.KW_PER_VBYTE,
        broadcast_attempts=int(sweep["txid"] is not None),
        deadline_height=sweep["deadline_height"] or 0,
        maturity_height=sweep["from_height"],
    )


@serve(
    "walletrpc.WalletKit.BumpFee",
    reads="outpoint target_conf sat_per_byte sat_per_vbyte budget",
    hints={"force": AT_ONCE, "immediate": AT_ONCE},
    refuses={"deadline_delta": OWN_DEADLINE},
)
async def bump_fee(node: HandlerContext, request: kit.BumpFeeRequest) -> kit.BumpFeeResponse:
    """An output of a force close raises the feerate of that whole close; one of the wallet gets a child (CPFP)."""
    if not request.HasField("outpoint"):
        raise request_error("empty outpoint provided")
    coin = spending.coin(request.outpoint)
    if request.sat_per_byte and request.sat_per_vbyte:
        raise request_error("either SatPerByte or SatPerVbyte should be set, but not both")
    feerate_per_kw = await _feerate_per_kw(
        node, request.sat_per_vbyte or request.sat_per_byte, request.target_conf
    )
    for channel, sweep in await _sweeps(node):
        if sweep["outpoint"] == coin:
            if request.budget:
                raise unsupported("budget", OWN_BUDGET)
            await node.api.bump(channel_id=channel["channel_id"], feerate_per_kw=feerate_per_kw)
            return kit.BumpFeeResponse(status="Successfully registered rbf-tx with sweeper")
    if any(
        f"{each['txid']}:{each['output']}" == coin and each["confirmations"]
        for each in await node.api.coins()
    ):
        raise request_error("unable to bump fee of a confirmed transaction")
    await node.api.cpfp(coin=coin, feerate_per_kw=feerate_per_kw, max_fee_sat=request.budget or None)
    return kit.BumpFeeResponse(status="Successfully registered CPFP-tx with the sweeper")


@serve(
    "walletrpc.WalletKit.BumpForceCloseFee",
    reads="chan_point starting_feerate target_conf",
    hints={"immediate": AT_ONCE},
    refuses={"deadline_delta": OWN_DEADLINE, "budget": OWN_BUDGET},
)
async def bump_force_close_fee(
    node: HandlerContext, request: kit.BumpForceCloseFeeRequest
) -> kit.BumpForceCloseFeeResponse:
    if not request.HasField("chan_point"):
        raise request_error("no chan_point provided")
    view = await stages.channel_at(node, request.chan_point)
    if view is None or stages.stage(view) is not stages.ChannelStage.WAITING_CLOSE:
        raise request_error("channel not found")
    if view["type"] == "static_remotekey":
        raise request_error("not able to bump the fee of a non-anchor channel")
    if not any(each["what"] == "anchor" for each in stages.close_of(view)["sweeps"]):
        raise request_error("unable to find pending anchor outputs")
    feerate_per_kw = await _feerate_per_kw(node, request.starting_feerate, request.target_conf)
    await node.api.bump(channel_id=view["channel_id"], feerate_per_kw=feerate_per_kw)
    # LND's text, with its missing space
    status = "Successfully registered anchor-cpfp transaction tobump channel force close transaction"
    return kit.BumpForceCloseFeeResponse(status=status)


async def _feerate_per_kw(node: HandlerContext, sat_per_vbyte: int, target_conf: int) -> int:
    if sat_per_vbyte and target_conf:
        raise request_error(
            "either TargetConf or SatPerVbyte should be set, to specify the starting fee rate of the fee function"
        )
    asked = await spending.requested_feerate_per_kw(node, sat_per_vbyte, 0, target_conf)
    return asked or (await node.api.feerate())["feerate_per_kw"]
