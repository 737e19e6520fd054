"""Deduplicates gossip at a frontend: the backend validates each message once, however many peers send it.

Origins are session numbers. Every submission is answered exactly once, whatever happens to the backend: by
the verdict, at once if that is already known, or by a timeout.
"""

from enum import Enum

from msgspec import Struct, field

from node.crypto.hashes import sha256
from node.gossip import raw as gossip
from node.gossip.graph import NetworkGraph
from node.gossip.validation import MAX_FUTURE_S, is_signed_by

VERDICT_TIMEOUT_S = 60  # a chain lookup takes milliseconds; a restart of the backend a few seconds
BLOCK_TIMEOUT_S = 3_600  # for the few blocks that an announcement may be early
ACCEPTED_FOR_S = 120  # how long an accepted message may take to come back as a graph delta
MAX_PROCESSING = 10_000
MAX_PER_ORIGIN = 500  # a peer that floods fills its own share only
MAX_AWAITED_CHANNELS = 1_000
MAX_HELD_PER_CHANNEL = 8  # two updates and two node_announcements, and room for renewed ones


class SubmitResult(Enum):
    """The result of submitting a message to `GossipDeduplicator`."""

    FORWARD = 1  # the first copy: offer it to the backend
    JOINED = 2  # already offered; the verdict will answer
    DONE = 3  # answer now: just accepted, or this peer is already waiting for it
    FULL = 4  # answer now: dropped unread


class _PendingVerdict(Struct):
    raw: bytes
    deadline_s: float
    seen_from: set[int] = field(default_factory=set)  # sessions that have it: not relayed to them
    waiting: set[int] = field(default_factory=set)  # sessions that wait for the verdict
    is_in_graph: bool = False  # its delta came before its verdict


class GossipDeduplicator:
    """The messages that await the backend's verdict, and those that were just accepted."""

    def __init__(self) -> None:
        self._processing: dict[bytes, _PendingVerdict] = {}
        self._accepted: dict[bytes, _PendingVerdict] = {}
        self._load: dict[int, int] = {}

    def __len__(self) -> int:
        return len(self._processing)

    def knows(self, raw: bytes) -> bool:
        """Whether this message waits for its verdict or was just accepted: its signatures need no second check."""
        digest = sha256(raw)
        return digest in self._processing or digest in self._accepted

    def submit(self, raw: bytes, origin: int, now_s: float) -> SubmitResult:
        """Register that a peer sent this message."""
        digest = sha256(raw)
        if (done := self._accepted.get(digest)) is not None:
            done.seen_from.add(origin)
            return SubmitResult.DONE
        entry = self._processing.get(digest)
        if entry is not None and origin in entry.waiting:
            return SubmitResult.DONE
        if self._load.get(origin, 0) >= MAX_PER_ORIGIN:
            return SubmitResult.FULL
        answer = SubmitResult.JOINED
        if entry is None:
            if len(self._processing) >= MAX_PROCESSING:
                return SubmitResult.FULL
            entry = self._processing[digest] = _PendingVerdict(raw, now_s + VERDICT_TIMEOUT_S)
            answer = SubmitResult.FORWARD
        entry.waiting.add(origin)
        entry.seen_from.add(origin)
        self._load[origin] = self._load.get(origin, 0) + 1
        return answer

    def settle(self, raw: bytes, accepted: bool, now_s: float) -> frozenset[int]:
        """Record the verdict. Returns the senders to notify, or none if the message has timed out."""
        digest = sha256(raw)
        entry = self._processing.pop(digest, None)
        if entry is None:
            return frozenset()
        waiting = self._release(entry)
        if accepted and not entry.is_in_graph:
            entry.deadline_s = now_s + ACCEPTED_FOR_S
            self._accepted[digest] = entry
        return waiting

    def origins(self, raw: bytes) -> frozenset[int]:
        """The sessions that sent this message, so that it is not relayed back to them."""
        digest = sha256(raw)
        entry = self._accepted.pop(digest, None) or self._processing.get(digest)
        if entry is None:
            return frozenset()
        entry.is_in_graph = True
        return frozenset(entry.seen_from)

    def leave(self, origin: int) -> None:
        """Forget a session that has ended."""
        if self._load.pop(origin, 0):
            for entry in self._processing.values():
                entry.waiting.discard(origin)

    def expire(self, now_s: float, *, is_patient: bool = False) -> tuple[tuple[bytes, frozenset[int]], ...]:
        """Give up on overdue verdicts, unless `is_patient`: each message with the origins to answer."""
        released = []
        # both tables are in order of their deadlines, since each has one delay
        while (
            not is_patient and self._processing and (entry := _oldest(self._processing)).deadline_s <= now_s
        ):
            del self._processing[next(iter(self._processing))]
            released.append((entry.raw, self._release(entry)))
        while self._accepted and _oldest(self._accepted).deadline_s <= now_s:
            del self._accepted[next(iter(self._accepted))]
        return tuple(released)

    def _release(self, entry: _PendingVerdict) -> frozenset[int]:
        waiting = frozenset(entry.waiting)
        entry.waiting.clear()
        for origin in waiting:
            self._load[origin] -= 1
            if not self._load[origin]:
                del self._load[origin]
        return waiting


