"""BOLT 7 staggered broadcast: one shared log of new gossip, and a cursor into it for each peer.

A record stays until every peer has passed it, so that nothing is copied per peer. Peers are session numbers. No
record goes to a peer that sent it to us; relayed ones go only to peers whose gossip_timestamp_filter lets them
through; our own go to everyone (BOLT 7: they ignore filters).
"""

from msgspec import Struct
from msgspec.structs import replace

from node.gossip import raw as gossip
from node.wire.bolt7 import GossipTimestampFilter

FLUSH_INTERVAL_S = 60.0  # BOLT 7, rebroadcasting
MAX_RECORDS = 100_000  # some five hours of the public network; a peer that is further behind can still query
MAX_WAITING_ANNOUNCEMENTS = 10_000
DROPPED_AT_ONCE = 1_000  # when the log is full, so that it is not shifted for each record
MAX_PER_FLUSH = 2_000  # messages handed out at once; `flush` tells whether more are left
# Most peers filter from now on, but a message signed just before may reach us later: each hop takes a minute.
ON_ITS_WAY_S = 600


class _LogEntry(Struct, gc=False):
    about: bytes  # replacement key: channel, channel and direction, or node
    raw: bytes | None  # None: replaced
    timestamp: int
    own: bool
    origins: frozenset[int]


class _PeerCursor(Struct):
    next_flush_s: float
    position: int  # sequence number of the next record to look at
    relayed_from: int  # earlier records were served as backlog; our own are sent regardless
    wanted: GossipTimestampFilter | None = None


class GossipBatch(Struct, frozen=True):
    """The messages to send to a peer now. `more`: the batch was full, and another flush gives the rest."""

    messages: tuple[bytes, ...]
    more: bool


