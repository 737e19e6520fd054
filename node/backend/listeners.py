"""Dispatches channel and chain events to the parts of the backend that act on them."""

from collections.abc import Callable, Collection

from node.backend.books.events import EventBus
from node.backend.books.splices import note_splice
from node.backend.chain.chain_service import ChainService
from node.backend.chain.wallet.choice import WalletSelector
from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.channels.openings import ChannelOpener
from node.backend.channels.revocation_log_pruner import RevocationLogPruner
from node.backend.graph.announcer import Announcer
from node.backend.graph.graph_service import GraphService
from node.backend.offers.offers import Bolt12Service
from node.backend.peers.switchboard import Switchboard
from node.backend.peers.uptime import UptimeRecorder
from node.backend.recovery.static_backups import StaticBackupWriter
from node.backend.relay.htlcs import HtlcSwitch
from node.backend.store.journal import Journal
from node.backend.towers.towers import TowerClient
from node.channel import effects as fx
from node.channel.availability import Availability
from node.channel.model import ChannelLifecycle
from node.wire.ids import NodeId


class ChannelListener:
    """Implements `channels.ChannelEffectHandler`."""

    def __init__(
        self,
        journal: Journal,
        channels: ChannelRegistry,
        events: EventBus,
        switchboard: Switchboard,
        openings: ChannelOpener,
        announcer: Announcer,
        past: RevocationLogPruner,
        chain: ChainService,
        wallets: WalletSelector,
        offers: Bolt12Service,
        backups: StaticBackupWriter,
        towers: TowerClient,
        uptime: UptimeRecorder,
        wake_payments: Callable[[NodeId], None] = lambda _: None,
    ) -> None:
        self._journal = journal
        self._channels = channels
        self._events = events
        self._switchboard = switchboard
        self._openings = openings
        self._announcer = announcer
        self._past = past
        self._chain = chain
        self._wallets = wallets
        self._offers = offers
        self._backups = backups
        self._towers = towers
        self._uptime = uptime
        self._wake_payments = wake_payments
        self.session_of = switchboard.session_of
        self.end_session = switchboard.end_session

    def fund(self, record: ChannelRecord, effect: fx.BuildFundingTx) -> None:
        self._openings.fund(record, effect)

    def release_funding(self, tx: bytes) -> None:
        self._chain.release_funding(tx)

    def watch_fundings(self, record: ChannelRecord) -> None:
        self._chain.watches.sync(record)

    def splice_changed(self, record: ChannelRecord) -> None:
        self._events.emit("channel", record)

    def funding_changed(self, record: ChannelRecord, effect: fx.FundingChanged) -> None:
        note_splice(self._journal, record.channel, effect.previous, effect.funding)
        self._uptime.note_short_ids(record)
        self._announcer.spliced(record, self._switchboard.session_of(record.node_id))
        self._events.emit("channel", record)

    def publish(self, tx: bytes, why: str) -> None:
        self._chain.publish(tx, why)

    def replied(self, reply: fx.CommandReply) -> None:
        self._openings.replied(reply)

    def phase_changed(self, record: ChannelRecord) -> None:
        self._events.emit("channel", record)
        if (fees := self._openings.take_fees(record)) is not None:
            self._announcer.own_policies.set(record.channel.channel_id, fees)
        self._announcer.phase_changed(record)
        self._uptime.phase_changed(record)
        if record.channel.phase is ChannelLifecycle.DATA_LOSS:
            for outpoint in record.channel.funding_outpoints:
                self._chain.publisher.forget(outpoint, record.channel.channel_id)  # it may be revoked

    def claimable(self) -> None:
        self._chain.sweeper.look()

    def ready(self, record: ChannelRecord) -> None:
        self._switchboard.has_channel(record.node_id)
        self._announcer.ready(record, self._switchboard.session_of(record.node_id))
        if record.channel.is_zero_conf:  # the payment that it was opened for waits
            self._channels.decider.usable(record)

    def funding_moved(self, record: ChannelRecord) -> None:
        self._announcer.index(record)
        self._uptime.note_short_ids(record)

    def returned(self, record: ChannelRecord, before: Availability) -> None:
        if before is Availability.GONE:
            self._announcer.returned(record, self._switchboard.session_of(record.node_id))
        self._announcer.shortlist.consider(record)
        self._wake_payments(record.node_id)

    def announced(self, record: ChannelRecord, effect: fx.AnnounceChannel) -> None:
        self._announcer.announced(record, effect)
        if record.channel.short_channel_id is not None:
            self._chain.watch_public(record.channel.short_channel_id)

    def closed(self, record: ChannelRecord, reason: str) -> None:
        self._announcer.forget(record)
        if record.channel.channel_id not in self._channels.by_id:
            self._chain.forget(record)
            self._past.closed(record)
            self._towers.closed(record)
            self._switchboard.left(record.node_id)

    def data_lost(self) -> None:
        self._backups.pause()

    def on_database_stale(self) -> None:
        self._backups.note_rollback()
        self._offers.refunding.mark_database_stale()
        self._wallets.distrust()
        self._towers.distrust()


class ChainListener:
    """Implements `chain_service.ChainHandler`."""

    def __init__(
        self,
        events: EventBus,
        htlcs: HtlcSwitch,
        keeper: GraphService,
        wake_migration: Callable[[], None],
        on_block_time: Callable[[int], None],
    ) -> None:
        self._on_block_time = on_block_time
        self._wake_migration = wake_migration
        self._events = events
        self._htlcs = htlcs
        self._keeper = keeper

    def tip(self, height: int, time_s: int | None) -> None:
        if time_s is not None:
            self._on_block_time(time_s)
        self._events.emit("block", height)
        self._htlcs.reach(height)
        self._keeper.retry_early_announcements()
        self._keeper.prune(height, time_s)
        self._wake_migration()

    def caught_up(self, unread: Collection[object]) -> None:
        self._htlcs.caught_up(unread)

    def public_spent(self, short_channel_id: int, height: int | None) -> None:
        self._keeper.spent(short_channel_id, height)

    def public_spliced(self, short_channel_id: int, height: int) -> None:
        self._keeper.spent(short_channel_id, height, may_be_splice=True)
