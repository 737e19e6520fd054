"""Chooses the channels by which an invoice tells payers to reach us, for route hints and blinded paths alike."""

from collections.abc import Iterable
from typing import NamedTuple

from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.channel.availability import Availability
from node.gossip.graph import NetworkGraph
from node.payment.invoice_fields import Bolt11RouteHintHop
from node.wire.ids import NodeId

MAX_NAMED = 8  # channels that one invoice needs for its amount: as many as a payment has parts by default
SPARE = 2  # times the amount is named, since the payer may not get through to every peer


class InboundChannel(NamedTuple):
    record: ChannelRecord
    hop: Bolt11RouteHintHop
    availability: Availability
    receivable_msat: int
    is_dead_end: bool  # the graph shows no way to its peer, except through us
    is_disabled: bool  # by the peer's last channel_update

    @property
    def certain_msat(self) -> int:
        """What any payer could send over it now."""
        is_certain = self.availability is Availability.USABLE and not (self.is_dead_end or self.is_disabled)
        return self.receivable_msat if is_certain else 0


def ranked(channels: Iterable[InboundChannel]) -> list[InboundChannel]:
    """The most promising first. A peer's second channel follows the first ones of equally good peers."""
    by_room = sorted(channels, key=lambda channel: channel.receivable_msat, reverse=True)
    first_of_peer = {channel.record.node_id: channel.record for channel in reversed(by_room)}
    return sorted(  # bolt11.fields.order
        by_room,
        key=lambda channel: (
            channel.is_dead_end,
            not channel.receivable_msat,
            channel.is_disabled,
            -channel.availability,
            channel.record is not first_of_peer[channel.record.node_id],
        ),
    )


def enough(channels: Iterable[InboundChannel], amount_msat: int, least: int) -> list[InboundChannel]:
    """The first `least` channels, and more while those are too small for the amount."""
    named: list[InboundChannel] = []
    for channel in channels:
        is_covered = sum(earlier.certain_msat for earlier in named) >= SPARE * amount_msat
        is_useless = not channel.receivable_msat
        if len(named) >= MAX_NAMED or (len(named) >= least and is_covered):
            break
        if len(named) < least or not is_useless:
            named.append(channel)
    return named


def without_dead_ends(channels: list[InboundChannel], amount_msat: int) -> list[InboundChannel]:
    """Dead ends stay if the others lack the room: their neighbours can pay, and our graph may lack a peer."""
    reachable = [channel for channel in channels if not channel.is_dead_end]
    has_room = sum(channel.receivable_msat for channel in reachable) >= max(1, amount_msat)
    return reachable if has_room else channels


def is_dead_end(graph: NetworkGraph, channels: ChannelRegistry, peer: NodeId) -> bool:
    """Whether the graph shows no way to the peer, except through us."""
    if (node := graph.nodes.get(peer)) is None:
        return True
    shared = (record.channel.short_channel_id for record in channels.of_peer(peer))
    return node.channels <= sum(short_channel_id in graph.channels for short_channel_id in shared)


def is_reached_only_privately(graph: NetworkGraph, channels: ChannelRegistry) -> bool:
    """Whether all our announced channels are with dead ends, and an unannounced one is not.

    Anybody can open an announced channel to us, so having one does not mean that payers find a way.
    """
    has_private_way = False
    for record in channels.by_id.values():
        if channels.availability(record) is not Availability.GONE and not is_dead_end(
            graph, channels, record.node_id
        ):
            if record.channel.announcement.remote_signatures is not None:
                return False
            has_private_way = True
    return has_private_way
