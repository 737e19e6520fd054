"""Holds all channels, applies events to their state machines, and carries out the effects.

Effects run in a fixed order: store, send, publish, reply. `step` decides and the journal stores; outgoing
messages wait there until the rows are durable. The rest of the backend is notified (an HTLC is locked in,
failed, settled) only after the step's own effects are queued, so that a response never overtakes its cause.
"""

from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from itertools import islice
from typing import Protocol, assert_never

from msgspec.structs import replace

from node.backend.channels.pacer import Pacer
from node.backend.link.session import Session
from node.backend.store.journal import Journal
from node.backend.store.store import Statements, Store
from node.backend.store.tables import (
    CHANNELS,
    CLOSED,
    GONE_HTLCS,
    LIVE_CHANNELS,
    PUBLISHES,
    ChannelRow,
    GoneHtlcRow,
    PublishRow,
)
from node.bitcoin.transaction import txid
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.model import ENDED, Channel, Link, Phase, decode, encode
from node.channel.parameters import Policy
from node.channel.step import pending_ready, step
from node.crypto.derivation import ChannelKeys, draw_key_index, keys_with
from node.runtime import logs
from node.wire.ids import ChannelId, NodeId

# The effects that `ChannelRegistry._run` leaves to `_run_rare`. The type checker keeps the two in step.
RareEffect = (
    fx.StoreGone
    | fx.Identify
    | fx.Forget
    | fx.Disconnect
    | fx.Fund
    | fx.ReleaseFunding
    | fx.WatchFunding
    | fx.Publish
    | fx.Ready
    | fx.Announce
    | fx.ForceClosed
    | fx.DataLost
    | fx.Closed
)

# channels per transaction: with a few HTLCs each, they block the event loop for about 30 ms
MAX_SIGNING = 64

log = logs.get("channel")


class Record:
    """A channel in the backend: its current state, its keys, and whether it is stored."""

    __slots__ = ("_stored", "channel", "earned_msat", "key_index", "keys", "pacer", "temporary_id")

    def __init__(
        self, channel: Channel, keys: ChannelKeys, key_index: int, stored: Channel | None = None
    ) -> None:
        self.channel = channel
        self._stored = stored
        self.keys = keys
        self.key_index = key_index
        self.temporary_id = channel.channel_id  # the id in a peer's error about our funding_created
        self.earned_msat = 0  # fees from its peer's forwards, for the peer's reputation; not stored
        self.pacer = Pacer()

    def statement(self) -> Callable[[], tuple[str, ChannelRow]]:
        self._stored = self.channel
        return partial(_put, self.channel, self.key_index)

    @property
    def is_dirty(self) -> bool:
        """Whether the store holds another value of the channel, or none."""
        return self.channel is not self._stored

    @property
    def node_id(self) -> NodeId:
        return self.channel.remote_node_id


def _put(channel: Channel, key_index: int) -> tuple[str, ChannelRow]:
    closed = int(channel.phase is Phase.CLOSED)
    return CHANNELS.put, ChannelRow(channel.channel_id, key_index, encode(channel), closed)


class Delivery(Protocol):
    """Carries out the effects that involve other parts of the backend, and observes channel changes."""

    def session_of(self, node_id: NodeId) -> Session | None: ...
    def end_session(self, node_id: NodeId, reason: str) -> None: ...
    def fund(self, record: Record, effect: fx.Fund) -> None: ...
    def release_funding(self, tx: bytes) -> None: ...
    def watch_funding(self, record: Record, effect: fx.WatchFunding) -> None: ...
    def publish(self, tx: bytes, why: str) -> None: ...
    def replied(self, reply: fx.Reply) -> None: ...
    def phase_changed(self, record: Record) -> None: ...
    def claimable(self) -> None:
        """A closed channel has new outputs to claim."""
        ...

    def ready(self, record: Record) -> None: ...
    def funding_moved(self, record: Record) -> None:
        """The funding of a usable channel has confirmed, or was reorged."""
        ...

    def announced(self, record: Record, effect: fx.Announce) -> None: ...
    def closed(self, record: Record, reason: str) -> None: ...
    def data_lost(self) -> None:
        """A peer or the chain has shown that the database is stale."""
        ...

    def distrusted(self) -> None:
        """So has a peer, the chain or a static channel backup, and the channels have been told."""
        ...


class HtlcDecider(Protocol):
    """Decides what happens to the channels' HTLCs."""

    def usable(self, record: Record) -> None:
        """HTLCs can be added again."""
        ...

    def htlc_ready(self, record: Record, effect: fx.HtlcReady) -> None: ...
    def htlc_fulfilled(self, record: Record, effect: fx.HtlcFulfilled) -> None: ...
    def htlc_failed(
        self, record: Record, effect: fx.HtlcFailed | fx.HtlcMalformed | fx.HtlcDropped
    ) -> None: ...
    def htlc_settled(self, record: Record, effect: fx.HtlcSettled) -> None: ...


