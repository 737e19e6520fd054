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

from node.backend.channels.closed_ids import ClosedChannelIds
from node.backend.channels.outpoint_index import Outpoint, OutpointIndex
from node.backend.channels.pacer import SigningPacer
from node.backend.channels.summary import ChannelSummary
from node.backend.link.session import Session
from node.backend.store.journal import Journal
from node.backend.store.store import Statements, Store
from node.backend.store.tables import (
    CHANNELS,
    CLOSED,
    DELETE_UNFUNDED_CHANNEL,
    LIVE_CHANNELS,
    PUBLISHES,
    REVOCATION_LOG,
    BroadcastRow,
    ChannelRow,
    RevocationLogRow,
)
from node.bitcoin.transaction import txid_of
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.availability import Availability, availability, is_offline
from node.channel.model import ENDED, OPENING, Channel, ChannelLifecycle, PeerConnectivity, decode, encode
from node.channel.parameters import ChannelAcceptanceLimits
from node.channel.retention import RETIRED, may_retire
from node.channel.step import step, unprocessed_htlcs
from node.crypto.derivation import ChannelKeys, keys_with, random_key_index
from node.runtime import logs
from node.wire.ids import ChannelId, NodeId

# The effects that `ChannelRegistry._run` leaves to `_run_rare`. The type checker keeps the two in step.
RareEffect = (
    fx.StoreRevocationLog
    | fx.AssignChannelId
    | fx.ForgetChannel
    | fx.DisconnectPeer
    | fx.BuildFundingTx
    | fx.ReleaseFunding
    | fx.WalletEffect
    | fx.WatchFunding
    | fx.SpliceEffect
    | fx.PublishTx
    | fx.ChannelBecameReady
    | fx.AnnounceChannel
    | fx.ForceClosed
    | fx.DataLossDetected
    | fx.ChannelFullyClosed
)

# All that a forgotten channel may still do: its id may be another channel's by now.
LATE_EFFECTS = fx.CommandReply, fx.ReleaseFunding, fx.ReleaseContribution

# channels per transaction: with a few HTLCs each, they block the event loop for about 30 ms
MAX_SIGNING = 64

log = logs.get("channel")


class ChannelRecord:
    """A channel in the backend: its current state, its keys, and whether it is stored."""

    __slots__ = (
        "_stored",
        "channel",
        "earned_msat",
        "key_index",
        "keys",
        "offline_since_s",
        "pacer",
        "temporary_id",
    )

    def __init__(
        self, channel: Channel, keys: ChannelKeys, key_index: int, stored: Channel | None = None
    ) -> None:
        self.channel = channel
        self._stored = stored
        self.keys = keys
        self.key_index = key_index
        self.temporary_id = channel.channel_id  # the id in a peer's error about our funding_created
        self.earned_msat = 0  # fees from its peer's forwards, for the peer's reputation; not stored
        self.pacer = SigningPacer()
        self.offline_since_s: float | None = None  # while it is open and not usable; not stored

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
    closed = int(channel.phase is ChannelLifecycle.CLOSED)
    return CHANNELS.put, ChannelRow(channel.channel_id, key_index, encode(channel), closed)


class ChannelEffectHandler(Protocol):
    """Carries out the effects that involve other parts of the backend, and observes channel changes."""

    def session_of(self, node_id: NodeId) -> Session | None: ...
    def end_session(self, node_id: NodeId, reason: str) -> None: ...
    def fund(self, record: ChannelRecord, effect: fx.BuildFundingTx) -> None: ...
    def release_funding(self, tx: bytes) -> None: ...
    def watch_fundings(self, record: ChannelRecord) -> None: ...
    def splice_changed(self, record: ChannelRecord) -> None:
        """A splice was signed, or given up."""
        ...

    def funding_changed(self, record: ChannelRecord, effect: fx.FundingChanged) -> None: ...
    def publish(self, tx: bytes, why: str) -> None: ...
    def replied(self, reply: fx.CommandReply) -> None: ...
    def phase_changed(self, record: ChannelRecord) -> None: ...
    def claimable(self) -> None:
        """A closed channel has new outputs to claim."""
        ...

    def ready(self, record: ChannelRecord) -> None: ...
    def funding_moved(self, record: ChannelRecord) -> None:
        """The funding of a usable channel has confirmed, or was reorged."""
        ...

    def returned(self, record: ChannelRecord, before: Availability) -> None:
        """An open channel is usable again."""
        ...

    def announced(self, record: ChannelRecord, effect: fx.AnnounceChannel) -> None: ...
    def closed(self, record: ChannelRecord, reason: str) -> None: ...
    def data_lost(self) -> None:
        """A peer or the chain has shown that the database is stale."""
        ...

    def on_database_stale(self) -> None:
        """Called after the channels are marked stale, on proof from a peer, the chain or a backup."""
        ...


