"""BOLT 7 at the frontend: keeps a replica of the graph, answers queries, rebroadcasts and runs syncs."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Protocol, assert_never

from node.errors import MalformedMessage
from node.frontend.connection import PauseReason, PeerConnection
from node.frontend.gossip_inbox import GossipInbox
from node.frontend.query_replies import QueryReplyQueue
from node.gossip import raw as gossip
from node.gossip import sync, zombie_channels
from node.gossip.dedupe import (
    MAX_PROCESSING,
    VERDICT_TIMEOUT_S,
    GossipDeduplicator,
    GossipStash,
    SubmitResult,
)
from node.gossip.graph import (
    ChannelAdded,
    ChannelRemoved,
    ChannelSpent,
    ChannelUpdated,
    Delta,
    NetworkGraph,
    NodeAnnounced,
)
from node.gossip.missed_gossip import MissedGossip
from node.gossip.queries import ChannelRangeCache, answer_ids, matching
from node.gossip.rate_limit import GossipRateLimiter, is_renewal
from node.gossip.rebroadcast import RebroadcastLog
from node.gossip.synced_sessions import SyncedSessions
from node.gossip.validation import GossipVerdict, check
from node.link.messages import StartGossipSync, Welcome
from node.peer.notice import warning
from node.runtime import logs
from node.runtime.histogram import FixedHistogram
from node.runtime.runtime import Runtime
from node.wire import bolt7
from node.wire.codec import decode, encode
from node.wire.features import Feature

MAX_FLUSHES_PER_TICK = 200  # peers served per tick; the next tick serves the rest
# Charged to a stranger's query budget: honest peers hardly ever announce a channel that is not on the chain.
REFUTED_COST = 5
_REFUTED = (GossipVerdict.NOT_ON_CHAIN, GossipVerdict.WRONG_FUNDING)
# The final replies to our queries wait behind the requested gossip, so that we query no faster than we
# verify.
REPLIES = (bolt7.ReplyShortChannelIdsEnd.number, bolt7.ReplyChannelRange.number)

log = logs.get("gossip")


class GossipBackend(Protocol):
    """The backend, as gossip uses it: it validates announcements and sends the graph."""

    def offer(self, session: int, raw: bytes) -> int: ...
    def graph_wanted(self, after: int, digests: bytes = b"") -> None: ...


class FrontendGossip:
    """Handles all gossip of one frontend. Its graph is a replica of the backend's."""

    def __init__(
        self,
        runtime: Runtime,
        backend: GossipBackend,
        connections: dict[int, PeerConnection],
        answers: QueryReplyQueue,
    ) -> None:
        self._runtime = runtime
        self._answers = answers
        self._ranges = ChannelRangeCache()
        self._backend = backend
        self._connections = connections
        self._node_id = b""
        self._queries_per_s = 5.0
        self.graph = NetworkGraph(bytes(32))
        self._epoch = 0  # the epoch of this replica: sequence numbers of different epochs are unrelated
        self._next_graph: NetworkGraph | None = None  # a snapshot on its way in
        self.current = False
        self._rebroadcast = RebroadcastLog()
        self._aggregation = GossipDeduplicator()
        self._pending = GossipStash()
        self._repairs = MissedGossip()
        self._renewals = GossipRateLimiter()
        self._inbox = GossipInbox(self._take, self._overflow)
        self._offers: dict[int, tuple[bytes, float]] = {}  # awaiting a verdict, and since when
        self.verdict_s = FixedHistogram()
        self._syncs: dict[int, sync.GossipSync] = {}
        self._synced = SyncedSessions()
        self._answering: set[int] = set()  # peers that sent requested gossip since the last tick
        self._lookups_until_s = 0.0  # while channels get verdicts, those that wait for theirs are not lost
        self._mute: set[int] = set()  # peers that left a query open: they get no other
        self.unanswered: set[int] = set()  # of those, the ones that sent no reply at all
        self._repeats = zombie_channels.RevivedChannels()
        self.verdicts: dict[GossipVerdict, int] = {}

    # the backend's side

    def configure(self, welcome: Welcome) -> None:
        """Go on from our sequence number, or compare the replica with a new backend's graph."""
        self._node_id = welcome.node_id
        self._queries_per_s = welcome.limits.queries_per_s
        self._rebroadcast.interval_s = self._renewals.interval_s = welcome.limits.flush_interval_s
        if self.graph.chain_hash != welcome.chain_hash:
            self.graph = NetworkGraph(welcome.chain_hash)
        same = self._epoch == welcome.epoch and self.graph.channels and self._next_graph is None
        if self._epoch != welcome.epoch:
            self._synced.forget_rounds()
        self._epoch = welcome.epoch
        self._want(self.graph.sequence if same else -1)
        self._offer_again()

    def _offer_again(self) -> None:
        """Resend the announcements that the previous backend left without a verdict."""
        offers, self._offers = self._offers, {}
        for raw, since_s in offers.values():
            self._offers[self._backend.offer(0, raw)] = (raw, since_s)
        for raw in self._pending.early:
            self._offers[self._backend.offer(0, raw)] = (raw, self._runtime.monotonic())

    def _want(self, after: int) -> None:
        """Request all deltas after this sequence number. -1 requests a snapshot, which may be empty."""
        self.current = False
        self._next_graph = NetworkGraph(self.graph.chain_hash) if after < 0 else None
        self._backend.graph_wanted(after, self.graph.digests() if after < 0 and self.graph.channels else b"")

    def differs(self, buckets: Sequence[int]) -> None:
        self._next_graph = self.graph.without(buckets)

    def records(self, first_sequence: int, deltas: Iterable[Delta]) -> None:
        """Apply graph deltas. A first sequence number of 0 marks part of a snapshot."""
        if first_sequence == 0:
            if self._next_graph is None:
                self._next_graph = NetworkGraph(self.graph.chain_hash)
            for delta in deltas:
                _check_size(delta)
                self._next_graph.apply(delta)
            return
        if not self.current:
            return
        if first_sequence != self.graph.sequence + 1:
            log.warning("graph_gap", have=self.graph.sequence, got=first_sequence)
            self._want(self.graph.sequence)
            return
        for delta in deltas:
            _check_size(delta)
            self._change(delta)

    def snapshot_complete(self, sequence: int) -> None:
        """Everything up to `sequence` has been sent."""
        if self._next_graph is not None:
            before, self.graph, self._next_graph = self.graph, self._next_graph, None
            self.graph.sequence = sequence
            if before.channels or self._connections:
                self._relay_changes(before)
        if self.graph.sequence != sequence:
            self._want(-1)
            return
        self.current = True

    def _relay_changes(self, before: NetworkGraph) -> None:
        """Relay the gossip that came in a snapshot instead of as a delta, such as ours after a restart."""
        for raw in self.graph.messages_missing_in(before):
            self._rebroadcast.add(raw, self._aggregation.origins(raw), own=self._is_own(raw))

    def _change(self, delta: Delta) -> None:
        is_revival = isinstance(delta, ChannelUpdated) and zombie_channels.revives(
            self.graph, delta.update, self._runtime.now()
        )
        if not self.graph.apply(delta):
            return
        match delta:
            case ChannelUpdated(raw) if is_revival:
                short_channel_id = int.from_bytes(gossip.update_channel(raw), "big")
                self._relay_again(short_channel_id)
                self._repeats.add(short_channel_id, self._runtime.monotonic())
            case ChannelAdded(raw, _):
                # bolt7.channel_announcement.keep
                self._rebroadcast.add(raw, self._aggregation.origins(raw), own=self._is_own(raw))
                self._release(raw)
            case ChannelUpdated(raw) | NodeAnnounced(raw):
                # bolt7.node_announcement.relay, bolt7.channel_update.relay
                self._rebroadcast.add(raw, self._aggregation.origins(raw), own=self._is_own(raw))
            case ChannelSpent(short_channel_id) | ChannelRemoved(short_channel_id):
                self._rebroadcast.forget(short_channel_id)
            case _:
                assert_never(delta)

    def _relay_again(self, short_channel_id: int) -> None:
        for raw in zombie_channels.messages_of(self.graph, short_channel_id):
            self._rebroadcast.add(raw, own=self._is_own(raw))

    def _is_own(self, raw: bytes) -> bool:
        """Announcements of this node go to every peer, whatever its filter says (BOLT 7)."""
        kind = int.from_bytes(raw[:2], "big")
        if kind == gossip.NODE_ANNOUNCEMENT:
            return gossip.node_id(raw) == self._node_id
        if kind == gossip.CHANNEL_ANNOUNCEMENT:
            fields = gossip.channel_fields(raw)
            return self._node_id in (fields.node_id_1, fields.node_id_2)
        channel = self.graph.channels.get(int.from_bytes(gossip.update_channel(raw), "big"))
        return channel is not None and channel.node_id(gossip.update_direction(raw)) == self._node_id

    def verdict(self, offer: int, verdict: GossipVerdict) -> None:
        """Apply the backend's verdict on an announcement, once for each peer that sent it."""
        self.verdicts[verdict] = self.verdicts.get(verdict, 0) + 1
        raw, since_s = self._offers.pop(offer, (None, 0.0))
        if raw is None:
            return
        accepted, now_s = verdict is GossipVerdict.ACCEPTED, self._runtime.monotonic()
        self.verdict_s.observe(now_s - since_s)
        origins = self._aggregation.settle(raw, accepted, now_s)
        self._answer(origins)
        if verdict is GossipVerdict.BUSY:
            self._miss(raw, origins)
        elif verdict in _REFUTED:
            self._blame(origins)
        if int.from_bytes(raw[:2], "big") != gossip.CHANNEL_ANNOUNCEMENT:
            return
        self._lookups_until_s = now_s + VERDICT_TIMEOUT_S / 2
        if accepted:
            return
        if verdict is GossipVerdict.UNCONFIRMED:  # the backend keeps it until its block is deep enough
            self._pending.postpone(raw, self._runtime.now())
        else:
            self._release(raw)

    def _release(self, announcement: bytes) -> None:
        """Recheck the messages stashed for this channel, even if their senders have disconnected."""
        for held in self._pending.release(announcement):
            if check(self.graph, held.raw, int(self._runtime.now())) is GossipVerdict.ACCEPTED:
                self._submit(held.origin, held.raw)

    def _miss(self, raw: bytes, origins: Iterable[int]) -> None:
        """Record a message that was dropped unvalidated, to query its senders for it later."""
        for origin in origins:
            if origin in self._connections:
                self._repairs.miss(origin, raw, self._runtime.monotonic())

    def _blame(self, origins: Iterable[int]) -> None:
        """security: throttle strangers that announce fake channels, since each costs several chain lookups."""
        for origin in origins:
            if (connection := self._connections.get(origin)) and connection.is_stranger:
                self._throttle(connection, REFUTED_COST)

    def _answer(self, origins: Iterable[int]) -> None:
        for origin in origins:
            if connection := self._connections.get(origin):
                self._inbox.answered(connection)

    @property
    def waiting(self) -> dict[str, int]:
        """How much gossip is pending, for the metrics."""
        return {
            "inbox": len(self._inbox),
            "offers": len(self._offers),
            "aggregation": len(self._aggregation),
            "rebroadcast": len(self._rebroadcast),
            "syncs": len(self._syncs),
        }

    @property
    def synced_round(self) -> int:
        """The backend's round in which a peer's graph was compared, if nothing of that peer was lost since."""
        return self._synced.latest_round(self._has_lost, self._unspent_channels) if self.current else 0

    @property
    def _unspent_channels(self) -> int:
        return len(self.graph.channels) - len(self.graph.spent)

    def _has_lost(self, number: int) -> bool:
        state = self._syncs.get(number)
        is_repairing = state is not None and not state.wants_news and state.synced_until_s is not None
        return is_repairing or self._repairs.is_pending(number)

    def _is_verifying(self, number: int) -> bool:
        """Whether gossip of this peer waits for us."""
        connection = self._connections.get(number)
        return connection is not None and (connection.unanswered > 0 or self._inbox.has_messages(connection))

    # the peers' side

    def join(self, connection: PeerConnection) -> None:
        offset_s = self._runtime.random.random() * self._rebroadcast.interval_s
        self._rebroadcast.join(connection.number, self._runtime.monotonic(), offset_s)

    def leave(self, connection: PeerConnection) -> None:
        self._rebroadcast.leave(connection.number)
        self._aggregation.leave(connection.number)
        self._repairs.leave(connection.number)
        self._inbox.leave(connection)
        self._syncs.pop(connection.number, None)
        self._synced.leave(connection.number)
        self._mute.discard(connection.number)
        self.unanswered.discard(connection.number)

    def receive(self, connection: PeerConnection, raw: bytes) -> None:
        """Handle a BOLT 7 message. Raises MalformedMessage or PeerFault, which the connection handles."""
        kind = int.from_bytes(raw[:2], "big")
        if kind <= gossip.CHANNEL_UPDATE or kind in REPLIES:
            state = self._syncs.get(connection.number)
            is_requested = state is not None and state.phase is sync.SyncPhase.IDS
            if is_requested and kind == gossip.CHANNEL_ANNOUNCEMENT:
                self._answering.add(connection.number)
            self._inbox.put(connection, raw, is_requested=is_requested)
        else:
            self._query(connection, raw)

    def _take(self, connection: PeerConnection, raw: bytes) -> None:
        """Process one message from the inbox."""
        if int.from_bytes(raw[:2], "big") <= gossip.CHANNEL_UPDATE:
            self._announcement(connection, raw)
            return
        message = decode(raw)
        assert isinstance(message, bolt7.ReplyChannelRange | bolt7.ReplyShortChannelIdsEnd)
        self._sync(connection, sync.ReplyReceived(message))

    def _overflow(self, connection: PeerConnection, raw: bytes) -> None:
        """Handle a message that the inbox dropped. An announcement is queried again, and a reply is taken at once."""
        if int.from_bytes(raw[:2], "big") <= gossip.CHANNEL_UPDATE:
            gossip.check_size(raw)
            self._miss(raw, (connection.number,))
        else:
            self._take(connection, raw)

    def _query(self, connection: PeerConnection, raw: bytes) -> None:
        message = decode(raw)
        match message:
            case bolt7.QueryChannelRange():
                self._throttle(connection)
                self._serve(connection, self._ranges.answer(self.graph, message, self._runtime.monotonic()))
            case bolt7.QueryShortChannelIds():
                self._throttle(connection)
                self._serve(connection, answer_ids(self.graph, message))  # bolt7.answers.at_once
            case bolt7.GossipTimestampFilter():
                self._throttle(connection)
                if message.chain_hash == self.graph.chain_hash:
                    self._rebroadcast.set_filter(connection.number, message)
                    self._serve(connection, matching(self.graph, message))
            case _:
                raise MalformedMessage(f"{type(message).__name__} is no gossip")

    def _serve(self, connection: PeerConnection, messages: Iterator[bytes]) -> None:
        if not self._answers.add(connection, messages):
            connection.close("query flood", warning("too many queries at once"))

    def _throttle(self, connection: PeerConnection, cost: int = 1) -> None:
        """Rate-limit queries by pausing reads from the peer (security: query amplification)."""
        connection.queries += cost
        if connection.queries > 4 * self._queries_per_s:
            connection.hold(PauseReason.QUERIES)

    def _announcement(self, connection: PeerConnection, raw: bytes) -> None:
        gossip.check_size(raw)  # a malformed message ends the session
        if self._aggregation.knows(raw):  # no need to check its signatures again
            self._submit(connection.number, raw)
            return
        verdict = check(self.graph, raw, int(self._runtime.now()))
        self.verdicts[verdict] = self.verdicts.get(verdict, 0) + 1
        if verdict is GossipVerdict.ACCEPTED:
            if is_renewal(self.graph, raw) and not self._renewals.may_pass(
                raw, connection.number, self._runtime.monotonic()
            ):
                return
            self._submit(connection.number, raw)
        elif verdict is GossipVerdict.DUPLICATE:
            self._rebroadcast.add_origin(raw, connection.number)
        elif verdict is GossipVerdict.UNKNOWN_CHANNEL:
            now_s = self._runtime.now()
            held = self._pending.hold(self.graph, raw, connection.number, now_s)
            if not held and raw[:2] == b"\x01\x02":
                connection.forward(raw)  # perhaps of an unannounced channel of ours
                self._ask_for_channel(connection, raw)
        elif verdict is GossipVerdict.PRIVATE:
            connection.forward(raw)
        elif verdict.is_fault:
            self._throttle(connection)  # signatures cost more to check than to forge
            connection.send([warning(f"gossip: {verdict.name.lower()}")])

    def _ask_for_channel(self, connection: PeerConnection, update: bytes) -> None:
        """Query an unknown channel. We may have pruned it, and other implementations relay only the update
        that revives it.
        """
        if connection.is_stranger or update[111] & gossip.DISABLE:
            return
        short_channel_id = int.from_bytes(gossip.update_channel(update), "big")
        self._repairs.ask_for(connection.number, short_channel_id, self._runtime.monotonic())

    def _submit(self, origin: int, raw: bytes) -> None:
        now_s = self._runtime.monotonic()
        answer = self._aggregation.submit(raw, origin, now_s)
        if answer in (SubmitResult.FORWARD, SubmitResult.JOINED) and (
            connection := self._connections.get(origin)
        ):
            connection.unanswered += 1
        match answer:
            case SubmitResult.FORWARD:
                is_channel = int.from_bytes(raw[:2], "big") == gossip.CHANNEL_ANNOUNCEMENT
                if is_channel and not self._pending.expect(raw, self._runtime.now()):
                    self._miss(raw, (origin,))  # its updates will not be stashed
                while len(self._offers) >= MAX_PROCESSING:  # verdicts that never came
                    del self._offers[next(iter(self._offers))]
                self._offers[self._backend.offer(origin, raw)] = (raw, now_s)
            case SubmitResult.FULL:
                self._miss(raw, (origin,))
            case SubmitResult.JOINED | SubmitResult.DONE:
                pass
            case _:
                assert_never(answer)

    # syncs

    def start_sync(
        self,
        connection: PeerConnection,
        missed_from: int | None = None,
        channels: Sequence[int] = (),
        request: StartGossipSync | None = None,
    ) -> None:
        """Start a gossip sync with this peer: of the whole graph, or of what was missed from a block on.

        With `channels`, ask for these alone. `request`: the backend's, for the whole graph.
        """
        features = connection.session.features if connection.session else None
        if features is None or not features.supports(Feature.GOSSIP_QUERIES):  # bolt7.queries.offered
            return
        if connection.number in self._syncs or connection.number in self._mute:  # bolt7.queries.one
            return
        extended = features.supports(Feature.GOSSIP_QUERIES_EX)
        synced_until_s = None if missed_from is None else 0
        if request is not None:
            synced_until_s = request.synced_until_s
            self._synced.begin(connection.number, request.sync_round)
        self._syncs[connection.number] = sync.GossipSync(
            chain_hash=self.graph.chain_hash,
            extended=extended,
            first_block=missed_from or 0,
            wants_news=missed_from is None and not channels,
            synced_until_s=synced_until_s,
        )
        self._sync(connection, sync.StartQueries(tuple(channels)))

    def _sync(self, connection: PeerConnection, event: sync.Event) -> None:
        state = self._syncs.get(connection.number)
        if state is None:
            return
        state, effects = sync.step(state, event, self.graph, self._runtime.now())
        self._syncs[connection.number] = state
        for effect in effects:
            match effect:
                case sync.SendQuery(message):
                    connection.send([encode(message)])
                case sync.SyncFinished():
                    self._syncs.pop(connection.number, None)
                    # A wallet that keeps no graph says nothing of what we lack.
                    is_complete = state.named >= self._unspent_channels // 2 or not state.wants_news
                    self._synced.finish(connection.number, is_complete=is_complete, named=state.named)
                case sync.SyncAbandoned():
                    self._syncs.pop(connection.number, None)
                    self._synced.finish(connection.number, is_complete=False)
                    self._mute.add(connection.number)
                    if state.wants_news and not state.replies:
                        self.unanswered.add(connection.number)
                case _:
                    assert_never(effect)

    # timers

    def on_tick(self) -> None:
        """Run the timers. Called once a second."""
        now_s, clock_s = self._runtime.monotonic(), self._runtime.now()
        flushed = 0
        for number in self._rebroadcast.due(now_s):
            # a peer that does not read does not count towards the limit
            flushed += self._flush(number, now_s)
            if flushed == MAX_FLUSHES_PER_TICK:
                break
        self._expire(now_s, clock_s)
        for held in self._renewals.due(now_s):
            if check(self.graph, held.raw, int(clock_s)) is GossipVerdict.ACCEPTED:
                self._submit(held.origin, held.raw)
        for short_channel_id in self._repeats.take_due(now_s):
            self._relay_again(short_channel_id)
        self._repair(now_s)
        for number in list(self._syncs):
            if connection := self._connections.get(number):
                is_progressing = number in self._answering or self._inbox.has_messages(connection)
                self._sync(connection, sync.SyncTick(is_progressing))
        self._answering.clear()
        self._synced.note_verified(self._is_verifying)

    def _expire(self, now_s: float, clock_s: float) -> None:
        """Give up on overdue verdicts, and query their messages again."""
        is_patient = now_s < self._lookups_until_s
        for raw, origins in self._aggregation.expire(now_s, is_patient=is_patient):
            self._answer(origins)
            self._miss(raw, origins)
        for held in () if is_patient else self._pending.expire(clock_s):
            self._miss(held.raw, (held.origin,))

    def _repair(self, now_s: float) -> None:
        """Query again for missed gossip."""
        for number, first_block in self._repairs.due(now_s):
            connection = self._connections.get(number)
            if number in self._syncs:  # it may have passed this block already
                self._repairs.ask_from(number, first_block, now_s)
            elif connection is not None and connection.ready:
                self.start_sync(connection, first_block)
        for number, unknown in self._repairs.due_channels(now_s, self._syncs):
            connection = self._connections.get(number)
            channels = [each for each in unknown if each not in self.graph.channels]
            if channels and connection is not None and connection.ready:
                self.start_sync(connection, channels=channels)

    def refill_query_budget(self, connection: PeerConnection) -> None:
        """Refill a peer's query budget. Called once a second for each peer that has queried."""
        connection.queries = max(0.0, connection.queries - self._queries_per_s)
        if connection.queries <= self._queries_per_s:
            connection.release(PauseReason.QUERIES)

    def _flush(self, number: int, now_s: float) -> bool:
        """Send a peer its pending gossip. False if it must wait for init or for room in its socket."""
        connection = self._connections.get(number)
        if connection is None:
            self._rebroadcast.leave(number)
            return False
        if not (connection.ready and connection.writable):
            return False
        connection.send(list(self._rebroadcast.flush(number, now_s).messages))
        return True


def _check_size(delta: Delta) -> None:
    """Raise MalformedMessage if a delta's message is truncated or of the wrong type. Later code does not check."""
    match delta:
        case ChannelAdded(raw):
            kind, wanted = gossip.check_size(raw), gossip.CHANNEL_ANNOUNCEMENT
        case ChannelUpdated(raw):
            kind, wanted = gossip.check_size(raw), gossip.CHANNEL_UPDATE
        case NodeAnnounced(raw):
            kind, wanted = gossip.check_size(raw), gossip.NODE_ANNOUNCEMENT
        case _:
            return
    if kind != wanted:
        raise MalformedMessage(f"a record about message {wanted} holds a {kind}")
