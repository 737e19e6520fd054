"""channel_updates from onion failures. They are used for our own routes, and never gossiped.

A node may send such an update only to the payer (BOLT 4, receiving failure codes), so relaying it would
reveal who paid.
"""

from node.errors import MalformedMessage
from node.gossip import raw as gossip
from node.gossip.graph import NetworkGraph
from node.gossip.validation import is_signed_by
from node.pathfinding.topology import RoutingGraph
from node.pathfinding.work import Work

MAX_CLAIMS = 1_000  # any node on a route can send one for each of our attempts


class FailureUpdates:
    """The channel_updates from failures that are newer than those in the graph."""

    def __init__(self, graph: NetworkGraph, topology: RoutingGraph) -> None:
        self._graph = graph
        self._topology = topology
        self._written_in = topology.version
        self._updates: dict[tuple[int, int], bytes] = {}  # by channel and side

    def hear(self, raw: bytes, node_id: bytes) -> None:
        """Take an unverified channel_update from a failure of this node."""
        try:
            if gossip.check_size(raw) != gossip.CHANNEL_UPDATE:
                return
        except MalformedMessage:
            return
        key = int.from_bytes(gossip.update_channel(raw), "big"), gossip.update_direction(raw)
        if not self._is_news(key, raw, node_id) or not is_signed_by(raw, node_id):
            return
        self._updates.pop(key, None)
        self._updates[key] = raw
        if len(self._updates) > MAX_CLAIMS:
            del self._updates[next(iter(self._updates))]
        self._topology.update(raw)  # bolt4.blame.update

    def refreshing(self, now_s: float) -> Work[None]:
        """Reapply the updates before a search, since a rebuilt topology has only the graph's."""
        yield from self._topology.refreshing(now_s)
        if self._topology.version == self._written_in:
            return
        self._written_in = self._topology.version
        for key, raw in list(self._updates.items()):
            yield 40
            channel = self._graph.channels.get(key[0])
            is_current = self._updates.get(key) is raw
            if channel is not None and is_current and self._is_news(key, raw, channel.node_id(key[1])):
                self._topology.update(raw)

    def policy(
        self, short_channel_id: int, node_id: bytes, target: bytes
    ) -> gossip.ChannelUpdateFields | None:
        """The node's policy for its channel to the other, which may be known only from a route hint."""
        raw = self._updates.get((short_channel_id, int(node_id > target)))
        return gossip.update_fields(raw) if raw is not None and is_signed_by(raw, node_id) else None

    def _is_news(self, key: tuple[int, int], raw: bytes, node_id: bytes) -> bool:
        """Whether the update is newer than the graph's, and this node owns that direction of the channel."""
        channel = self._graph.channels.get(key[0])
        if channel is None:
            return True
        known = channel.update(key[1])
        is_newer = known is None or gossip.update_timestamp(raw) > gossip.update_timestamp(known)
        return is_newer and channel.node_id(key[1]) == node_id
