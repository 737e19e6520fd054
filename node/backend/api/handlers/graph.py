"""API handlers: the public channel graph."""

import struct
from functools import partial
from typing import cast

from node.backend.api import arguments
from node.backend.api.chunked import collect
from node.backend.api.formats import format_scid
from node.backend.api.handlers.base import Handlers
from node.backend.graph.graph_events import GraphChannelEvent
from node.backend.node import Node
from node.config.addresses import join_address
from node.errors import DoesNotExist, Invalid, MalformedMessage
from node.gossip import raw as gossip
from node.gossip.graph import AnnouncedChannel, AnnouncedNode
from node.gossip.raw import node_addresses
from node.runtime.batched_iteration import one_by_one
from node.schema.graph import (
    GraphChange,
    GraphChannel,
    GraphChannelDetails,
    GraphDetails,
    GraphInfo,
    GraphNode,
    GraphNodeDetails,
    GraphPolicy,
    NodeWithChannels,
)
from node.wire import bolt7
from node.wire.addresses import decode_addresses
from node.wire.codec import decode_as, split_tlvs

INBOUND_FEES, INBOUND_FORMAT = 55555, struct.Struct(">ii")  # bLIP 18
SIGNATURE_SIZE = 64


class GraphHandlers(Handlers):
    async def graphdetails(self, *, signatures: bool, brief: bool) -> GraphDetails:
        node = self._node
        if brief:
            known = tuple(node.graph.channels.values())
            spent = (_with_spent_height(each, node) for each in known)
            return {"channels": await collect(spent), "nodes": []}
        channel = partial(_channel_details, node=node, signatures=signatures)
        return {
            "channels": await collect(map(channel, tuple(node.graph.channels.values()))),
            "nodes": await collect(map(node_details, tuple(node.graph.nodes.values()))),
        }

    async def graphnode(self, *, node_id: str, details: bool) -> NodeWithChannels:
        graph, wanted = self._node.graph, arguments.node_id(node_id)
        known = graph.nodes.get(wanted)
        if known is None:
            raise DoesNotExist(
                f"node_id: the graph has no such node: {node_id}; it has only nodes with public channels"
            )
        theirs = [
            each
            async for each in one_by_one(graph.channels.values())
            if wanted in (each.node_id_1, each.node_id_2)
        ]
        return {
            **node_details(known),
            "channels": await collect(self._channel(each, details=details) for each in theirs),
        }

    async def graphchannel(
        self, *, short_channel_id: str, funding_outpoint: str, details: bool
    ) -> GraphChannelDetails:
        if short_channel_id and funding_outpoint:
            raise Invalid("funding_outpoint: cannot be combined with short_channel_id; give one of them")
        if funding_outpoint:
            name = "funding_outpoint"
            number = self._node.chain.public.short_channel_id(*arguments.coins([funding_outpoint])[0]) or 0
        else:
            name = "short_channel_id"
            number = arguments.short_channel_id(short_channel_id, name)
        known = self._node.graph.channels.get(number)
        if known is None:
            raise DoesNotExist(
                f"{name}: the graph has no such channel: {short_channel_id or funding_outpoint}; it has only public ones"
            )
        return self._channel(known, details=details)

    def _channel(self, known: AnnouncedChannel, *, details: bool) -> GraphChannelDetails:
        return _channel_details(known, self._node, signatures=True) if details else _with_policies(known)

    async def graph(self) -> GraphInfo:
        graph = self._node.graph
        return {
            "channels": await collect(map(_graph_channel, tuple(graph.channels.values()))),
            "nodes": await collect(map(_graph_node, tuple(graph.nodes.values()))),
        }


def _with_policies(known: AnnouncedChannel) -> GraphChannelDetails:
    channel = cast("GraphChannelDetails", _graph_channel(known))
    channel["terms"] = [_policy(known.update(0)), _policy(known.update(1))]
    return channel


def _with_spent_height(known: AnnouncedChannel, node: Node) -> GraphChannelDetails:
    channel = cast("GraphChannelDetails", _graph_channel(known))
    channel["spent_height"] = node.graph.spent.get(known.short_channel_id)
    return channel