class WalletContributor(Protocol):
    """Contributes the wallet's UTXOs to interactive transactions."""

    def run(self, record: ChannelRecord, effect: fx.WalletEffect) -> None: ...


class HtlcDecider(Protocol):
    """Decides what happens to the channels' HTLCs."""

    def usable(self, record: ChannelRecord) -> None:
        """HTLCs can be added again."""
        ...

    def htlc_ready(self, record: ChannelRecord, effect: fx.HtlcLockedIn) -> None: ...
    def htlc_fulfilled(self, record: ChannelRecord, effect: fx.HtlcFulfilled) -> None: ...
    def htlc_failed(
        self, record: ChannelRecord, effect: fx.HtlcFailed | fx.HtlcMalformed | fx.HtlcDropped
    ) -> None: ...
    def htlc_settled(self, record: ChannelRecord, effect: fx.ReceivedHtlcRemoved) -> None: ...


class ChannelRegistry:
    """All channels, and the one way to change them."""

    delivery: ChannelEffectHandler
    decider: HtlcDecider
    contributor: WalletContributor

    def __init__(
        self,
        journal: Journal,
        seed: bytes,
        node_secret: bytes,
        policy: ChannelAcceptanceLimits,
        now: Callable[[], float] | None = None,
    ) -> None:
        """Call `set_handlers` before use: `delivery` and `decider` both depend on this registry."""
        self._journal = journal
        self._now = now or (lambda: journal.now_s)
        self._seed = seed
        self._node_secret = node_secret
        self.policy = policy
        self.by_id: dict[ChannelId, ChannelRecord] = {}
        self.by_peer: dict[NodeId, dict[ChannelId, ChannelRecord]] = {}
        self.summary = ChannelSummary[ChannelRecord]()
        self.gone: dict[NodeId, None] = {}  # peers that have disconnected since the dialler last checked
        # force-closed, or with the funding output spent: few, and often needed
        self.closing: dict[ChannelId, ChannelRecord] = {}
        # for the static channel backup: channels that were added, removed or changed on chain
        self.moved: dict[ChannelId, None] = {}
        self.quiescent: dict[ChannelRecord, float] = {}  # since when, by the journal's clock
        self.has_been_usable = False  # any channel, since the start
        self.with_log_gap: dict[ChannelId, None] = {}
        self._outpoints = OutpointIndex()
        self._closed_ids = ClosedChannelIds()
        # set while there are watchtowers; it gets the channel's value before the peer's revocation
        self.on_revoked: Callable[[ChannelRecord, Channel], None] | None = None
        self.on_peer_fault: Callable[[NodeId, str], None] | None = None  # ends the session after a backoff
        self._to_sign: dict[ChannelRecord, None] = {}
        self._notifications: deque[Callable[[], None]] = deque()
        self._is_notifying = False
        journal.before_commit(self._sign)

    def set_handlers(self, delivery: ChannelEffectHandler, decider: HtlcDecider) -> None:
        self.delivery, self.decider = delivery, decider

    # startup

    def load(self, store: Store) -> None:
        """Load the stored channels. Each is offline until its peer reconnects."""
        self._closed_ids = ClosedChannelIds(row.channel_id for row in CLOSED.all.read(store))
        for row in LIVE_CHANNELS.read(store):
            channel = decode(row.data)
            keys = self.keys(row.key_index, channel.remote_node_id)
            record = ChannelRecord(channel, keys, row.key_index, stored=channel)
            record.offline_since_s = self._now() if is_offline(channel) else None
            self._enter(record)

    def restored(self) -> Statements:
        """After loading an older database: mark each channel as possibly outdated.

        Returns the statements that must be committed before the database is used.
        """
        # a force close stored in the copy was final, so that commitment was never revoked
        self.apply_all(
            [r for r in self.by_id.values() if r.channel.phase not in ENDED], ev.DatabaseRestored()
        )
        return [(CHANNELS.put, [record.statement()()[1] for record in self.by_id.values()])]

    def resume(
        self,
        height: int,
        held: Callable[[NodeId], bool],
        undone: Iterable[tuple[ChannelRecord, ev.ChannelInput]],
    ) -> None:
        """Tell the loaded channels of the restart and the current height.

        `undone` has the events of a reorg during the downtime. They are applied before the height, since
        depths depend on it.
        """
        # first, so that no channel drops an HTLC before channel_reestablish
        self.apply_all(self.by_id.values(), ev.NodeStarted(height))
        # held sessions first: another channel's disconnection may fail HTLCs upstream, and these must not
        # send that yet
        for node_id in sorted(self.by_peer, key=lambda peer: not held(peer)):
            self.apply_all(
                self.of_peer(node_id), ev.SessionHeld() if held(node_id) else ev.PeerDisconnected()
            )
        self.gone.clear()  # all peers are offline now, so none is dialled first
        for record, event in undone:
            self._apply_safely(record, event)
        self.apply_all(self.by_id.values(), ev.NewBlock(height))

    def resume_htlcs(self) -> None:
        """Process the received HTLCs that have no stored decision. This is the last step of a start."""
        for record in list(self.by_id.values()):
            for effect in unprocessed_htlcs(record.channel):
                self._decide_safely(record, effect)

    def _decide_safely(self, record: ChannelRecord, effect: fx.Effect) -> None:
        """Log and go on if an onion triggers a bug of ours, so that the node still starts."""
        try:
            self._interpret(record, (effect,))
        except Exception:
            log.exception("internal_error", channel=record.channel.channel_id.hex())

    def keys(self, key_index: int, remote_node_id: NodeId) -> ChannelKeys:
        return keys_with(self._seed, key_index, self._node_secret, remote_node_id)

    def new_keys(self, entropy: bytes, remote_node_id: NodeId) -> tuple[int, ChannelKeys]:
        """Derive new keys from 8 random bytes, so that no copy of the database reuses them."""
        index = random_key_index(entropy)
        return index, self.keys(index, remote_node_id)

    def add(self, channel: Channel, keys: ChannelKeys, key_index: int, effects: fx.Effects) -> ChannelRecord:
        """Register a new channel from `open_outgoing` or `open_incoming`, and run its effects."""
        record = ChannelRecord(channel, keys, key_index)
        self._enter(record)
        self._interpret(record, effects)
        return record

    def is_id_taken(self, channel_id: ChannelId) -> bool:
        """An id belongs to one channel for as long as any row has it."""
        return channel_id in self.by_id or channel_id in self._closed_ids

    def of_peer(self, node_id: NodeId) -> list[ChannelRecord]:
        return list(self.by_peer.get(node_id, {}).values())

    def availability(self, record: ChannelRecord) -> Availability:
        return availability(record.channel, self._offline_s(record))

    def _offline_s(self, record: ChannelRecord) -> float:
        return 0.0 if record.offline_since_s is None else self._now() - record.offline_since_s

    def has_funded_channel(self, node_id: NodeId) -> bool:
        """Whether the peer has a channel that is confirmed, zero-conf or opened by us."""
        channels = (record.channel for record in self.of_peer(node_id))
        return any(ch.is_opener or ch.depth or ch.is_zero_conf for ch in channels)

    def is_quiet(self, node_id: NodeId) -> bool:
        """Whether nothing is uncommitted in any of a peer's channels."""
        return all(record.channel.is_quiet for record in self.of_peer(node_id))

    def find(self, node_id: NodeId, channel_id: ChannelId) -> ChannelRecord | None:
        """A peer's channel by its permanent or temporary id; another peer's is not found."""
        return self.by_peer.get(node_id, {}).get(channel_id)

    def at(self, outpoint: Outpoint) -> ChannelRecord | None:
        """The channel that this output funds, or may come to fund."""
        return most_credible(self.by_id[each] for each in self._outpoints.at(outpoint) if each in self.by_id)

    def funded_by(self, txid: bytes) -> list[ChannelRecord]:
        """The channels that the transaction with this txid funds, or may come to fund."""
        return [self.by_id[each] for each in self._outpoints.funded_by(txid) if each in self.by_id]

    def channels_for_error(self, node_id: NodeId, channel_id: ChannelId) -> list[ChannelRecord]:
        """The channel that a peer's error is about, if there is one."""
        if (found := self.find(node_id, channel_id)) is not None:
            return [found]  # bolt1.error.one
        unsigned = (r for r in self.of_peer(node_id) if r.channel.phase in OPENING)
        return [record for record in unsigned if record.temporary_id == channel_id]  # bolt1.error.none

    # events

    def apply(self, record: ChannelRecord, event: ev.ChannelInput) -> fx.Effects:
        """Advance a channel by one event; its effects are queued, and returned for the caller to look at."""
        before = record.channel
        after, effects = step(before, event, record.keys, self._policy(record, event))
        if before.phase is ChannelLifecycle.FORGOTTEN:
            after, effects = before, tuple(each for each in effects if isinstance(each, LATE_EFFECTS))
        elif (
            after.phase is not before.phase
            and after.phase in RETIRED
            and not may_retire(before, event, after, record.keys, self.policy.close_depth)
        ):
            raise AssertionError("a channel ends only on the chain's evidence")
        if after.channel_id != before.channel_id and self._is_taken(after):
            # security: two channels never share an id or a funding output, so the step is discarded
            return self.apply(record, ev.AbandonOpening("this funding output is in use"))
        record.channel = after
        self.summary.step(record, before, after)
        if self.on_revoked is not None and before.revocations.shachain is not after.revocations.shachain:
            self.on_revoked(record, before)
        # rare; unchanged fields are the same objects, so identity is enough
        is_moved = (
            before.phase is not after.phase
            or before.spent is not after.spent
            or before.funding is not after.funding
            or before.revocations.has_log_gap is not after.revocations.has_log_gap
        )
        # a removed channel stays removed, whatever events it still gets
        if is_moved and after.channel_id in self.by_id:
            self._sort(record)
            if before.funding is not after.funding and before.phase is after.phase is ChannelLifecycle.NORMAL:
                self.tell(partial(self.delivery.funding_moved, record))
        if before.phase is not record.channel.phase:
            log.info("phase", channel=record.channel.channel_id.hex(), phase=record.channel.phase.value)
            self.tell(partial(self.delivery.phase_changed, record))
        self._interpret(record, effects)
        if is_moved or after.link is not before.link or record.offline_since_s is not None:
            self._note_absence(record, before)
        if after.link is not before.link and after.is_usable:
            self.tell(partial(self.decider.usable, record))
        if after.link is not before.link and after.link is PeerConnectivity.OFFLINE:
            self.gone[record.node_id] = None
        if before.quiescence is not after.quiescence or before.splicing is not after.splicing:
            self._note_pause(record, before)
        return effects

    def _is_taken(self, opened: Channel) -> bool:
        return self.is_id_taken(opened.channel_id) or any(map(self._outpoints.at, opened.funding_outpoints))

    def _note_absence(self, record: ChannelRecord, before: Channel) -> None:
        self.has_been_usable |= record.channel.is_usable
        if is_offline(record.channel):
            if record.offline_since_s is None:
                record.offline_since_s = self._now()
        elif record.offline_since_s is not None:
            previous, record.offline_since_s = availability(before, self._offline_s(record)), None
            if record.channel.is_usable:
                self.tell(partial(self.delivery.returned, record, previous))

    def _note_pause(self, record: ChannelRecord, before: Channel) -> None:
        after = record.channel
        if after.quiescence is None:
            self.quiescent.pop(record, None)
        else:
            self.quiescent.setdefault(record, self._journal.now_s)
        if before.is_paused and not after.is_paused and after.is_usable:
            self.tell(partial(self.decider.usable, record))
            self._journal.wake()  # our own payments search again after a commit

    def _policy(self, record: ChannelRecord, event: ev.ChannelInput) -> ChannelAcceptanceLimits:
        """The limits for this channel. The dust exposure limit is shared by all channels of a peer."""
        of_peer = self.by_peer.get(record.channel.remote_node_id)
        if of_peer is None or len(of_peer) < 2 or not isinstance(event, ev.Add | ev.MessageReceived):
            return self.policy
        others = (other.channel for other in of_peer.values() if other is not record)
        dust_msat = sum(max(ch.local_view.dust_msat, ch.remote_view.dust_msat) for ch in others)
        return replace(
            self.policy, max_dust_exposure_msat=max(0, self.policy.max_dust_exposure_msat - dust_msat)
        )

    def apply_all(self, records: Iterable[ChannelRecord], event: ev.ChannelInput) -> None:
        """Apply an event to many channels. A bug of ours in one does not keep it from the others."""
        for record in list(records):
            self._apply_safely(record, event)

    def _apply_safely(self, record: ChannelRecord, event: ev.ChannelInput) -> bool:
        try:
            self.apply(record, event)
        except Exception:
            # `step` is pure: where it raised, nothing has changed
            channel_id = record.channel.channel_id.hex()
            log.exception("internal_error", channel=channel_id, event_type=type(event).__name__)
            return False
        return True

    def tell(self, notification: Callable[[], None]) -> None:
        """Run a notification after the effects that are being queued, and never inside another one."""
        self._notifications.append(notification)
        if self._is_notifying:
            return
        self._is_notifying = True
        try:
            while self._notifications:
                self._notifications.popleft()()
        finally:
            self._is_notifying = False

    def _sign(self) -> None:
        """Before each commit, sign the channels' pending updates, those that waited longest first."""
        for record in reversed(list(islice(self._to_sign, MAX_SIGNING))):
            self._to_sign.pop(record, None)
            if not record.channel.wants_to_sign:
                continue
            if record.pacer.holds(record.channel, self._journal.now_s, partial(self._sign_soon, record)):
                continue
            if not self._apply_safely(record, ev.SignCommitment()):
                self.delivery.end_session(record.node_id, "internal error")
        if self._to_sign:
            self._journal.send(self._journal.wake)

    def _sign_soon(self, record: ChannelRecord) -> None:
        self._to_sign[record] = None
        self._journal.wake()

    # effects

    def _interpret(self, record: ChannelRecord, effects: fx.Effects) -> None:
        telling, self._is_notifying = self._is_notifying, True
        try:
            for effect in effects:
                self._run(record, effect)
        finally:
            self._is_notifying = telling
        if record not in self._to_sign and record.channel.wants_to_sign:
            self._sign_soon(record)
        if self._notifications and not telling:
            self.tell(_nothing)

    def _run(self, record: ChannelRecord, effect: fx.Effect) -> None:
        handler, journal = self.delivery, self._journal
        match effect:
            case fx.StoreChannel():
                if record.channel.phase is not ChannelLifecycle.FORGOTTEN:
                    journal.store(record)
            case fx.SendMessage(message):
                session = handler.session_of(record.node_id)
                if session is not None:
                    session.post(journal, message)
            case fx.HtlcLockedIn():
                self.tell(partial(self.decider.htlc_ready, record, effect))
            case fx.HtlcFulfilled():
                self.tell(partial(self.decider.htlc_fulfilled, record, effect))
            case fx.HtlcFailed() | fx.HtlcMalformed() | fx.HtlcDropped():
                self.tell(partial(self.decider.htlc_failed, record, effect))
            case fx.ReceivedHtlcRemoved():
                self.tell(partial(self.decider.htlc_settled, record, effect))
            case fx.CommandReply():
                journal.reply(partial(handler.replied, effect))
            case _:
                self._run_rare(record, effect)

    def _run_rare(self, record: ChannelRecord, effect: RareEffect) -> None:
        handler, journal = self.delivery, self._journal
        channel_id = record.channel.channel_id
        match effect:
            case fx.StoreRevocationLog(first, last, data):
                journal.write(REVOCATION_LOG.put, *RevocationLogRow(channel_id, last, first, data))
            case fx.AssignChannelId():
                self._identify(record, effect)
            case fx.ForgetChannel() | fx.ChannelFullyClosed():
                self._retire(record)
            case fx.DisconnectPeer(reason, backs_off):
                if backs_off and self.on_peer_fault is not None:
                    self.on_peer_fault(record.node_id, reason)
                else:
                    journal.send(partial(handler.end_session, record.node_id, reason))
            case fx.BuildFundingTx():
                handler.fund(record, effect)
            case fx.ReleaseFunding(tx):
                handler.release_funding(tx)
            case fx.Contribute() | fx.SignContribution() | fx.ReleaseContribution():
                self.contributor.run(record, effect)
            case fx.WatchFunding():
                journal.publish(partial(handler.watch_fundings, record))
            case fx.WatchFundings() | fx.SpliceSigned() | fx.SpliceAborted() | fx.FundingChanged():
                self._run_splice(record, effect)
            case fx.PublishTx(tx, why):
                journal.write(PUBLISHES.add, *BroadcastRow(txid_of(tx), tx, why))
                journal.publish(partial(handler.publish, tx, why))
            case fx.ChannelBecameReady():
                self.tell(partial(handler.ready, record))
            case fx.AnnounceChannel():
                self.tell(partial(handler.announced, record, effect))
            case fx.ForceClosed(reason):
                log.error("force_closed", channel=channel_id.hex(), reason=reason)
                self.tell(partial(handler.closed, record, reason))
            case fx.DataLossDetected(was_known):
                # only once stored: a deposed leader also sees its successor's splices and closes, and cannot commit
                remedy = "stop, and put the newest copy back if there is one"
                journal.publish(lambda: log.error("older_database", remedy=remedy))
                if not was_known:
                    self.tell(self.mark_database_stale)
                    handler.data_lost()
            case _:
                assert_never(effect)

    def _retire(self, record: ChannelRecord) -> None:
        """The one place that gives up a channel's rows and watches. `apply` has checked the evidence."""
        channel, journal = record.channel, self._journal
        if channel.phase not in RETIRED:
            raise AssertionError("a channel ends only on the chain's evidence")
        if self.by_id.get(channel.channel_id) is not record:
            return
        self._leave(record)
        if channel.phase is ChannelLifecycle.CLOSED:
            self._closed_ids.add(channel.channel_id)
            journal.store(record)
            journal.write(CLOSED.add, channel.channel_id, record.node_id)
        else:
            journal.discard(record)
            for sql in DELETE_UNFUNDED_CHANNEL:
                journal.write(sql, record.key_index)
        self.tell(partial(self.delivery.closed, record, channel.phase.value))

    def _run_splice(self, record: ChannelRecord, effect: fx.SpliceEffect) -> None:
        handler, channel = self.delivery, record.channel.channel_id.hex()
        match effect:
            case fx.WatchFundings():
                if self.by_id.get(record.channel.channel_id) is record:
                    self._sort(record)
                self._journal.publish(partial(handler.watch_fundings, record))
            case fx.SpliceSigned(funding):
                log.info("splice_signed", channel=channel, txid=funding.info.txid[::-1].hex())
                self.tell(partial(handler.splice_changed, record))
            case fx.SpliceAborted(reason):
                log.warning("splice_aborted", channel=channel, reason=reason)
                self.tell(partial(handler.splice_changed, record))
            case fx.FundingChanged(_, funding):
                log.info(
                    "funding_changed", channel=channel, txid=funding.info.txid[::-1].hex(), sat=funding.sat
                )
                self.tell(partial(handler.funding_changed, record, effect))
            case _:
                assert_never(effect)

    def mark_database_stale(self) -> None:
        """Treat every channel as outdated that has not been reestablished since our start."""
        waiting = (r for r in self.by_id.values() if r.channel.awaits_reestablish)
        self.apply_all((r for r in waiting if not r.channel.restart.is_old_copy), ev.DatabaseRestored())
        self.delivery.on_database_stale()

    def _enter(self, record: ChannelRecord) -> None:
        channel_id = record.channel.channel_id
        self._sort(record)
        self.summary.update(record, record.channel)
        self.by_id[channel_id] = record
        self.by_peer.setdefault(record.node_id, {})[channel_id] = record

    def _sort(self, record: ChannelRecord) -> None:
        channel = record.channel
        self.moved[channel.channel_id] = None
        self._outpoints.set(channel.channel_id, channel.funding_outpoints)
        if channel.spent is not None or channel.phase is ChannelLifecycle.FORCE_CLOSED:
            self.closing[channel.channel_id] = record
        else:
            self.closing.pop(channel.channel_id, None)
        if channel.revocations.has_log_gap and channel.phase not in ENDED:
            self.with_log_gap[channel.channel_id] = None
        else:
            self.with_log_gap.pop(channel.channel_id, None)

    def _leave(self, record: ChannelRecord) -> None:
        channel_id = record.channel.channel_id
        self.moved[channel_id] = None
        self._outpoints.set(channel_id, ())
        self.closing.pop(channel_id, None)
        self.summary.remove(record)
        self.by_id.pop(channel_id, None)
        self._to_sign.pop(record, None)
        self.quiescent.pop(record, None)
        peers = self.by_peer.get(record.node_id, {})
        peers.pop(channel_id, None)
        if not peers:
            self.by_peer.pop(record.node_id, None)

    def _identify(self, record: ChannelRecord, effect: fx.AssignChannelId) -> None:
        """The permanent id replaces the temporary one."""
        self.by_id.pop(effect.temporary_channel_id, None)
        self._outpoints.set(effect.temporary_channel_id, ())
        self.by_peer[record.node_id].pop(effect.temporary_channel_id, None)
        self._enter(record)


def most_credible(records: Iterable[ChannelRecord]) -> ChannelRecord | None:
    """Of channels that name one transaction. Until a peer's funding confirms, it may have named any output."""
    return min(records, key=lambda record: record.channel.is_pending_inbound, default=None)


def _nothing() -> None:
    """A notification that only drains the queue."""
