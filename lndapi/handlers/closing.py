"""Closing channels, and what becomes of all of them."""

import asyncio
from collections.abc import AsyncIterator, Iterator

from lndapi.calls import serve
from lndapi.errors import Code, Failed, wrong
from lndapi.handlers import spending
from lndapi.handlers.channels import ENDED, channel_point, shown
from lndapi.node import SAT, Node, View, short_channel_id
from lndapi.protos import lightning_pb2 as ln

GONE = ("closed", "forgotten")
LOOK_S = 1.0  # between looks at a channel that closes


async def channel_at(node: Node, point: ln.ChannelPoint) -> View:
    """The channel that a client names by its funding output. Raises Failed."""
    if not point.WhichOneof("funding_txid"):
        raise wrong("channel_point: names no channel")
    txid = point.funding_txid_str or point.funding_txid_bytes[::-1].hex()
    wanted = f"{txid}:{point.output_index}"
    for view in await node.ask("channels"):
        if channel_point(view) == wanted:
            found: View = view
            return found
    raise Failed(Code.NOT_FOUND, f"channel_point: no channel has {wanted}")


@serve(
    "lnrpc.Lightning.CloseChannel",
    reads="channel_point force delivery_address max_fee_per_vbyte sat_per_vbyte sat_per_byte",
    hints={
        "target_conf": "the node estimates the feerate for its own target",
        "no_wait": "the close begins at once",
    },
)
async def close_channel(node: Node, request: ln.CloseChannelRequest) -> AsyncIterator[ln.CloseStatusUpdate]:
    """The transaction once it is there, and once nothing can change it any more."""
    if request.delivery_address and request.force:
        raise Failed(
            Code.UNIMPLEMENTED, "delivery_address: after a forced close ours goes to the node's wallet"
        )
    cap, asked = request.max_fee_per_vbyte, request.sat_per_vbyte or request.sat_per_byte
    if cap and request.force:
        raise wrong("max_fee_per_vbyte: applies to a cooperative close only; leave it out with force")
    if 0 < cap < asked:
        raise wrong(f"max_fee_per_vbyte: {cap} is below sat_per_vbyte; use at least {asked}")
    view = await channel_at(node, request.channel_point)
    channel_id, told = view["channel_id"], b""
    more = {} if request.force else spending.rate(request.sat_per_vbyte, request.sat_per_byte)
    if cap:
        more["max_feerate_per_kw"] = spending.per_kw(cap)
    if request.delivery_address:
        more["address"] = request.delivery_address
    await node.ask("forceclose" if request.force else "close", channel_id=channel_id, **more)
    while True:
        txid, is_over = await _closing(node, channel_id)
        if txid and not told:
            told = txid
            yield ln.CloseStatusUpdate(close_pending=ln.PendingUpdate(txid=txid))
        if is_over:
            update = ln.ChannelCloseUpdate(closing_txid=txid or told, success=True)
            yield ln.CloseStatusUpdate(chan_close=update)
            return
        await asyncio.sleep(LOOK_S)


async def _closing(node: Node, channel_id: str) -> tuple[bytes, bool]:
    """Its transaction, where one is there, and whether all is over."""
    views = [view for view in await node.ask("channels") if view["channel_id"] == channel_id]
    closes = (await node.ask("closes"))["closes"]
    txids = [each["txid"] for each in closes if each["channel_id"] == channel_id]
    txid = next(filter(None, (*txids, *(view["closing_txid"] for view in views))), "")
    return bytes.fromhex(txid)[::-1], all(view["phase"] in GONE for view in views)


@serve("lnrpc.Lightning.ClosedChannels", reads="cooperative local_force remote_force")
async def closed_channels(node: Node, request: ln.ClosedChannelsRequest) -> ln.ClosedChannelsResponse:
    """As far back as the node keeps them at hand."""
    wanted = {
        ln.ChannelCloseSummary.COOPERATIVE_CLOSE: request.cooperative,
        ln.ChannelCloseSummary.LOCAL_FORCE_CLOSE: request.local_force,
        ln.ChannelCloseSummary.REMOTE_FORCE_CLOSE: request.remote_force,
    }
    found = [_closed(view) for view in await node.ask("channels") if view["phase"] in GONE]
    return ln.ClosedChannelsResponse(
        channels=tuple(each for each in found if wanted.get(each.close_type) or not any(wanted.values()))
    )


def _closed(view: View) -> ln.ChannelCloseSummary:
    by_force = view["failure"] is not None
    return ln.ChannelCloseSummary(
        channel_point=channel_point(view),
        chan_id=short_channel_id(view["short_channel_id"]),
        closing_tx_hash=view["closing_txid"] or "",
        remote_pubkey=view["node_id"],
        capacity=view["capacity_sat"],
        settled_balance=view["local_msat"] // SAT,
        close_type=ln.ChannelCloseSummary.LOCAL_FORCE_CLOSE
        if by_force
        else ln.ChannelCloseSummary.COOPERATIVE_CLOSE,
        open_initiator=ln.INITIATOR_LOCAL if view["is_opener"] else ln.INITIATOR_REMOTE,
    )


@serve("lnrpc.Lightning.SubscribeChannelEvents")
async def subscribe_channel_events(
    node: Node, _: ln.ChannelEventSubscription
) -> AsyncIterator[ln.ChannelEventUpdate]:
    """Each channel as it opens, comes and goes with its peer, and closes."""
    async with node.news.listen("channel", "peer") as events:
        async for event in events:
            if event["kind"] == "channel":
                for update in _changed(event):
                    yield update
                continue
            for view in await node.ask("channels", node_id=event["node_id"]):
                if view["phase"] == "normal":
                    yield _reached(view, active=event["connected"])


def _changed(view: View) -> Iterator[ln.ChannelEventUpdate]:
    if view["phase"] == "funding_confirmed":
        point = _point(view)
        pending = ln.PendingUpdate(txid=point.funding_txid_bytes, output_index=point.output_index)
        yield ln.ChannelEventUpdate(
            pending_open_channel=pending, type=ln.ChannelEventUpdate.PENDING_OPEN_CHANNEL
        )
    elif view["phase"] == "normal":
        yield ln.ChannelEventUpdate(open_channel=shown(view), type=ln.ChannelEventUpdate.OPEN_CHANNEL)
        yield _reached(view, active=True)
    elif view["phase"] in ("closing", *ENDED):
        yield _reached(view, active=False)
        yield ln.ChannelEventUpdate(closed_channel=_closed(view), type=ln.ChannelEventUpdate.CLOSED_CHANNEL)
    elif view["phase"] in GONE:
        yield ln.ChannelEventUpdate(
            fully_resolved_channel=_point(view), type=ln.ChannelEventUpdate.FULLY_RESOLVED_CHANNEL
        )


def _reached(view: View, *, active: bool) -> ln.ChannelEventUpdate:
    if active:
        return ln.ChannelEventUpdate(active_channel=_point(view), type=ln.ChannelEventUpdate.ACTIVE_CHANNEL)
    return ln.ChannelEventUpdate(inactive_channel=_point(view), type=ln.ChannelEventUpdate.INACTIVE_CHANNEL)


def _point(view: View) -> ln.ChannelPoint:
    txid, _, output = channel_point(view).partition(":")
    return ln.ChannelPoint(funding_txid_bytes=bytes.fromhex(txid)[::-1], output_index=int(output or 0))
