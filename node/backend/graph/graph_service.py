"""Owns the authoritative graph: validates and stores gossip, and replicates changes to the frontends."""

import asyncio
from collections import deque
from collections.abc import Iterator, Mapping
from typing import Protocol, assert_never

from node.backend.chain.bitcoind.chain_client import BitcoindRpcError, ChainUnavailable
from node.backend.graph.offer_queue import OfferQueue
from node.backend.graph.stored_graph import CHANNEL, NODE, UPDATE, StoredGraph
from node.backend.graph.sync_record import UNVERIFIED, GraphSyncRecord
from node.backend.link.links import FrontendLink
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import (
    DELETE_GOSSIP_OF_CHANNEL,
    GOSSIP,
    GOSSIP_OF_KIND,
    GossipRow,
)
from node.gossip import raw as gossip
from node.gossip.graph import (
    BUCKETS,
    ChannelAdded,
    ChannelRemoved,
    ChannelSpent,
    ChannelUpdated,
    Delta,
    NetworkGraph,
    NodeAnnounced,
)
from node.gossip.premature_announcements import PrematureAnnouncements, is_ahead
from node.gossip.validation import AnnouncedOutput, GossipVerdict, admit, check
from node.link import frames
from node.link.graph_records import encode_delta
from node.link.messages import GossipVerdicts, GraphDiffers, GraphSynced
from node.runtime import logs
from node.runtime.batched_iteration import CHUNK_SIZE, in_batches
from node.runtime.runtime import Runtime
from node.wire.ids import NodeId

MAX_LOOKUPS = 1_000  # announcements whose funding output is being looked up
MAX_RETRIED, MAX_RETRIES_FAILED = 1_000, 20  # unverified channels in one pass, and failures that end it
MAX_LOGGED = 50_000  # changes kept for frontends that lag or come back; beyond, a snapshot is cheaper
MAX_CLOCK_SKEW_S = 24 * 3600  # between our clock and a new block's: no gap between two blocks is as long
MAX_DIFFERING = BUCKETS // 4  # beyond, the whole graph is sent, in slices
CHUNK_BYTES = 256 * 1024  # of a snapshot, between two looks at everything else

log = logs.get("graph")


class FundingOutputSource(Protocol):
    """The chain, as far as announcements need it."""

    @property
    def height(self) -> int: ...
    async def funding_output(self, channel: gossip.ChannelAnnouncementFields) -> AnnouncedOutput | None: ...
    def watch_public(self, channel: gossip.ChannelAnnouncementFields) -> None: ...


class GraphListener(Protocol):
    """Is notified of every change to the graph."""

    def apply(self, delta: Delta) -> None: ...
    def loaded(self) -> None: ...


class _ReplicationState:
    """How far one frontend's copy has been updated."""

    __slots__ = ("position", "snapshot", "snapshot_sequence")

    def __init__(self, position: int, snapshot: Iterator[Delta] | None, snapshot_sequence: int) -> None:
        self.position = position
        self.snapshot = snapshot
        self.snapshot_sequence = snapshot_sequence


