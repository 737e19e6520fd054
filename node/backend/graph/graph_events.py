"""Publishes the graph's changes as events of the kind `graph`."""

from collections.abc import Callable
from typing import NamedTuple

from node.backend.books.events import EventBus
from node.gossip import raw as gossip
from node.gossip.graph import (
    AnnouncedChannel,
    ChannelSpent,
    ChannelUpdated,
    Delta,
    NetworkGraph,
    NodeAnnounced,
)

KIND = "graph"


class GraphChannelEvent(NamedTuple):
    """A new policy in `direction`, or else a close at `spent_height`."""

    channel: AnnouncedChannel
    funding_txid: bytes | None
    direction: int | None = None
    spent_height: int | None = None


class GraphEvents:
    """Implements `GraphListener`."""

    def __init__(
        self, events: EventBus, graph: NetworkGraph, funding_txid: Callable[[int], bytes | None]
    ) -> None:
        self._events = events
        self._graph = graph
        self._funding_txid = funding_txid

    def loaded(self) -> None:
        """The stored graph is no change."""

    def apply(self, delta: Delta) -> None:
        if not self._events.has_readers(KIND):
            return
        match delta:
            case NodeAnnounced(raw):
                self._events.emit(KIND, self._graph.nodes[gossip.node_id(raw)])
            case ChannelUpdated(raw):
                self._emit(int.from_bytes(gossip.update_channel(raw)), gossip.update_direction(raw), None)
            case ChannelSpent(short_channel_id, int(height)):
                self._emit(short_channel_id, None, height)

    def _emit(self, short_channel_id: int, direction: int | None, spent_height: int | None) -> None:
        channel, txid = self._graph.channels[short_channel_id], self._funding_txid(short_channel_id)
        self._events.emit(KIND, GraphChannelEvent(channel, txid, direction, spent_height))
