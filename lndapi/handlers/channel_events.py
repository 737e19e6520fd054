"""LND's channel events, derived from the differences between snapshots of the node's channels."""

import asyncio
import time
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import aclosing, suppress
from typing import NamedTuple

from lndapi.calls import serve
from lndapi.handlers import channel_stages as stages
from lndapi.handlers.channel_stages import ChannelStage
from lndapi.handlers.channels import shown
from lndapi.handlers.pending import summary
from lndapi.node import HandlerContext
from lndapi.protos import lightning_pb2 as ln
from node.schema.channels import ChannelDetails
from node.schema.events import EventLine

Update = ln.ChannelEventUpdate

# The node reports a connection or a block before the reestablishment or the spend that follows from it.
WATCH_S, LOOK_S = 10.0, 0.5


class ChannelSnapshot(NamedTuple):
    point: str
    stage: ChannelStage
    is_active: bool
    is_closed: bool = False


UNSEEN = ChannelSnapshot("", ChannelStage.UNFUNDED, is_active=False)


@serve("lnrpc.Lightning.SubscribeChannelEvents")
async def subscribe_channel_events(
    node: HandlerContext, _: ln.ChannelEventSubscription
) -> AsyncIterator[Update]:
    async with aclosing(channel_events(node)) as updates:
        async for update in updates:
            yield update


async def channel_events(node: HandlerContext) -> AsyncGenerator[Update]:
    async with node.news.listen("channel", "peer", "block") as events:
        known: dict[str, dict[str, ChannelSnapshot]] = {}  # by peer and channel
        for view in await node.api.channeldetails():
            known.setdefault(view["node_id"], {})[view["channel_id"]] = _seen(view)
        watched: dict[str, float] = {}  # peers, and until when
        look_s = 0.0
        while True:
            event = None
            with suppress(TimeoutError):
                async with asyncio.timeout(max(0.0, look_s - time.monotonic()) if watched else None):
                    event = await anext(events)
            now_s = time.monotonic()
            if event is not None:
                watched |= dict.fromkeys(_concerned(event, known), now_s + WATCH_S)
                # it may reconnect before the next poll
                if event["kind"] == "peer" and not event["connected"]:
                    for update in _disconnected(known.get(event["node_id"], {})):
                        yield update
            if now_s >= look_s:
                for node_id in watched:
                    async for update in _look(node, node_id, known):
                        yield update
                watched = {each: until_s for each, until_s in watched.items() if until_s > now_s}
                look_s = time.monotonic() + LOOK_S


def _seen(view: ChannelDetails) -> ChannelSnapshot:
    stage, close = stages.stage(view), view["close"]
    # LND reports a cooperative close at its first confirmation, although it lists it as pending for longer
    is_mined = close is not None and close["kind"] == "mutual" and close["depth"] > 0
    is_closed = is_mined or stage >= ChannelStage.FORCE_CLOSING
    return ChannelSnapshot(view["funding_outpoint"] or "", stage, view["usable"], is_closed)


def _concerned(event: EventLine, known: dict[str, dict[str, ChannelSnapshot]]) -> list[str]:
    if event["kind"] == "channel":
        return [event["node_id"]]
    if event["kind"] == "peer":
        return [event["node_id"]] if event["channels"] else []
    closing = (ChannelStage.WAITING_CLOSE, ChannelStage.FORCE_CLOSING)
    return [
        peer for peer, channels in known.items() if any(each.stage in closing for each in channels.values())
    ]


def _disconnected(channels: dict[str, ChannelSnapshot]) -> Iterator[Update]:
    for channel_id, seen in channels.items():
        if seen.is_active:
            channels[channel_id] = seen._replace(is_active=False)
            yield Update(type=Update.INACTIVE_CHANNEL, inactive_channel=stages.point_of(seen.point))


async def _look(
    node: HandlerContext, node_id: str, known: dict[str, dict[str, ChannelSnapshot]]
) -> AsyncIterator[Update]:
    before = known.pop(node_id, {})
    views = await node.api.channeldetails(node_id=node_id)
    if views:
        known[node_id] = {view["channel_id"]: _seen(view) for view in views}
    for channel_id in before.keys() - known.get(node_id, {}).keys():
        if ChannelStage.UNFUNDED < before[channel_id].stage < ChannelStage.CLOSED:
            views += (resolved := await node.api.channeldetails(channel_id=channel_id))
            if not resolved:
                point = stages.point_of(before[channel_id].point)
                yield Update(type=Update.CHANNEL_FUNDING_TIMEOUT, channel_funding_timeout=point)
    for view in views:
        for update in _changes(before.get(view["channel_id"], UNSEEN), view):
            yield update


def _changes(before: ChannelSnapshot, view: ChannelDetails) -> Iterator[Update]:
    """The events since the last snapshot, including those of stages that were passed between two polls."""
    now = _seen(view)
    if now.stage is ChannelStage.UNFUNDED:
        return
    if before.stage is now.stage is ChannelStage.OPEN and before.point != now.point:
        # LND has no splices, and its clients know a channel by its funding outpoint
        if before.is_active:
            yield Update(type=Update.INACTIVE_CHANNEL, inactive_channel=stages.point_of(before.point))
        yield Update(type=Update.OPEN_CHANNEL, open_channel=shown(view))
        before = before._replace(is_active=False)
    point, passed = stages.point_of(now.point), range(before.stage + 1, now.stage + 1)
    if ChannelStage.PENDING_OPEN in passed:
        pending = ln.PendingUpdate(txid=point.funding_txid_bytes, output_index=point.output_index)
        yield Update(type=Update.PENDING_OPEN_CHANNEL, pending_open_channel=pending)
    if ChannelStage.OPEN in passed and view["commitment"] and view["depth"] >= view["minimum_depth"]:
        yield Update(type=Update.OPEN_CHANNEL, open_channel=shown(view))
    if now.is_active and not before.is_active:
        yield Update(type=Update.ACTIVE_CHANNEL, active_channel=point)
    if before.is_active and not now.is_active:
        yield Update(type=Update.INACTIVE_CHANNEL, inactive_channel=point)
    if now.is_closed and not before.is_closed:
        yield Update(type=Update.CLOSED_CHANNEL, closed_channel=summary(view))
    if ChannelStage.CLOSED in passed:
        yield Update(type=Update.FULLY_RESOLVED_CHANNEL, fully_resolved_channel=point)
