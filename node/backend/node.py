"""Builds the parts of a backend, in dependency order. `lifecycle` says when each loads, resumes and runs."""

import asyncio
from functools import partial
from typing import NamedTuple

from node.backend import features
from node.backend.books.allowance import SpendingAllowance
from node.backend.books.books import Accounting
from node.backend.books.idempotency import IdempotencyKeys
from node.backend.books.segments import ForwardSegments
from node.backend.chain.bitcoind.chain_client import ChainClient
from node.backend.chain.chain_service import ChainService
from node.backend.chain.splicer import Splicer
from node.backend.chain.wallet import reserve
from node.backend.chain.wallet.choice import WalletSelector, note_new_seed
from node.backend.chain.wallet.interface import OnChainWallet
from node.backend.chain.wallet.migration import WalletMigrator
from node.backend.chain.watch.chain_watcher import ChainNotifications
from node.backend.channels.channels import ChannelRegistry
from node.backend.channels.openings import ChannelOpener
from node.backend.channels.revocation_log_audit import RevocationLogAudit
from node.backend.channels.revocation_log_pruner import RevocationLogPruner
from node.backend.graph.announcer import Announcer
from node.backend.graph.graph_ages import GraphLagTracker
from node.backend.graph.graph_events import GraphEvents
from node.backend.graph.graph_service import GraphService
from node.backend.graph.incoming import IncomingGossip
from node.backend.graph.public_outputs import PublicFundingSource
from node.backend.link.greeting import LinksAwaitingHello
from node.backend.link.shared_limits import SharedLimits
from node.backend.link.traffic import TrafficHistory
from node.backend.listeners import ChannelListener
from node.backend.lsp.lsp import Lsp
from node.backend.maintenance import MaintenanceSwitch
from node.backend.members.membership import ClusterMembership
from node.backend.offers.offers import Bolt12Service
from node.backend.payments.blinded_invoices import BlindedInvoiceIssuer
from node.backend.payments.interceptor import HtlcInterceptor
from node.backend.payments.mission_control import MissionControlStore
from node.backend.payments.pathfinding import RouteFinder
from node.backend.payments.receiving import PaymentReceiver
from node.backend.payments.searches import RouteSearchQueue
from node.backend.payments.sending import PaymentSender
from node.backend.peers.acceptor import ChannelAcceptor
from node.backend.peers.bootstrap import PeerBootstrap
from node.backend.peers.checkpoints import SessionCheckpoints
from node.backend.peers.dialler import Dialler
from node.backend.peers.frontend_choice import dialling
from node.backend.peers.handlers import PeerMessageHandlers
from node.backend.peers.message_paths import OnionMessagePaths
from node.backend.peers.messenger import OnionMessenger
from node.backend.peers.switchboard import Switchboard
from node.backend.peers.uptime import UptimeRecorder
from node.backend.recovery.recovery import ChannelRecovery
from node.backend.redundancy import RedundancyMonitor
from node.backend.relay.circuits import CircuitMap
from node.backend.relay.htlcs import HtlcSwitch
from node.backend.settings import NodeSettings
from node.backend.start_checks import start_check
from node.backend.store import identity
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.succession import Succession
from node.backend.towers.dialler import TowerDialler
from node.backend.towers.towers import TowerClient
from node.backend.waits.monitor import WaitMonitor
from node.channel.parameters import ChannelAcceptanceLimits
from node.config.model import BackendConfig
from node.config.peers import parse_peers
from node.crypto.derivation import node_secret
from node.crypto.keys import public_key
from node.crypto.signmessage import sign_node_message, sign_raw_message
from node.errors import FatalError
from node.gossip.graph import NetworkGraph
from node.pathfinding.topology import RoutingGraph
from node.payment.usable_paths import with_usable_paths
from node.runtime.diagnosis.clock import BLOCK_TIME_ERROR_S
from node.runtime.diagnosis.host import HostMonitor
from node.runtime.handshakes import HandshakeWorker
from node.runtime.runtime import Runtime
from node.wire.ids import NodeId


class BlockTime(NamedTuple):
    """The tip's timestamp, as a witness of the time."""

    time_s: int
    seen_s: float  # monotonic
    is_new: bool  # it was mined while we followed the chain


