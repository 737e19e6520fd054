"""Closing a channel."""

import asyncio
from collections.abc import AsyncIterator

from lndapi.calls import serve
from lndapi.errors import NodeRefusedError, request_error, unsupported
from lndapi.handlers import channel_stages as stages
from lndapi.handlers import spending
from lndapi.handlers.channel_stages import ChannelStage
from lndapi.node import HandlerContext
from lndapi.protos import lightning_pb2 as ln
from node.schema.channels import ChannelDetails, CloseDetails

FIRST_LOOK_S, LOOK_S = 0.05, 1.0  # between polls of a closing channel


@serve(
    "lnrpc.Lightning.CloseChannel",
    reads="channel_point force target_conf sat_per_byte delivery_address sat_per_vbyte max_fee_per_vbyte no_wait",
)
async def close_channel(
    node: HandlerContext, request: ln.CloseChannelRequest
) -> AsyncIterator[ln.CloseStatusUpdate]:
    """Stream each closing transaction as it is signed, and then the one that confirms."""
    if not request.HasField("channel_point"):
        raise request_error("must specify channel point in close channel")
    if request.force:
        _check_forced(request)
    view = await stages.channel_at(node, request.channel_point)
    if view is None or stages.stage(view) > ChannelStage.WAITING_CLOSE:
        raise request_error("channel not found")
    if request.force:
        await node.api.forceclose(channel_id=view["channel_id"])
    else:
        await _shut_down(node, view, request)
    if request.no_wait:
        yield ln.CloseStatusUpdate(close_instant=ln.InstantUpdate(num_pending_htlcs=len(view["htlcs"])))
    # a fee bump is answered with its own transaction
    told = view["close"]["txid"] if view["close"] and not request.force else None
    pause_s = FIRST_LOOK_S
    while (view := await stages.channel_at(node, request.channel_point)) is not None:
        close = view["close"]
        if close and close["txid"] and close["txid"] != told:
            told = close["txid"]
            yield ln.CloseStatusUpdate(close_pending=ln.PendingUpdate(txid=bytes.fromhex(told)[::-1]))
        if close and close["depth"] >= (1 if request.force else stages.close_depth(view)):
            yield ln.CloseStatusUpdate(chan_close=_confirmed(close))
            return
        await asyncio.sleep(pause_s)
        pause_s = min(2 * pause_s, LOOK_S)
    raise request_error(
        "the channel was never funded, so there is nothing to close; the node has forgotten it"
    )


def _check_forced(request: ln.CloseChannelRequest) -> None:
    if request.sat_per_vbyte or request.sat_per_byte or request.target_conf:
        raise request_error("force closing a channel uses a pre-defined fee")
    if request.delivery_address:
        raise unsupported("delivery_address", "a force close is swept to the node's wallet")
    if request.max_fee_per_vbyte:
        raise unsupported("max_fee_per_vbyte", "it applies to a cooperative close only")


async def _shut_down(node: HandlerContext, view: ChannelDetails, request: ln.CloseChannelRequest) -> None:
    if view["link"] != "online":
        raise request_error(
            "unable to gracefully close channel while peer is offline (try force closing it instead): "
            "channel link not found"
        )
    feerate_per_kw = await spending.requested_feerate_per_kw(
        node, request.sat_per_vbyte, request.sat_per_byte, request.target_conf
    )
    if view["htlcs"] and not request.no_wait:
        raise request_error(
            f"cannot coop close channel with active htlcs (number of active htlcs: {len(view['htlcs'])}), "
            "bypass this check and initiate the coop close by setting no_wait=true"
        )
    # without a rate or a target, the node offers the lower of its estimate and the cap
    cap = spending.per_kw(request.max_fee_per_vbyte) if request.max_fee_per_vbyte else None
    if cap and feerate_per_kw and cap < feerate_per_kw:
        raise request_error(
            f"max_fee_per_vbyte ({cap} sat/kw) is less than the required fee rate ({feerate_per_kw} sat/kw)"
        )
    address = request.delivery_address
    try:
        await node.api.close(
            channel_id=view["channel_id"],
            address=address or None,
            feerate_per_kw=feerate_per_kw,
            max_feerate_per_kw=cap,
        )
    except NodeRefusedError as error:
        if address:
            await spending.check_addresses(node, [address], "invalid delivery address: ")
        if address and view["close_address"] not in (None, address):
            why = "shutdown script does not match upfront shutdown script"
            raise request_error(f"cannot close channel {view['funding_outpoint']}: {why}") from error
        raise


def _confirmed(close: CloseDetails) -> ln.ChannelCloseUpdate:
    update = ln.ChannelCloseUpdate(closing_txid=bytes.fromhex(close["txid"] or "")[::-1], success=True)
    if close["kind"] == "mutual" and (paid := close["cooperative"]):
        local, remote = update.local_close_output, update.remote_close_output
        local.amount_sat, local.pk_script = paid["local_sat"], bytes.fromhex(paid["local_script"])
        remote.amount_sat, remote.pk_script = paid["remote_sat"], bytes.fromhex(paid["remote_script"])
        local.is_local = True
    return update
