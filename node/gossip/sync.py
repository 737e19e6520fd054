"""The state machine of a gossip sync with one peer: range query, id queries, then a timestamp filter.

`step(sync, event, graph, now_s)` is pure, and only reads the graph. The requested messages arrive as ordinary
gossip; this module sees only the replies that steer the queries. Their order is not relied on: Core Lightning
lists channels in the order in which it learned of them, in ranges that overlap and go backwards. An invalid
reply or a timeout ends the sync, but never the session.
"""

from enum import Enum, auto
from typing import assert_never

from msgspec import Struct
from msgspec.structs import replace

from node.errors import MalformedMessage, PeerFault
from node.gossip import queries
from node.gossip.graph import STALE_AFTER_S, AnnouncedChannel, NetworkGraph
from node.wire.bolt7 import (
    EncodedArray,
    GossipTimestampFilter,
    QueryChannelRange,
    QueryShortChannelIds,
    ReplyChannelRange,
    ReplyShortChannelIdsEnd,
)

REPLY_TIMEOUT_S = 60.0  # between two replies; far more than a slow peer over Tor needs for one
# LDK lists channels without timestamps, answers no query for them, and relays nothing until it has a filter.
UNDATED_TIMEOUT_S = 10.0
MAX_IDS = 100_000  # in all replies to one query: twice the public network
MAX_REPLIES = 2_000  # eclair's smallest chunks would need a few dozen for the whole network
# some 1.2 MB of answers; at the usual 5 queries a second the whole network takes ten seconds
IDS_PER_QUERY = 1_000
ALL_BLOCKS = 0xFFFF_FFFF
# The filter starts a little before the sync began, so that no gossip of that time is missed.
OVERLAP_S = 600


class SyncPhase(Enum):
    NEW = auto()
    RANGE = auto()
    IDS = auto()
    DONE = auto()
    FAILED = auto()


class GossipSync(Struct, frozen=True, kw_only=True):
    """The state of one sync. Wanted ids and flags are kept in their wire encoding."""

    chain_hash: bytes
    extended: bool  # the peer has gossip_queries_ex: checksums and query flags
    first_block: int = 0
    wants_news: bool = True  # False: the filter is already set, and only this range is compared
    synced_until_s: int | None = (
        None  # later gossip may have been missed; 0: any. None: the backend did not say
    )
    phase: SyncPhase = SyncPhase.NEW
    started_s: float = 0.0
    deadline_s: float = 0.0
    replies: int = 0
    named: int = 0
    wanted_ids: bytes = b""
    wanted_flags: bytes = b""


class StartQueries(Struct, frozen=True):
    """Event: the session is ready, and the sync begins."""

    channels: tuple[int, ...] = ()  # for these alone, without comparing a range


class ReplyReceived(Struct, frozen=True):
    """Event: the peer replied to a query."""

    message: ReplyChannelRange | ReplyShortChannelIdsEnd


class SyncTick(Struct, frozen=True):
    """Event: time has passed."""

    is_progressing: bool = False  # the peer's answers are arriving, or wait for our own lookups


class SendQuery(Struct, frozen=True):
    """Effect: send this message to the peer."""

    message: QueryChannelRange | QueryShortChannelIds | GossipTimestampFilter


class SyncFinished(Struct, frozen=True):
    """Effect: all queries were answered."""


class SyncAbandoned(Struct, frozen=True):
    """Effect: the peer's replies are missing or invalid, so sync with another peer."""

    reason: str


Event = StartQueries | ReplyReceived | SyncTick
Effect = SendQuery | SyncFinished | SyncAbandoned


def step(
    sync: GossipSync, event: Event, graph: NetworkGraph, now_s: float
) -> tuple[GossipSync, tuple[Effect, ...]]:
    """Advance a sync by one event."""
    match event:
        case StartQueries() if sync.phase is not SyncPhase.NEW:
            return sync, ()
        case StartQueries(channels) if channels:
            flags = bytes((queries.WANT_ALL,)) * len(channels)
            return _ask_ids(
                replace(sync, wanted_ids=queries.encode_ids(channels)[1:], wanted_flags=flags), now_s
            )
        case StartQueries():
            return _start(sync, now_s)
        case ReplyReceived(message):
            try:
                return _receive(sync, message, graph, now_s)
            except (MalformedMessage, PeerFault) as fault:
                return _abandon(sync, str(fault))
        case SyncTick(is_progressing):
            if is_progressing:
                return replace(sync, deadline_s=now_s + REPLY_TIMEOUT_S), ()
            if sync.phase in (SyncPhase.RANGE, SyncPhase.IDS) and now_s >= sync.deadline_s:
                return _abandon(sync, "no reply in time")
            return sync, ()
        case _:
            assert_never(event)