class Channels:
    """All channels, and the one way to change them."""

    delivery: Delivery
    decider: HtlcDecider

    def __init__(self, journal: Journal, seed: bytes, node_secret: bytes, policy: Policy) -> None:
        """`delivery` and `decider` are resolved on first use, because both depend on this registry."""
        self._journal = journal
        self._seed = seed
        self._node_secret = node_secret
        self.policy = policy
        self.by_id: dict[ChannelId, Record] = {}
        self.by_peer: dict[NodeId, dict[ChannelId, Record]] = {}
        self.gone: dict[NodeId, None] = {}  # peers that have left since the dialler looked
        # force-closed, or with the funding output spent: few, and often needed
        self.closing: dict[ChannelId, Record] = {}
        # for the static channel backup: channels that were added, removed or changed on chain
        self.moved: dict[ChannelId, None] = {}
        self._to_sign: dict[Record, None] = {}
        self._news: deque[Callable[[], None]] = deque()
        self._telling = False
        journal.before_commit(self._sign)

    def set_handlers(self, delivery: Delivery, decider: HtlcDecider) -> None:
        self.delivery, self.decider = delivery, decider

    # startup

    def load(self, store: Store) -> None:
        """Load the stored channels. Each is offline until its peer reconnects."""
        for row in LIVE_CHANNELS.read(store):
            channel = decode(row.data)
            keys = self.keys(row.key_index, channel.remote_node_id)
            self._enter(Record(channel, keys, row.key_index, stored=channel))

    def restored(self) -> Statements:
        """After loading an older database: mark each channel as possibly outdated.

        Returns the statements that must be committed before the database is used.
        """
        # a force close that the copy knows of ended its channel for good: that commitment was never revoked
        self.apply_all([r for r in self.by_id.values() if r.channel.phase not in ENDED], ev.Restored())
        return [(CHANNELS.put, [record.statement()()[1] for record in self.by_id.values()])]

    def resume(
        self, height: int, held: Callable[[NodeId], bool], undone: Iterable[tuple[Record, ev.Event]]
    ) -> None:
        """Tell the loaded channels of the restart and the current height.

        `undone` has the events of a reorg during the downtime. They are applied before the height, since
        depths depend on it.
        """
        # first, so that no channel drops an HTLC before channel_reestablish
        self.apply_all(self.by_id.values(), ev.Started(height))
        # held sessions first: another channel's disconnection may fail HTLCs upstream, and these must not
        # send that yet
        for node_id in sorted(self.by_peer, key=lambda peer: not held(peer)):
            self.apply_all(self.of_peer(node_id), ev.Held() if held(node_id) else ev.Disconnected())
        self.gone.clear()  # all peers are offline now, so none is dialled first
        for record, event in undone:
            self._apply_safely(record, event)
        self.apply_all(self.by_id.values(), ev.Block(height))

    def resume_htlcs(self) -> None:
        """Process the received HTLCs that have no stored decision. This is the last step of a start."""
        for record in list(self.by_id.values()):
            for effect in pending_ready(record.channel):
                self._decide_safely(record, effect)

    def _decide_safely(self, record: Record, effect: fx.Effect) -> None:
        """Log and go on if an onion triggers a bug of ours, so that the node still starts."""
        try:
            self._interpret(record, (effect,))
        except Exception:
            log.exception("internal_error", channel=record.channel.channel_id.hex())

    def keys(self, key_index: int, remote_node_id: NodeId) -> ChannelKeys:
        return keys_with(self._seed, key_index, self._node_secret, remote_node_id)

    def new_keys(self, entropy: bytes, remote_node_id: NodeId) -> tuple[int, ChannelKeys]:
        """Derive new keys from 8 random bytes, so that no copy of the database reuses them."""
        index = draw_key_index(entropy)
        return index, self.keys(index, remote_node_id)

    def add(self, channel: Channel, keys: ChannelKeys, key_index: int, effects: fx.Effects) -> Record:
        """A channel that was just made by `open_outgoing` or `open_incoming`."""
        record = Record(channel, keys, key_index)
        self._enter(record)
        self._interpret(record, effects)
        return record

    def of_peer(self, node_id: NodeId) -> list[Record]:
        return list(self.by_peer.get(node_id, {}).values())

    def has_real(self, node_id: NodeId) -> bool:
        """Whether the peer has a channel that is confirmed, zero-conf or opened by us."""
        channels = (record.channel for record in self.of_peer(node_id))
        return any(ch.is_opener or ch.depth or ch.is_zero_conf for ch in channels)

    def is_quiet(self, node_id: NodeId) -> bool:
        """Whether nothing is uncommitted in any of a peer's channels."""
        return all(record.channel.is_quiet for record in self.of_peer(node_id))

    def find(self, node_id: NodeId, channel_id: ChannelId) -> Record | None:
        """A peer's channel by its permanent or temporary id; another peer's is not found."""
        return self.by_peer.get(node_id, {}).get(channel_id)

    def blamed(self, node_id: NodeId, channel_id: ChannelId) -> list[Record]:
        """The channel that a peer's error is about, if there is one."""
        if (found := self.find(node_id, channel_id)) is not None:
            return [found]  # bolt1.error.one
        unsigned = (r for r in self.of_peer(node_id) if r.channel.phase is Phase.FUNDING_SIGNED)
        return [record for record in unsigned if record.temporary_id == channel_id]  # bolt1.error.none

    # events

    def apply(self, record: Record, event: ev.Event) -> fx.Effects:
        """Advance a channel by one event; its effects are queued, and returned for the caller to look at."""
        before = record.channel
        after, effects = step(before, event, record.keys, self._policy(record, event))
        if after.channel_id != before.channel_id and after.channel_id in self.by_id:
            # security: two channels never share an id, so the step is discarded
            return self.apply(record, ev.Abandon("this funding output is in use"))
        record.channel = after
        # rare; unchanged fields are the same objects, so identity is enough
        is_moved = (
            before.phase is not after.phase
            or before.spent is not after.spent
            or before.funding is not after.funding
        )
        # a removed channel stays removed, whatever events it still gets
        if is_moved and after.channel_id in self.by_id:
            self._sort(record)
            if before.funding is not after.funding and before.phase is after.phase is Phase.NORMAL:
                self.tell(partial(self.delivery.funding_moved, record))
        if before.phase is not record.channel.phase:
            log.info("phase", channel=record.channel.channel_id.hex(), phase=record.channel.phase.value)
            self.tell(partial(self.delivery.phase_changed, record))
        self._interpret(record, effects)
        if after.link is not before.link and after.is_usable:
            self.tell(partial(self.decider.usable, record))
        if after.link is not before.link and after.link is Link.OFFLINE:
            self.gone[record.node_id] = None
        return effects

    def _policy(self, record: Record, event: ev.Event) -> Policy:
        """The limits for this channel. The dust exposure limit is shared by all channels of a peer."""
        of_peer = self.by_peer.get(record.channel.remote_node_id)
        if of_peer is None or len(of_peer) < 2 or not isinstance(event, ev.Add | ev.Received):
            return self.policy
        others = (other.channel for other in of_peer.values() if other is not record)
        dust_msat = sum(max(ch.local_view.dust_msat, ch.remote_view.dust_msat) for ch in others)
        return replace(
            self.policy, max_dust_exposure_msat=max(0, self.policy.max_dust_exposure_msat - dust_msat)
        )

    def apply_all(self, records: Iterable[Record], event: ev.Event) -> None:
        """Apply an event to many channels. A bug of ours in one does not keep it from the others."""
        for record in list(records):
            self._apply_safely(record, event)

    def _apply_safely(self, record: Record, event: ev.Event) -> bool:
        try:
            self.apply(record, event)
        except Exception:
            # `step` is pure: where it raised, nothing has changed
            channel_id = record.channel.channel_id.hex()
            log.exception("internal_error", channel=channel_id, event_type=type(event).__name__)
            return False
        return True

    def tell(self, news: Callable[[], None]) -> None:
        """Run a notification after the effects that are being queued, and never inside another one."""
        self._news.append(news)
        if self._telling:
            return
        self._telling = True
        try:
            while self._news:
                self._news.popleft()()
        finally:
            self._telling = False

    def _sign(self) -> None:
        """Before each commit, sign the channels' pending updates, those that waited longest first."""
        for record in reversed(list(islice(self._to_sign, MAX_SIGNING))):
            self._to_sign.pop(record, None)
            if not record.channel.wants_to_sign:
                continue
            if record.pacer.holds(record.channel, self._journal.now_s, partial(self._sign_soon, record)):
                continue
            if not self._apply_safely(record, ev.Sign()):
                self.delivery.end_session(record.node_id, "internal error")
        if self._to_sign:
            self._journal.send(self._journal.wake)

    def _sign_soon(self, record: Record) -> None:
        self._to_sign[record] = None
        self._journal.wake()

    # effects

    def _interpret(self, record: Record, effects: fx.Effects) -> None:
        telling, self._telling = self._telling, True
        try:
            for effect in effects:
                self._run(record, effect)
        finally:
            self._telling = telling
        if record not in self._to_sign and record.channel.wants_to_sign:
            self._sign_soon(record)
        if self._news and not telling:
            self.tell(_nothing)

    def _run(self, record: Record, effect: fx.Effect) -> None:
        around, journal = self.delivery, self._journal
        match effect:
            case fx.Store():
                journal.store(record)
            case fx.Send(message):
                session = around.session_of(record.node_id)
                if session is not None:
                    session.post(journal, message)
            case fx.HtlcReady():
                self.tell(partial(self.decider.htlc_ready, record, effect))
            case fx.HtlcFulfilled():
                self.tell(partial(self.decider.htlc_fulfilled, record, effect))
            case fx.HtlcFailed() | fx.HtlcMalformed() | fx.HtlcDropped():
                self.tell(partial(self.decider.htlc_failed, record, effect))
            case fx.HtlcSettled():
                self.tell(partial(self.decider.htlc_settled, record, effect))
            case fx.Reply():
                journal.reply(partial(around.replied, effect))
            case _:
                self._run_rare(record, effect)

    def _run_rare(self, record: Record, effect: RareEffect) -> None:
        around, journal = self.delivery, self._journal
        channel_id = record.channel.channel_id
        match effect:
            case fx.StoreGone(first, last, data):
                journal.write(GONE_HTLCS.put, *GoneHtlcRow(channel_id, last, first, data))
            case fx.Identify():
                self._identify(record, effect)
            case fx.Forget():
                self._leave(record)
                journal.discard(record)
                journal.write(CHANNELS.delete, channel_id)
                self.tell(partial(around.closed, record, "forgotten"))
            case fx.Disconnect(reason):
                journal.send(partial(around.end_session, record.node_id, reason))
            case fx.Fund():
                around.fund(record, effect)
            case fx.ReleaseFunding(tx):
                around.release_funding(tx)
            case fx.WatchFunding():
                journal.publish(partial(around.watch_funding, record, effect))
            case fx.Publish(tx, why):
                journal.write(PUBLISHES.add, *PublishRow(txid(tx), tx, why))
                journal.publish(partial(around.publish, tx, why))
            case fx.Ready():
                self.tell(partial(around.ready, record))
            case fx.Announce():
                self.tell(partial(around.announced, record, effect))
            case fx.ForceClosed(reason):
                log.error("force_closed", channel=channel_id.hex(), reason=reason)
                self.tell(partial(around.closed, record, reason))
            case fx.DataLost(was_known):
                log.error("older_database", remedy="stop, and put the newest copy back if there is one")
                if not was_known:
                    self.tell(self.distrust)
                    around.data_lost()
            case fx.Closed():
                self._leave(record)
                journal.store(record)
                journal.write(CLOSED.add, channel_id, record.node_id)
                self.tell(partial(around.closed, record, "closed"))
            case _:
                assert_never(effect)

    def distrust(self) -> None:
        """Treat every channel as outdated that has not been reestablished since our start."""
        waiting = (r for r in self.by_id.values() if r.channel.awaits_reestablish)
        self.apply_all((r for r in waiting if not r.channel.restart.is_old_copy), ev.Restored())
        self.delivery.distrusted()

    def _enter(self, record: Record) -> None:
        channel_id = record.channel.channel_id
        self._sort(record)
        self.by_id[channel_id] = record
        self.by_peer.setdefault(record.node_id, {})[channel_id] = record

    def _sort(self, record: Record) -> None:
        channel = record.channel
        self.moved[channel.channel_id] = None
        if channel.spent is not None or channel.phase is Phase.FORCE_CLOSED:
            self.closing[channel.channel_id] = record
        else:
            self.closing.pop(channel.channel_id, None)

    def _leave(self, record: Record) -> None:
        channel_id = record.channel.channel_id
        self.moved[channel_id] = None
        self.closing.pop(channel_id, None)
        self.by_id.pop(channel_id, None)
        self._to_sign.pop(record, None)
        peers = self.by_peer.get(record.node_id, {})
        peers.pop(channel_id, None)
        if not peers:
            self.by_peer.pop(record.node_id, None)

    def _identify(self, record: Record, effect: fx.Identify) -> None:
        """The permanent id replaces the temporary one."""
        self.by_id.pop(effect.temporary_channel_id, None)
        self.by_peer[record.node_id].pop(effect.temporary_channel_id, None)
        self._enter(record)


def _nothing() -> None:
    """A notification that only drains the queue."""