def _oldest(table: dict[bytes, _PendingVerdict]) -> _PendingVerdict:
    return next(iter(table.values()))


class StashedMessage(Struct, frozen=True):
    """A message that arrived before its channel was validated, and the session that sent it."""

    raw: bytes
    origin: int


class _AwaitedChannel(Struct):
    short_channel_id: bytes
    node_ids: tuple[bytes, bytes]
    deadline_s: float
    held: list[StashedMessage] = field(default_factory=list)
    early: bytes = b""  # the announcement, if the backend waits for its confirmations


class GossipStash:
    """Keeps channel_updates and node_announcements until their channel_announcement is validated.

    Keys are bytes, because peers choose them and int hashes are not seeded. Only messages that the announced
    nodes have signed are kept, so nobody else can use up a channel's few slots. For the same reason, a full
    stash pauses no peer.
    """

    def __init__(self) -> None:
        self._by_channel: dict[bytes, _AwaitedChannel] = {}
        self._by_node: dict[bytes, _AwaitedChannel] = {}

    def expect(self, announcement: bytes, now_s: float) -> bool:
        """Register a channel_announcement that was offered to the backend. False if the stash is full."""
        fields = gossip.channel_fields(announcement)
        key = fields.short_channel_id.to_bytes(8, "big")
        if key in self._by_channel:
            return True
        if len(self._by_channel) >= MAX_AWAITED_CHANNELS:
            return False
        nodes = (fields.node_id_1, fields.node_id_2)
        awaited = self._by_channel[key] = _AwaitedChannel(key, nodes, now_s + VERDICT_TIMEOUT_S)
        for node_id in nodes:
            self._by_node.setdefault(node_id, awaited)
        return True

    def postpone(self, announcement: bytes, now_s: float) -> None:
        """Keep the stash longer: the backend accepts this channel once it has enough confirmations."""
        awaited = self._by_channel.get(
            gossip.channel_fields(announcement).short_channel_id.to_bytes(8, "big")
        )
        if awaited is not None:
            awaited.deadline_s, awaited.early = now_s + BLOCK_TIMEOUT_S, announcement

    @property
    def early(self) -> list[bytes]:
        """The postponed announcements, which must be offered to a new backend again."""
        return [awaited.early for awaited in self._by_channel.values() if awaited.early]

    def hold(self, graph: NetworkGraph, raw: bytes, origin: int, now_s: float) -> bool:
        """Stash a message whose channel_announcement awaits its verdict. Returns whether it was kept."""
        kind = gossip.check_size(raw)
        if kind == gossip.CHANNEL_UPDATE:
            awaited = self._by_channel.get(gossip.update_channel(raw))
            node_id = awaited.node_ids[gossip.update_direction(raw)] if awaited else b""
            timestamp = gossip.update_timestamp(raw)
        else:
            node_id = gossip.node_id(raw)
            awaited = self._by_node.get(node_id)
            timestamp = gossip.node_timestamp(raw)
        if awaited is None or len(awaited.held) >= MAX_HELD_PER_CHANNEL or timestamp > now_s + MAX_FUTURE_S:
            return False
        if any(held.origin == origin and held.raw == raw for held in awaited.held):
            return False
        if not is_signed_by(raw, node_id):
            return False
        awaited.held.append(StashedMessage(raw, origin))
        return True

    def release(self, announcement: bytes) -> tuple[StashedMessage, ...]:
        """Remove and return the messages stashed for this channel_announcement, oldest first."""
        key = gossip.channel_fields(announcement).short_channel_id.to_bytes(8, "big")
        awaited = self._by_channel.get(key)
        return self._forget(awaited) if awaited is not None else ()

    def expire(self, now_s: float) -> tuple[StashedMessage, ...]:
        """Remove and return the messages stashed for announcements whose verdict timed out."""
        overdue = [awaited for awaited in self._by_channel.values() if awaited.deadline_s <= now_s]
        return tuple(held for awaited in overdue for held in self._forget(awaited))

    def _forget(self, awaited: _AwaitedChannel) -> tuple[StashedMessage, ...]:
        del self._by_channel[awaited.short_channel_id]
        for node_id in awaited.node_ids:
            if self._by_node.get(node_id) is awaited:
                del self._by_node[node_id]
        return tuple(awaited.held)