def _abandon(sync: GossipSync, reason: str) -> tuple[GossipSync, tuple[Effect, ...]]:
    """Give up, and request all gossip with a filter: the peer may not support queries (LDK has none for ids)."""
    everything = GossipTimestampFilter(sync.chain_hash, 0, ALL_BLOCKS)
    sends = (SendQuery(everything),) if sync.wants_news else ()
    return replace(sync, phase=SyncPhase.FAILED), (*sends, SyncAbandoned(reason))


def _receive(
    sync: GossipSync, message: ReplyChannelRange | ReplyShortChannelIdsEnd, graph: NetworkGraph, now_s: float
) -> tuple[GossipSync, tuple[Effect, ...]]:
    """Handle an awaited reply. Unsolicited ones, and those for another chain, are ignored."""
    if message.chain_hash != sync.chain_hash:
        return sync, ()
    if sync.phase is SyncPhase.RANGE and isinstance(message, ReplyChannelRange):
        return _receive_range(sync, message, graph, now_s)
    if sync.phase is SyncPhase.IDS and isinstance(message, ReplyShortChannelIdsEnd):
        return _ask_ids(sync, now_s)
    return sync, ()


def _start(sync: GossipSync, now_s: float) -> tuple[GossipSync, tuple[Effect, ...]]:
    # LND lists timestamps without offering gossip_queries_ex, and others ignore the odd TLV.
    option = queries.WANT_TIMESTAMPS | (queries.WANT_CHECKSUMS if sync.extended else 0)
    # bolt7.queries.range
    query = QueryChannelRange(sync.chain_hash, sync.first_block, ALL_BLOCKS - sync.first_block, option)
    started = replace(
        sync,
        phase=SyncPhase.RANGE,
        started_s=now_s,
        deadline_s=now_s + REPLY_TIMEOUT_S,
    )
    return started, (SendQuery(query),)


def _receive_range(
    sync: GossipSync, reply: ReplyChannelRange, graph: NetworkGraph, now_s: float
) -> tuple[GossipSync, tuple[Effect, ...]]:
    ids = queries.decode_ids(reply.encoded_short_ids)
    _check_reply(sync, ids)
    wanted_ids, wanted_flags = _ids_to_query(reply, ids, graph, now_s, has_gap=_has_gap(sync))
    sync = replace(
        sync,
        deadline_s=now_s + REPLY_TIMEOUT_S,
        replies=sync.replies + 1,
        named=sync.named + len(ids),
        wanted_ids=sync.wanted_ids + wanted_ids,
        wanted_flags=sync.wanted_flags + wanted_flags,
    )
    # BOLT 7: the last reply covers the end of the range and says that it is the last; older ones say so always
    complete = reply.sync_complete and reply.first_blocknum + reply.number_of_blocks >= ALL_BLOCKS
    if not complete:
        return sync, ()
    return _ask_ids(sync, now_s, UNDATED_TIMEOUT_S if ids and reply.timestamps is None else REPLY_TIMEOUT_S)


def _check_reply(sync: GossipSync, ids: tuple[int, ...]) -> None:
    """Limit the replies and ids of one query, since a peer could send them for ever."""
    if sync.replies >= MAX_REPLIES:
        raise PeerFault("reply_channel_range never ends")
    if sync.named + len(ids) > MAX_IDS:
        raise PeerFault(f"reply_channel_range names more than {MAX_IDS} channels")


def _has_gap(sync: GossipSync) -> bool:
    return sync.synced_until_s is not None and sync.synced_until_s < sync.started_s - OVERLAP_S