class GraphService:
    """Mutable; owns the graph."""

    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        graph: NetworkGraph,
        outputs: FundingOutputSource,
        node_id: NodeId,
        *followers: GraphListener,
    ) -> None:
        self._node_id = node_id
        self._prune_s: int | None = None  # the time by which stale channels are being pruned
        self._runtime = runtime
        self._journal = journal
        self.graph = graph
        self._outputs = outputs
        self._followers = followers
        self._log: deque[bytes] = deque(maxlen=MAX_LOGGED)  # records, the last has the graph's sequence
        self._feeds: dict[FrontendLink, _ReplicationState] = {}
        self._verdicts: dict[FrontendLink, list[tuple[int, int]]] = {}
        self._offers: OfferQueue[FrontendLink] = OfferQueue(runtime.monotonic, self._validate)
        self._lookups = 0
        self._early = PrematureAnnouncements()
        self.sync_record = GraphSyncRecord(runtime, journal)
        self._is_retrying = False
        self.verdicts: dict[GossipVerdict, int] = {}
        self._flushing = False
        self.chunk_bytes = CHUNK_BYTES
        self.stored: StoredGraph | None = None  # what this backend has read as a standby

    @property
    def lookups(self) -> int:
        """Announcements whose funding output is being looked up."""
        return self._lookups

    @property
    def unsent(self) -> Mapping[str, int]:
        """By frontend, the changes that it could take now and that no flush is due to send. Empty, but for a bug."""
        feeds = () if self._flushing else self._feeds.items()
        return {
            link.frontend_id: missing
            for link, feed in feeds
            if (missing := self.graph.sequence - feed.position) and link.writable and feed.snapshot is None
        }

    def load(self, store: Store) -> None:
        self.sync_record.load(store)
        stored, self.stored = self.stored or StoredGraph(self.graph.chain_hash, self._node_id), None
        stored.load(store, self._runtime.now())
        self.graph.copy_from(stored.graph)
        for channel in self.graph.channels.values():
            self._outputs.watch_public(gossip.channel_fields(channel.announcement))
        for unverified in GOSSIP_OF_KIND.read(store, UNVERIFIED):
            self.sync_record.load_unverified(unverified.raw)
        for follower in self._followers:
            follower.loaded()

    # verdicts

    def offered(self, link: FrontendLink, number: int, raw: bytes) -> None:
        """Queue gossip for validation, whose form and signatures a frontend has checked.

        The form is checked again, since a frontend is not trusted. MalformedMessage ends its link.
        """
        gossip.check_size(raw)
        if not self._offers.put(link, number, raw):
            self._answer(link, number, GossipVerdict.BUSY)

    def _validate(self, link: FrontendLink, number: int, raw: bytes) -> None:
        kind = int.from_bytes(raw[:2], "big")
        if kind != gossip.CHANNEL_ANNOUNCEMENT:
            verdict = admit(self.graph, raw, int(self._runtime.now()))
            if verdict is GossipVerdict.ACCEPTED:
                is_update = kind == gossip.CHANNEL_UPDATE
                self.change(ChannelUpdated(raw) if is_update else NodeAnnounced(raw))
            self._answer(link, number, verdict)
        elif self._lookups >= MAX_LOOKUPS:
            self._answer(link, number, GossipVerdict.BUSY)
        else:
            self._lookups += 1
            self._runtime.spawn(self._admit_channel(link, number, raw), "announcement")

    async def _admit_channel(self, link: FrontendLink, number: int, raw: bytes) -> None:
        try:
            verdict = await self.admit_channel(raw)
        finally:
            self._lookups -= 1
        self._answer(link, number, verdict)

    async def admit_channel(self, raw: bytes) -> GossipVerdict:
        """Check a channel_announcement against the chain, and take it in.

        UNCONFIRMED and UNVERIFIED mean that it is kept and retried later. BUSY means that the sender may offer it again.
        """
        fields, height = gossip.channel_fields(raw), self._outputs.height
        try:
            funding = await self._outputs.funding_output(fields)
        except (ChainUnavailable, BitcoindRpcError) as error:
            return self._keep_unverified(raw, error)
        verdict = admit(self.graph, raw, int(self._runtime.now()), funding)
        if verdict is GossipVerdict.ACCEPTED:
            assert funding is not None
            self.change(ChannelAdded(raw, funding.amount_sat))  # bolt7.channel_announcement.keep
            self._outputs.watch_public(fields)  # bolt7.pruning.watch
        elif verdict is GossipVerdict.UNCONFIRMED or (
            verdict is GossipVerdict.NOT_ON_CHAIN and is_ahead(raw, height)
        ):
            verdict = GossipVerdict.UNCONFIRMED if self._early.keep(raw) else GossipVerdict.BUSY
            if self._outputs.height != height:  # its block may have come during the lookup
                self.retry_early_announcements()
        if verdict is not GossipVerdict.BUSY:
            self.sync_record.remove_unverified(
                raw, is_in_graph=fields.short_channel_id in self.graph.channels
            )
        return verdict

    def _keep_unverified(self, raw: bytes, error: ChainUnavailable | BitcoindRpcError) -> GossipVerdict:
        """An outage ends soon, so the sender is asked again too. A block may be missing for days."""
        verdict = check(self.graph, raw, int(self._runtime.now()))
        if verdict is not GossipVerdict.ACCEPTED:
            self.sync_record.remove_unverified(raw, is_in_graph=verdict is GossipVerdict.DUPLICATE)
            return verdict
        is_kept = self.sync_record.add_unverified(raw, str(error))
        is_outage = isinstance(error, ChainUnavailable)
        return GossipVerdict.UNVERIFIED if is_kept and not is_outage else GossipVerdict.BUSY

    def retry_unverified(self) -> None:
        if self.sync_record.unverified and not self._is_retrying:
            self._is_retrying = True
            self._runtime.spawn(self._retry_unverified(), "unverified channels")

    async def _retry_unverified(self) -> None:
        failed = 0
        try:
            for raw in self.sync_record.next_unverified(MAX_RETRIED):
                verdict = await self.admit_channel(raw)
                if verdict in (GossipVerdict.UNVERIFIED, GossipVerdict.BUSY):
                    failed += 1
                elif verdict is not GossipVerdict.NOT_ON_CHAIN:
                    self.sync_record.begin_round()
                if failed >= MAX_RETRIES_FAILED:
                    break
        finally:
            self._is_retrying = False

    def retry_early_announcements(self) -> None:
        """Retry the announcements that were ahead of our chain tip."""
        for raw in self._early.take(self._outputs.height):
            self._runtime.spawn(self._admit_early(raw), "announcement")

    async def _admit_early(self, raw: bytes) -> None:
        if await self.admit_channel(raw) is GossipVerdict.BUSY:  # nobody will offer it again
            self._early.keep(raw)

    def _answer(self, link: FrontendLink, number: int, verdict: GossipVerdict) -> None:
        self.verdicts[verdict] = self.verdicts.get(verdict, 0) + 1
        self._verdicts.setdefault(link, []).append((number, int(verdict)))
        self._flush_soon()

    # changes

    def change(self, delta: Delta) -> bool:
        """Apply a change, store it, and have it sent to every frontend; False where it was nothing new."""
        removed = (
            self.graph.channels.get(delta.short_channel_id) if isinstance(delta, ChannelRemoved) else None
        )
        is_new = self._take(delta)
        if is_new:
            self._store(delta)
        for node_id in (removed.node_id_1, removed.node_id_2) if removed else ():
            if node_id not in self.graph.nodes:
                self._journal.write(GOSSIP.delete, NODE, node_id)
        return is_new

    def say(self, delta: ChannelUpdated | NodeAnnounced) -> None:
        """Store our own announcement before sending it, or a restart could reuse an older timestamp."""

        def tell() -> None:
            self._take(delta)

        self._store(delta)
        self._journal.send(tell)

    def _take(self, delta: Delta) -> bool:
        if not self.graph.apply(delta):
            self.graph.sequence -= 1  # sequence numbers count what is sent
            return False
        self._log.append(encode_delta(delta))
        for follower in self._followers:
            follower.apply(delta)  # bolt7.relay.topology
        self._flush_soon()
        return True

    def spent(self, short_channel_id: int, height: int | None, *, may_be_splice: bool = False) -> None:
        """The chain says that a public channel's output is spent (None: not any more)."""
        if height is not None:  # a splice's announcement reports it again, later
            height = min(height, self.graph.spent.get(short_channel_id, height))
        self.change(ChannelSpent(short_channel_id, height, may_be_splice))

    def prune(self, height: int, block_s: int | None) -> None:
        """Prune stale and closed channels. `block_s` is the new block's time, or None after a reorg.

        A clock that jumps two weeks would delete every channel, so the earlier of our clock and the block's
        time counts. Nor is a channel stale for want of updates that we may have missed.
        """
        if block_s is None:
            return
        now_s = int(self._runtime.now())
        if now_s - block_s > MAX_CLOCK_SKEW_S:
            log.warning("clock_doubted", ahead_of_the_chain_s=now_s - block_s)
        for short_channel_id in tuple(self.graph.buried(height)):
            self.change(ChannelRemoved(short_channel_id))
        if self._prune_s is None:
            self._runtime.spawn(self._prune_stale(), "graph pruning")
        self._prune_s = min(now_s, block_s, self.sync_record.synced_until_s or now_s)

    async def _prune_stale(self) -> None:
        """Blocks that come during a round share the next one."""
        while (now_s := self._prune_s) is not None:
            async for some in in_batches(self.graph.channels, CHUNK_SIZE):
                for short_channel_id in self.graph.stale(now_s, self._node_id, some):
                    self.change(ChannelRemoved(short_channel_id))
            if self._prune_s == now_s:
                self._prune_s = None

    def _store(self, delta: Delta) -> None:
        match delta:
            case ChannelAdded() | ChannelUpdated() | NodeAnnounced():
                self._journal.write(GOSSIP.put, *row(delta))
            case ChannelRemoved(short_channel_id):
                low = short_channel_id.to_bytes(8, "big")
                self._journal.write(DELETE_GOSSIP_OF_CHANNEL, low, low + b"\1")
            case ChannelSpent():
                pass  # the watch on the output says it again after a restart

    # feeds

    def wanted(self, link: FrontendLink, after: int, digests: bytes = b"") -> None:
        """A frontend asks for everything after a sequence number; after -1: it has no graph of this epoch."""
        sequence = self.graph.sequence
        if sequence - len(self._log) <= after <= sequence:
            self._feeds[link] = _ReplicationState(after, None, 0)
            link.write(frames.control(GraphSynced(after)))
        elif (buckets := self.graph.differing_buckets(digests)) is not None and len(buckets) <= MAX_DIFFERING:
            link.write(frames.control(GraphDiffers(tuple(buckets))))
            self._feeds[link] = _ReplicationState(sequence, iter(self.graph.snapshot_of(buckets)), sequence)
        else:
            self._feeds[link] = _ReplicationState(sequence, self.graph.snapshot(), sequence)
        self._pump(link)

    def writable(self, link: FrontendLink) -> None:
        self._pump(link)

    def link_down(self, link: FrontendLink) -> None:
        self._feeds.pop(link, None)
        self._verdicts.pop(link, None)
        self._offers.forget(link)

    def _flush_soon(self) -> None:
        if not self._flushing:
            self._flushing = True
            asyncio.get_running_loop().call_soon(self._flush)

    def _flush(self) -> None:
        """Send deltas first, so that a frontend knows a channel before it gets the verdict on it."""
        self._flushing = False
        for link in list(self._feeds):
            self._pump(link)
        verdicts, self._verdicts = self._verdicts, {}
        for link, pairs in verdicts.items():
            link.write(frames.control(GossipVerdicts(tuple(pairs))))

    def _pump(self, link: FrontendLink) -> None:
        feed = self._feeds.get(link)
        if feed is None or not link.writable:
            return
        if feed.snapshot is not None:
            chunk = _chunk(feed.snapshot, self.chunk_bytes)
            if chunk:
                link.write(frames.graph(0, chunk))
                asyncio.get_running_loop().call_soon(self._pump, link)
                return
            feed.snapshot = None
            link.write(frames.control(GraphSynced(feed.snapshot_sequence)))
        behind = self.graph.sequence - feed.position
        if behind > len(self._log):
            self.wanted(link, -1)
            return
        while behind > 0:
            batch, size = [], 0
            for index in range(len(self._log) - behind, len(self._log)):
                batch.append(self._log[index])
                size += len(self._log[index])
                if size >= self.chunk_bytes:
                    break
            link.write(frames.graph(feed.position + 1, b"".join(batch)))
            feed.position += len(batch)
            behind -= len(batch)


def row(delta: ChannelAdded | ChannelUpdated | NodeAnnounced) -> GossipRow:
    """How the store keeps an announcement."""
    match delta:
        case ChannelAdded(raw, capacity_sat):
            key = gossip.channel_fields(raw).short_channel_id.to_bytes(8, "big")
            return GossipRow(CHANNEL, key, capacity_sat, raw)
        case ChannelUpdated(raw):
            key = gossip.update_channel(raw) + bytes((gossip.update_direction(raw),))
            return GossipRow(UPDATE, key, 0, raw)
        case NodeAnnounced(raw):
            return GossipRow(NODE, gossip.node_id(raw), 0, raw)
        case _:
            assert_never(delta)


def _chunk(deltas: Iterator[Delta], least_size: int) -> bytes:
    records, size = [], 0
    for delta in deltas:
        records.append(encode_delta(delta))
        size += len(records[-1])
        if size >= least_size:
            break
    return b"".join(records)
