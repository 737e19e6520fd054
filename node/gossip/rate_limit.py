"""Rate-limits channel_updates and node_announcements by channel and node: each is stored and relayed.

The owner of one public channel can sign thousands of valid updates a second. The first few of an interval
pass at once. Of the rest, the newest is held back until the next interval. So the latest state is never lost,
and staggered broadcast would have sent peers no more anyway (`node.gossip.rebroadcast`).
"""

from msgspec import Struct

from node.gossip import raw as gossip
from node.gossip.dedupe import StashedMessage
from node.gossip.graph import NetworkGraph

MAX_AT_ONCE = 4  # per interval: enough to correct a fee, or to come back after a short outage
MAX_RENEWED = 100_000  # channels and nodes, some 20 MB; beyond that, the oldest is forgotten


class _RateWindow(Struct):
    until_s: float
    count: int = 0
    newest: StashedMessage | None = None  # the message that is held back
    timestamp: int = 0


class GossipRateLimiter:
    """Passes a burst of updates per interval, and holds back the newest of the rest."""

    def __init__(self) -> None:
        self.interval_s = 60.0
        self._recent: dict[bytes, _RateWindow] = {}  # in order of their ends, since each has one interval

    def __len__(self) -> int:
        return len(self._recent)

    def may_pass(self, raw: bytes, origin: int, now_s: float) -> bool:
        """Whether this valid, newer message is processed now. If not, `due` returns it later."""
        is_update = int.from_bytes(raw[:2], "big") == gossip.CHANNEL_UPDATE
        about = gossip.replacement_key(raw)
        renewed = self._recent.get(about)
        if renewed is None:
            if len(self._recent) >= MAX_RENEWED:
                del self._recent[next(iter(self._recent))]
            renewed = self._recent[about] = _RateWindow(now_s + self.interval_s)
        if renewed.count < MAX_AT_ONCE:
            renewed.count += 1
            return True
        timestamp = gossip.update_timestamp(raw) if is_update else gossip.node_timestamp(raw)
        if timestamp > renewed.timestamp:
            renewed.newest, renewed.timestamp = StashedMessage(raw, origin), timestamp
        return False

    def due(self, now_s: float) -> list[StashedMessage]:
        """The messages that were held back, and whose interval has ended."""
        due = []
        while self._recent:
            about, renewed = next(iter(self._recent.items()))
            if renewed.until_s > now_s:
                break
            del self._recent[about]
            if renewed.newest is not None:
                due.append(renewed.newest)
        return due


def is_renewal(graph: NetworkGraph, raw: bytes) -> bool:
    """Whether this replaces something in the graph."""
    match int.from_bytes(raw[:2], "big"):
        case gossip.CHANNEL_UPDATE:
            channel = graph.channels[int.from_bytes(gossip.update_channel(raw), "big")]
            return channel.update(gossip.update_direction(raw)) is not None
        case gossip.NODE_ANNOUNCEMENT:
            return graph.nodes[gossip.node_id(raw)].announcement is not None
        case _:
            return False