def _ids_to_query(
    reply: ReplyChannelRange, ids: tuple[int, ...], graph: NetworkGraph, now_s: float, *, has_gap: bool
) -> tuple[bytes, bytes]:
    """The short_channel_ids to query, and the query flags of each."""
    times = queries.decode_timestamps(reply.timestamps) if reply.timestamps is not None else None
    sums = queries.decode_pairs(reply.checksums) if reply.checksums is not None else None
    for pairs in (times, sums):
        if pairs is not None and len(pairs) != 2 * len(ids):
            raise PeerFault("reply_channel_range does not have one pair for each channel")
    oldest = int(now_s) - STALE_AFTER_S
    wanted_ids, wanted_flags = [], bytearray()
    for index, short_channel_id in enumerate(ids):
        channel = graph.channels.get(short_channel_id)
        theirs = times[2 * index : 2 * index + 2] if times is not None else None
        if channel is None:
            flags = 0 if theirs is not None and _is_stale(theirs, oldest) else queries.WANT_ALL
        elif theirs is None:
            # Without timestamps we cannot compare, so after a gap every channel is fetched again.
            is_current = not has_gap and (channel.update_1 or channel.update_2)
            flags = 0 if is_current else queries.WANT_ALL
        else:
            checksums = sums[2 * index : 2 * index + 2] if sums is not None else None
            flags = _newer(channel, theirs, checksums, oldest)
        if flags:
            wanted_ids.append(short_channel_id)
            wanted_flags.append(flags)
    return queries.encode_ids(wanted_ids)[1:], bytes(wanted_flags)


def _is_stale(times: tuple[int, ...], oldest: int) -> bool:
    """Whether we would prune the channel at once; without any update it may be brand new."""
    return any(0 < time < oldest for time in times)


def _newer(
    channel: AnnouncedChannel, times: tuple[int, ...], checksums: tuple[int, ...] | None, oldest: int
) -> int:
    """The query flags for updates that are newer at the peer, and differ by checksum or are due for renewal."""
    flags = 0
    for direction, want in ((0, queries.WANT_UPDATE_1), (1, queries.WANT_UPDATE_2)):
        if times[direction] <= max(channel.timestamp(direction), oldest):
            continue
        ours = int.from_bytes(channel.checksums[4 * direction : 4 * direction + 4], "big")
        renewal_due = channel.timestamp(direction) < oldest + STALE_AFTER_S // 2
        if checksums is None or checksums[direction] != ours or renewal_due:
            flags |= want
    return flags


def _ask_ids(
    sync: GossipSync, now_s: float, timeout_s: float = REPLY_TIMEOUT_S
) -> tuple[GossipSync, tuple[Effect, ...]]:
    """Query the next batch of ids. After the last, send the gossip_timestamp_filter for new gossip."""
    if not sync.wanted_ids:
        # Back to the gap's start, since no query finds the node_announcements that were missed.
        since = max(0, int(min(sync.started_s, sync.synced_until_s or sync.started_s)) - OVERLAP_S)
        news = GossipTimestampFilter(sync.chain_hash, since, ALL_BLOCKS - since)  # bolt7.filter.chain
        sends = (SendQuery(news),) if sync.wants_news else ()
        return replace(sync, phase=SyncPhase.DONE), (*sends, SyncFinished())
    ids, flags = sync.wanted_ids[: queries.ID_SIZE * IDS_PER_QUERY], sync.wanted_flags[:IDS_PER_QUERY]
    query = _query(sync, ids, flags)
    asking = replace(
        sync,
        phase=SyncPhase.IDS,
        deadline_s=now_s + timeout_s,
        wanted_ids=sync.wanted_ids[len(ids) :],
        wanted_flags=sync.wanted_flags[len(flags) :],
    )
    return asking, (SendQuery(query),)


def _query(sync: GossipSync, ids: bytes, flags: bytes) -> QueryShortChannelIds:
    """Build a query_short_channel_ids: ascending (BOLT 7), and without duplicates, which LND rejects."""
    wanted: dict[bytes, int] = {}
    for start, flag in zip(range(0, len(ids), queries.ID_SIZE), flags, strict=True):
        short_channel_id = ids[start : start + queries.ID_SIZE]
        wanted[short_channel_id] = wanted.get(short_channel_id, 0) | flag
    ordered = sorted(wanted)
    return QueryShortChannelIds(  # bolt7.queries.ids
        sync.chain_hash,
        bytes((queries.UNCOMPRESSED,)) + b"".join(ordered),
        EncodedArray(queries.UNCOMPRESSED, bytes(map(wanted.__getitem__, ordered)))
        if sync.extended
        else None,
    )
