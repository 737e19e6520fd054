"""Re-announces zombie channels: nodes that have pruned a channel ignore its channel_update alone."""

from node.gossip import raw as gossip
from node.gossip.graph import STALE_AFTER_S, NetworkGraph

CLOCK_MARGIN_S = 3_600  # others prune by their own clocks
# LND drops the announcement of a pruned channel until it has seen a fresh update, so it is sent a second time.
REPEAT_AFTER_S = 180.0
MAX_REPEATS = 10_000


def revives(graph: NetworkGraph, update: bytes, now_s: float) -> bool:
    """Whether this channel_update, not yet in the graph, replaces one so old that others have pruned the channel."""
    channel = graph.channels.get(int.from_bytes(gossip.update_channel(update), "big"))
    if channel is None:
        return False
    oldest_s = now_s - STALE_AFTER_S + CLOCK_MARGIN_S
    return (
        0 < channel.timestamp(gossip.update_direction(update)) < oldest_s <= gossip.update_timestamp(update)
    )


def messages_of(graph: NetworkGraph, short_channel_id: int) -> list[bytes]:
    """The channel's announcement, updates and node_announcements, in the order of BOLT 7."""
    channel = graph.channels.get(short_channel_id)
    if channel is None or short_channel_id in graph.spent:
        return []
    nodes = (graph.nodes[channel.node_id(direction)].announcement for direction in (0, 1))
    return [
        raw for raw in (channel.announcement, channel.update_1, channel.update_2, *nodes) if raw is not None
    ]


class RevivedChannels:
    """Revived channels whose announcements are due to be relayed once more."""

    def __init__(self) -> None:
        self._due_s: dict[int, float] = {}

    def add(self, short_channel_id: int, now_s: float) -> None:
        if len(self._due_s) < MAX_REPEATS:
            self._due_s[short_channel_id] = now_s + REPEAT_AFTER_S

    def take_due(self, now_s: float) -> list[int]:
        due = [short_channel_id for short_channel_id, due_s in self._due_s.items() if due_s <= now_s]
        for short_channel_id in due:
            del self._due_s[short_channel_id]
        return due