class Node:
    """Every part of a backend. A constructor is given only parts that exist already, and nothing runs yet.

    Events flow the other way, to parts that are built later: `_set_handlers` names all of those.
    """

    def __init__(
        self,
        runtime: Runtime,
        config: BackendConfig,
        client: ChainClient,
        store: Store,
        version: str,
        hints: ChainNotifications | None,
        seed: bytes,
        *,
        is_new_seed: bool,
        host: HostMonitor | None = None,
    ) -> None:
        """Raises Refused."""
        self.runtime = runtime
        self.host = host or HostMonitor()
        self.last_block: BlockTime | None = None
        self.client = client
        self.store = store
        self.version = version
        self.epoch = store.epoch
        self.stop_requested = asyncio.Event()
        self.waits_for = ""  # before it has started
        self._secret = node_secret(seed)
        self.node_id = NodeId(public_key(self._secret))
        self.journal = Journal(runtime, store)
        self.settings = NodeSettings(
            runtime,
            self.journal,
            store,
            config,
            seed,
            self.reconfigure,
            start_check(client),
            is_new_seed=is_new_seed,
        )
        config = self.config = self.settings.in_force  # replaced when a setting changes
        self.chain_hash = identity.CHAIN_HASHES[config.network]
        self.invoice_network = identity.INVOICE_NETWORKS[config.network]
        self._features = features.offered(is_lsp=bool(config.lsp.protocols))
        self._features |= features.configured(config.features)
        self.features = self._features.to_bytes()
        self.dialling = dialling(config.tor)
        # The journal runs its commit hooks in the order in which their parts are built: channels sign first.
        self._build_books()
        self._build_channels(seed)
        self._build_chain(seed, hints, is_new_seed=is_new_seed)
        self._build_graph()
        self._build_peers()
        self._build_payments()
        self._build_services(seed)
        self.succession = Succession(
            runtime,
            store,
            self.settings,
            self.switchboard,
            self.membership,
            client,
            seed,
            self._chain_failure,
            lambda: self.host,
        )
        self._set_handlers()

    def _build_books(self) -> None:
        runtime, journal, allowed = self.runtime, self.journal, self.config.allowance
        self.books = Accounting(runtime.now, journal)
        self.allowance = SpendingAllowance(runtime.now, journal, allowed.per_payment_sat, allowed.per_day_sat)
        self.segments = ForwardSegments(runtime, journal, self.books.totals)
        self.idempotency = IdempotencyKeys(runtime, journal, self.store)

    def _build_channels(self, seed: bytes) -> None:
        policy = ChannelAcceptanceLimits(
            max_dust_exposure_msat=self.config.channels.max_dust_exposure_msat,
            max_dust_limit_sat=self.config.channels.max_peer_dust_limit_sat,
            max_push_ppm=identity.MAX_PUSH_PPM[self.config.network],
        )
        self.channels = ChannelRegistry(
            self.journal, identity.channel_seed(seed), self._secret, policy, self.runtime.now
        )
        self.circuits = CircuitMap(self.journal)
        self.revocation_pruner = RevocationLogPruner(self.journal)
        self.revocation_audit = RevocationLogAudit(self.runtime, self.journal, self.channels)

    def _build_chain(self, seed: bytes, hints: ChainNotifications | None, *, is_new_seed: bool) -> None:
        runtime, journal, channels, config = self.runtime, self.journal, self.channels, self.config
        client, store, reserve_sat = self.client, self.store, partial(reserve.wanted_sat, channels)
        self.wallets = WalletSelector(
            runtime, journal, config, client, store, seed, reserve_sat, is_new_seed=is_new_seed
        )
        if is_new_seed and self.wallets.kind == "builtin":
            note_new_seed(store, self.node_id)
        self.chain = ChainService(
            runtime, journal, channels, client, hints, store, self.wallets, self.circuits.paired_htlc, config
        )
        self.migration = WalletMigrator(journal, channels, client, self.wallets, self.chain, config.network)
        depth = config.channels.minimum_depth or identity.MINIMUM_DEPTH[config.network]
        self.openings = ChannelOpener(
            runtime, journal, channels, self._features, config.channels, self.chain_hash, depth, self.chain
        )
        self.splicer = Splicer(runtime, channels, self.openings, self.chain)
        self.openings.dual.config = config.dual_funding
        self.openings.set_admission(config.admission.rules)

    def _build_graph(self) -> None:
        runtime, journal, channels, config = self.runtime, self.journal, self.channels, self.config
        self.graph = NetworkGraph(self.chain_hash)
        self.graph_ages = GraphLagTracker()
        self.pathfinding = RouteFinder(self.graph, channels, self.node_id, runtime.now)
        outputs = self.public_outputs = PublicFundingSource(
            self.graph, self.node_id, self.chain, assumes_valid=config.assume_channels_valid
        )
        events = GraphEvents(self.books.events, self.graph, self._funding_txid)
        self.graph_service = GraphService(
            runtime, journal, self.graph, outputs, self.node_id, self.pathfinding, outputs, events
        )
        self.announcer = Announcer(
            runtime, journal, channels, self.graph_service, config, self._secret, self.node_id, self._features
        )

    def _build_peers(self) -> None:
        runtime, journal, channels, config = self.runtime, self.journal, self.channels, self.config
        self.handshakes = HandshakeWorker(
            runtime, self._secret, config.handshakes_per_s, elsewhere=config.handshakes == "frontend"
        )
        self.checkpoints = SessionCheckpoints(journal, channels, self._features)
        self.switchboard = Switchboard(
            runtime,
            journal,
            self.books.events,
            channels,
            self.checkpoints,
            self._features,
            max_strangers=config.channels.max_peers_without_channels,
            dialling=self.dialling,
            node_id=self.node_id,
        )
        self.acceptor = ChannelAcceptor(
            runtime,
            journal,
            self.openings,
            self.checkpoints,
            self.switchboard.session_of,
            lambda: self.config.admission,
        )
        self.shared_limits = SharedLimits(config.limits, self.switchboard.links)
        self.gossip = IncomingGossip(runtime, self.graph_service, self.announcer, self.shared_limits)
        self.dialler = Dialler(
            runtime, journal, self.switchboard, channels, self.handshakes, self.graph, self._reconnects
        )
        self._configure_peers()
        self.bootstrap = PeerBootstrap(
            runtime,
            self.node_id,
            self.switchboard,
            channels,
            self.handshakes,
            lambda: self.config,
            self.graph,
        )
        self.awaiting_hello = LinksAwaitingHello()
        self.searches = RouteSearchQueue(runtime)
        ways = OnionMessagePaths(
            runtime,
            self.node_id,
            self.graph,
            self._topology,
            channels,
            self.switchboard,
            self.dialler,
            self.handshakes,
            self.announcer.channel_of,
            self.announcer.shortlist,
            dials_private_addresses=config.network == "regtest",
        )
        self.messenger = OnionMessenger(runtime, journal, self._secret, self.node_id, config.limits, ways)

    def _build_payments(self) -> None:
        runtime, journal, channels, announcer = self.runtime, self.journal, self.channels, self.announcer
        self.htlcs = HtlcSwitch(
            channels,
            journal,
            self.books,
            self._secret,
            announcer.lookup,
            self.switchboard.is_reconnecting,
            self.chain,
            self.circuits,
        )
        self.receiving = PaymentReceiver(
            runtime,
            journal,
            self.books,
            self.htlcs,
            announcer,
            self._secret,
            self.node_id,
            self.invoice_network,
            BlindedInvoiceIssuer(runtime, channels, self.graph, announcer, self._secret, self.node_id),
            keep_expired_s=lambda: self.config.keep_expired_invoices_s,
        )
        self.sending = PaymentSender(
            runtime,
            journal,
            self.books,
            channels,
            self.htlcs,
            self.pathfinding,
            self.searches,
            announcer.channel_of,
            announcer.short_channel_id,
            lambda payment: with_usable_paths(payment, self._secret, self.messenger.ways),
        )
        self.mission_control = MissionControlStore(journal, self.pathfinding.liquidity, self.sending.history)
        self.maintenance = MaintenanceSwitch(
            journal, channels, announcer, self.switchboard, self.htlcs, self.sending, self.openings
        )
        self.interceptor = HtlcInterceptor(runtime, journal, self.htlcs, self.receiving)

    def _build_services(self, seed: bytes) -> None:
        runtime, journal, channels, config = self.runtime, self.journal, self.channels, self.config
        self.offers = Bolt12Service(
            runtime,
            journal,
            self.store,
            self.books,
            self.receiving,
            self.sending,
            self.messenger,
            channels,
            self.graph,
            self._secret,
            self.chain.health.check_htlcs,
        )
        self.lsp = Lsp(
            runtime,
            journal,
            config,
            self._secret,
            channels,
            self.books.events,
            self.switchboard,
            self.openings,
            self.splicer,
            self.announcer,
            self.htlcs,
            self.receiving,
            self.client,
            self.chain,
        )
        self.membership = ClusterMembership(
            runtime, journal, config, seed, self.node_id, self.switchboard.links, self.host
        )
        self.recovery = ChannelRecovery(
            runtime,
            journal,
            channels,
            self.dialler,
            self.chain,
            config,
            identity.backup_secret(seed),
            self.node_id,
            self.chain_hash,
            self.membership.offer_backup,
        )
        dialler, members = TowerDialler(runtime, config, seed, self.chain_hash), self.membership.towers
        self.towers = TowerClient(
            runtime, journal, self.store, channels, dialler, lambda: self.chain.shutdown_script, members
        )
        self.redundancy = RedundancyMonitor(
            runtime,
            self.store,
            self.switchboard,
            self.node_id,
            lambda: self.announcer.addresses,
            config.network,
        )
        self.traffic = TrafficHistory(runtime.monotonic, self.switchboard.links)
        # last of those with commit hooks: its rows join only a transaction that has others
        self.uptime = UptimeRecorder(runtime, journal, channels, self._is_connected, self._is_reachable)
        self.waits = WaitMonitor(self)

    def _set_handlers(self) -> None:
        delivery = ChannelListener(
            self.journal,
            self.channels,
            self.books.events,
            self.switchboard,
            self.openings,
            self.announcer,
            self.revocation_pruner,
            self.chain,
            self.wallets,
            self.offers,
            self.recovery.backups,
            self.towers,
            self.uptime,
            lambda peer: self.sending.channel_returned(peer, self.node_id),
        )
        self.migration.set_handlers(tower_payouts=self.towers.payouts)
        self.channels.set_handlers(delivery, decider=self.htlcs)
        self.channels.contributor = self.chain.contributions
        self.switchboard.set_handlers(
            PeerMessageHandlers(self.acceptor, self.gossip, self.recovery.peer_storage, self.messenger)
        )
        self.switchboard.sync_request = self.gossip.sync_request
        self.htlcs.set_handlers(payee=self.receiving, payer=self.sending, provider=self.lsp)
        self.switchboard.refuses_peer = self.maintenance.refuses_peer
        self.switchboard.on_connected = self.uptime.connected
        self.switchboard.on_disconnected = self.uptime.disconnected
        self.receiving.set_handlers(bolt12=self.offers)
        self.settings.set_handlers(backups=self.recovery.backups)

    async def _topology(self) -> RoutingGraph:
        await self.searches.result(self.pathfinding.refreshing())
        return self.pathfinding.topology()

    def _funding_txid(self, short_channel_id: int) -> bytes | None:
        """Of a public channel. Our own may be announced before it is looked up."""
        if (txid := self.chain.public.funding_txid(short_channel_id)) is not None:
            return txid
        channel_id = self.announcer.channel_of(short_channel_id)
        record = None if channel_id is None else self.channels.by_id.get(channel_id)
        if record is None or record.channel.short_channel_id != short_channel_id:
            return None
        return record.channel.funded.funding.txid

    def _configure_peers(self) -> None:
        """Without this node, so that several nodes can share one list."""
        peers = parse_peers(self.config.peers)
        peers.pop(self.node_id, None)
        self.dialler.configure(peers)

    def _chain_failure(self) -> str:
        return self.waits_for or self.chain.failure or ""

    def _is_connected(self, node_id: NodeId) -> bool:
        return self.switchboard.session_of(node_id) is not None

    def _is_reachable(self) -> bool:
        """Whether a peer that is offline now has only itself to blame."""
        is_stopped = self.maintenance.is_on or self.stop_requested.is_set() or bool(self.journal.failure)
        return bool(self.switchboard.links) and not is_stopped

    def _reconnects(self) -> bool:
        return self.config.reconnect and not self.stop_requested.is_set()

    def reconfigure(self, config: BackendConfig) -> None:
        """Put the keys of `settings.LIVE` into force."""
        self.config = config
        self.allowance.configure(config.allowance.per_payment_sat, config.allowance.per_day_sat)
        self.openings.configure(config.channels)
        self.openings.set_admission(config.admission.rules)
        self.openings.dual.config = config.dual_funding
        self._configure_peers()
        self.lsp.configure(config)
        self.towers.configure(config)
        self.chain.stress.configure(config.stress)
        self.chain.htlc_limit.configure(config.exposure)
        self.recovery.backups.configure(config.channel_backup)
        self.announcer.configure(config, self.switchboard.session_of)
        if (wanted := dialling(config.tor)) != self.dialling:
            self.dialling = self.switchboard.dialling = wanted
            for link in self.switchboard.links.values():
                link.dial_by(wanted)

    def note_block_time(self, time_s: int, *, is_new: bool) -> None:
        self.last_block = BlockTime(time_s, self.runtime.monotonic(), is_new)
        self.host.witness(time_s, BLOCK_TIME_ERROR_S)

    @property
    def wallet(self) -> OnChainWallet:
        return self.wallets.current

    def sign_text(self, text: str | bytes, *, single_hash: bool = False) -> str:
        return sign_node_message(self._secret, text, single_hash=single_hash)

    def sign_bytes(self, message: bytes) -> bytes:
        return sign_raw_message(self._secret, message)

    def may_speak(self) -> bool:
        """Whether this backend is the leader, and so may send."""
        try:
            return self.store.leads()
        except FatalError:
            return False