class RebroadcastLog:
    """The log of new gossip, and each peer's position in it."""

    def __init__(self, interval_s: float = FLUSH_INTERVAL_S) -> None:
        self.interval_s = interval_s
        self._log: list[_LogEntry] = []
        self._base = 0  # sequence number of the first record in the log
        self._newest: dict[bytes, int] = {}  # replacement key -> sequence number of its record
        self._waiting: dict[bytes, _LogEntry] = {}  # channel_announcements without an update so far
        # by their nodes: a node_announcement that went ahead, which peers drop if it is of no known channel
        self._ahead: dict[bytes, _LogEntry | None] = {}
        self._peers: dict[int, _PeerCursor] = {}
        self._trim_at_s = 0.0

    def __len__(self) -> int:
        return len(self._log)

    def join(self, peer: int, now_s: float, offset_s: float) -> None:
        """A peer is connected. `offset_s`, drawn from [0, interval), staggers its flushes against the others'."""
        end = self._base + len(self._log)
        self._peers[peer] = _PeerCursor(now_s + offset_s, end, end)

    def leave(self, peer: int) -> None:
        self._peers.pop(peer, None)

    def set_filter(self, peer: int, wanted: GossipTimestampFilter) -> None:
        """From now on relay what `wanted` lets through; the caller serves the backlog out of the graph."""
        cursor = self._peers[peer]
        cursor.wanted = wanted
        cursor.relayed_from = self._base + len(self._log)

    def add(self, raw: bytes, origins: frozenset[int] = frozenset(), *, own: bool = False) -> None:
        """Log a message that is new in the graph.

        BOLT 7: a channel_announcement has the time of its first channel_update, and waits for that.
        """
        about = gossip.replacement_key(raw)
        match int.from_bytes(raw[:2], "big"):
            case gossip.CHANNEL_ANNOUNCEMENT:
                self._wait(_LogEntry(about, raw, 0, own, origins))  # bolt7.filter.no_update
            case gossip.CHANNEL_UPDATE:
                timestamp = gossip.update_timestamp(raw)
                announcement = self._waiting.pop(gossip.update_channel(raw), None)
                if announcement is not None:
                    announcement.timestamp = timestamp
                    self._append(announcement)  # bolt7.filter.order
                for each in (_LogEntry(about, raw, timestamp, own, origins), *self._pop_ahead(announcement)):
                    self._append(each)
            case _:
                record = _LogEntry(about, raw, gossip.node_timestamp(raw), own, origins)
                if (node_id := gossip.node_id(raw)) in self._ahead:
                    self._ahead[node_id] = replace(record)
                self._append(record)

    def add_origin(self, raw: bytes, peer: int) -> None:
        """Note that this peer has the message too, so that it is not sent there."""
        about = gossip.replacement_key(raw)
        record = self._waiting.get(about)
        if record is None and (place := self._newest.get(about)) is not None:
            record = self._log[place - self._base]
        if record is not None and record.raw == raw:
            record.origins |= {peer}

    def forget(self, short_channel_id: int) -> None:
        """The channel is being closed (BOLT 7: no more of its messages are relayed)."""
        about = short_channel_id.to_bytes(8, "big")
        self._pop_ahead(self._waiting.pop(about, None))  # bolt7.channel_announcement.spent_silence
        for key in (about, about + b"\0", about + b"\1"):
            if (place := self._newest.pop(key, None)) is not None:
                self._log[place - self._base].raw = None

    def due(self, now_s: float) -> tuple[int, ...]:
        """The peers that are due for a flush, the longest due first. Also trims the records that all have passed."""
        if now_s >= self._trim_at_s:
            self._trim_at_s = now_s + self.interval_s
            self._trim()
        due = [
            (cursor.next_flush_s, peer)
            for peer, cursor in self._peers.items()
            if cursor.next_flush_s <= now_s
        ]
        return tuple([peer for _, peer in sorted(due)])

    def flush(self, peer: int, now_s: float) -> GossipBatch:
        """Take the peer's next batch. Its next flush is an interval later, unless the batch has `more`."""
        cursor = self._peers[peer]
        end = self._base + len(self._log)
        position = max(cursor.position, self._base)
        messages: list[bytes] = []
        for record in self._log[position - self._base :]:
            if self._is_for(record, peer, cursor, position) and record.raw is not None:
                if len(messages) == MAX_PER_FLUSH:
                    break
                messages.append(record.raw)
            position += 1
        cursor.position = position
        while position == end and cursor.next_flush_s <= now_s:  # bolt7.relay.staggered
            missed = (now_s - cursor.next_flush_s) // self.interval_s  # many, after the host was suspended
            cursor.next_flush_s += (missed + 1) * self.interval_s
        return GossipBatch(tuple(messages), position < end)

    def _is_for(self, record: _LogEntry, peer: int, cursor: _PeerCursor, sequence: int) -> bool:
        if peer in record.origins:
            return False
        if record.own:  # bolt7.filter.own
            return True
        wanted = cursor.wanted
        if (
            wanted is None or not wanted.timestamp_range or sequence < cursor.relayed_from
        ):  # bolt7.filter.unasked
            return False
        # bolt7.filter.news
        return -ON_ITS_WAY_S <= record.timestamp - wanted.first_timestamp < wanted.timestamp_range

    def _wait(self, record: _LogEntry) -> None:
        if len(self._waiting) >= MAX_WAITING_ANNOUNCEMENTS:
            self._pop_ahead(self._waiting.pop(next(iter(self._waiting))))
        self._waiting[record.about] = record
        for node_id in _nodes(record):
            self._ahead.setdefault(node_id, None)

    def _pop_ahead(self, announcement: _LogEntry | None) -> list[_LogEntry]:
        return [found for node_id in _nodes(announcement) if (found := self._ahead.pop(node_id, None))]

    def _append(self, record: _LogEntry) -> None:
        older = self._newest.get(record.about)
        if older is not None:
            self._log[older - self._base].raw = None
        if len(self._log) >= MAX_RECORDS:
            self._drop(DROPPED_AT_ONCE)
        self._newest[record.about] = self._base + len(self._log)
        self._log.append(record)

    def _trim(self) -> None:
        end = self._base + len(self._log)
        passed = min((cursor.position for cursor in self._peers.values()), default=end)
        self._drop(passed - self._base)

    def _drop(self, count: int) -> None:
        for place, record in enumerate(self._log[: max(count, 0)], self._base):
            if self._newest.get(record.about) == place:
                del self._newest[record.about]
        del self._log[: max(count, 0)]
        self._base += max(count, 0)


def _nodes(announcement: _LogEntry | None) -> tuple[bytes, ...]:
    if announcement is None or announcement.raw is None:
        return ()
    fields = gossip.channel_fields(announcement.raw)
    return fields.node_id_1, fields.node_id_2