def _channel_details(known: AnnouncedChannel, node: Node, *, signatures: bool = False) -> GraphChannelDetails:
    number = known.short_channel_id
    txid = node.chain.public.funding_txid(number)
    view: GraphChannelDetails = {
        **_with_policies(known),
        "funding_txid": txid[::-1].hex() if txid else None,
        "spent_height": node.graph.spent.get(number),
    }
    if signatures:
        starts = range(2, gossip.SIGNATURES_END, SIGNATURE_SIZE)
        view["signatures"] = [known.announcement[at : at + SIGNATURE_SIZE].hex() for at in starts]
    return view


def graph_change(event: GraphChannelEvent | AnnouncedNode) -> GraphChange:
    if isinstance(event, AnnouncedNode):
        return {"node": node_details(event), "channel": None, "direction": None}
    channel = _with_policies(event.channel)
    channel["funding_txid"] = event.funding_txid[::-1].hex() if event.funding_txid else None
    channel["spent_height"] = event.spent_height
    return {"node": None, "channel": channel, "direction": event.direction}


def _policy(raw: bytes | None) -> GraphPolicy | None:
    if raw is None:
        return None
    update, records = gossip.update_fields(raw), _tlv_records(raw, gossip.CHANNEL_UPDATE_SIZE)
    inbound = records.get(INBOUND_FEES, b"")
    base_msat, ppm = INBOUND_FORMAT.unpack(inbound) if len(inbound) == INBOUND_FORMAT.size else (0, 0)
    return {
        "base_msat": update.fee_base_msat,
        "ppm": update.fee_proportional_millionths,
        "cltv_delta": update.cltv_expiry_delta,
        "htlc_minimum_msat": update.htlc_minimum_msat,
        "htlc_maximum_msat": update.htlc_maximum_msat,
        "disabled": bool(update.channel_flags & gossip.DISABLE),
        "updated_s": update.timestamp,
        "inbound_base_msat": base_msat,
        "inbound_ppm": ppm,
        "records": {str(number): value.hex() for number, value in records.items()},
    }


def _tlv_records(raw: bytes, offset: int) -> dict[int, bytes]:
    """What follows the known fields need not be a TLV stream."""
    try:
        return dict(split_tlvs(raw, offset))
    except MalformedMessage:
        return {}


def _alias(announcement: bolt7.NodeAnnouncement) -> str:
    return announcement.alias.rstrip(bytes(1)).decode(errors="replace")


def alias_of(known: AnnouncedNode | None) -> str:
    if known is None or known.announcement is None:
        return ""
    return _alias(decode_as(bolt7.NodeAnnouncement, known.announcement))


def node_details(known: AnnouncedNode) -> GraphNodeDetails:
    view = _graph_node(known)
    if known.announcement is None:
        return {**view, "alias": "", "color": "#000000", "updated_s": 0, "features": ""}
    made = decode_as(bolt7.NodeAnnouncement, known.announcement)
    return {
        **view,
        "alias": _alias(made),
        "color": f"#{made.rgb_color.hex()}",
        "updated_s": made.timestamp,
        "features": made.features.hex(),
    }


def _graph_channel(channel: AnnouncedChannel) -> GraphChannel:
    return {
        "short_channel_id": format_scid(channel.short_channel_id),
        "node_1": channel.node_id_1.hex(),
        "node_2": channel.node_id_2.hex(),
        "capacity_sat": channel.capacity_sat,
        "updates": [channel.timestamp(0), channel.timestamp(1)],
    }


def _graph_node(node: AnnouncedNode) -> GraphNode:
    return {
        "node_id": node.node_id.hex(),
        "announced": node.announcement is not None,
        "addresses": _announced_addresses(node),
    }


def _announced_addresses(node: AnnouncedNode) -> list[str]:
    """HOST:PORT each, as far as they can be dialled."""
    if node.announcement is None:
        return []
    return [join_address(*each) for each in decode_addresses(node_addresses(node.announcement))]
