"""LND's ForwardingHistory: the settled forwards."""

from typing import TypedDict

from lndapi.calls import serve
from lndapi.errors import GrpcCode, LndError
from lndapi.handlers.paging import MAX_INDEX, US
from lndapi.handlers.request_fields import channel_name
from lndapi.node import NS, SAT, HandlerContext, short_channel_id
from lndapi.protos import lightning_pb2 as ln
from node.schema.forwards import ForwardInfo

DEFAULT_EVENTS, MAX_EVENTS = 100, 50_000  # of an answer, as LND has it
PAGE = 10_000
NO_ALIAS = "unable to lookup peer alias: edge not found"  # LND's text, in place of the alias


class _ForwardsArguments(TypedDict, total=False):
    """Arguments of the node's `forwards`. Only those in use are sent: 0.3.0 refuses the channels."""

    in_channels: list[str]
    out_channels: list[str]
    skip: int


@serve(
    "lnrpc.Lightning.ForwardingHistory",
    reads="start_time end_time index_offset num_max_events peer_alias_lookup incoming_chan_ids outgoing_chan_ids",
)
async def forwarding_history(
    node: HandlerContext, request: ln.ForwardingHistoryRequest
) -> ln.ForwardingHistoryResponse:
    """The forwards in a time range that use the named channels, skipping `index_offset` of them."""
    found = await _forwards(node, request)
    events = [_event(view) for view in found]
    if request.peer_alias_lookup:
        aliases = await _aliases(
            node, {end for view in found for end in (view["in_channel"], view["out_channel"])}
        )
        for event, view in zip(events, found, strict=True):
            event.peer_alias_in = aliases.get(view["in_channel"], NO_ALIAS)
            event.peer_alias_out = aliases.get(view["out_channel"], NO_ALIAS)
    return ln.ForwardingHistoryResponse(
        forwarding_events=events, last_offset_index=request.index_offset + len(events)
    )


async def _forwards(node: HandlerContext, request: ln.ForwardingHistoryRequest) -> list[ForwardInfo]:
    after = min(max(0, request.start_time * US - 1), MAX_INDEX)
    before = min(request.end_time * US + 1, MAX_INDEX) if request.end_time else None
    most, skip = min(request.num_max_events or DEFAULT_EVENTS, MAX_EVENTS), request.index_offset
    filters = _ForwardsArguments()
    if request.incoming_chan_ids:
        filters["in_channels"] = list(map(channel_name, request.incoming_chan_ids))
    if request.outgoing_chan_ids:
        filters["out_channels"] = list(map(channel_name, request.outgoing_chan_ids))
    dropped, found = skip if filters else 0, list[ForwardInfo]()  # the node skips only without a filter
    while len(found) < most:
        count = min(PAGE, dropped + most - len(found))
        narrowed = filters or _ForwardsArguments(skip=skip)
        page = await node.api.forwards(after=after, before=before, count=count, **narrowed)
        found += page[dropped:]
        if len(page) < count:
            break
        after, skip, dropped = page[-1]["number"], 0, max(0, dropped - len(page))
    return found


async def _aliases(node: HandlerContext, channels: set[str | None]) -> dict[str | None, str]:
    """The peer aliases of those of these channels that are still open."""
    peers = {view["short_channel_id"]: view["node_id"] for view in await node.api.channels()}
    names = {
        node_id: await _alias(node, node_id) for node_id in {peers[each] for each in channels & peers.keys()}
    }
    return {channel: names[node_id] for channel, node_id in peers.items() if node_id in names}


async def _alias(node: HandlerContext, node_id: str) -> str:
    try:
        return (await node.api.graphnode(node_id=node_id))["alias"]
    except LndError as error:
        if error.code is not GrpcCode.NOT_FOUND:
            raise
        return ""


def _event(view: ForwardInfo) -> ln.ForwardingEvent:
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
        incoming_htlc_id=view["in_htlc_id"],
        outgoing_htlc_id=view["out_htlc_id"],
    )
