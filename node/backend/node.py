"""Builds the parts of a backend, in dependency order. `lifecycle` says when each loads, resumes and runs."""

import asyncio
from functools import partial

from node.backend import features
from node.backend.books.allowance import Allowance
from node.backend.books.books import Books
from node.backend.books.idempotency import Once
from node.backend.chain.bitcoind.chain_client import ChainClient
from node.backend.chain.channels_on_chain import ChannelsOnChain
from node.backend.chain.wallet import reserve
from node.backend.chain.wallet.choice import Wallets, note_new_seed
from node.backend.chain.wallet.interface import Wallet
from node.backend.chain.wallet.migration import Migration
from node.backend.chain.watch.chain_watcher import Hints
from node.backend.channels.channels import Channels
from node.backend.channels.openings import Openings
from node.backend.channels.past import Past
from node.backend.deliveries import ChannelNews
from node.backend.graph.announcer import Announcer
from node.backend.graph.graph_ages import GraphAges
from node.backend.graph.graph_keeper import GraphKeeper
from node.backend.graph.incoming import IncomingGossip
from node.backend.graph.public_outputs import PublicOutputs
from node.backend.link.greeting import Callers
from node.backend.link.shared_limits import SharedLimits
from node.backend.lsp.lsp import Lsp
from node.backend.members.membership import Membership
from node.backend.offers.offers import Offers
from node.backend.payments.blinded_invoices import BlindedInvoices
from node.backend.payments.intercepting import Intercepting
from node.backend.payments.learned import Learned
from node.backend.payments.pathfinding import Pathfinding
from node.backend.payments.receiving import Receiving
from node.backend.payments.searches import Searches
from node.backend.payments.sending import Sending
from node.backend.peers.checkpoints import Checkpoints
from node.backend.peers.dialler import Dialler
from node.backend.peers.handlers import Handlers
from node.backend.peers.message_ways import MessageWays
from node.backend.peers.messenger import Messenger
from node.backend.peers.placing import dialling
from node.backend.peers.switchboard import Switchboard
from node.backend.recovery.recovery import Recovery
from node.backend.relay.circuits import Circuits
from node.backend.relay.htlcs import Htlcs
from node.backend.settings import Settings
from node.backend.store import identity
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.waits.monitor import WaitMonitor
from node.channel.parameters import Policy
from node.crypto.derivation import node_secret
from node.crypto.keys import public_key
from node.crypto.signmessage import sign_text
from node.errors import Ended
from node.gossip.graph import Graph
from node.pathfinding.topology import Topology
from node.payment.blinded_order import with_usable_paths
from node.runtime.config.model import BackendConfig
from node.runtime.handshakes import Handshakes
from node.runtime.runtime import Runtime
from node.wire.ids import NodeId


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
        hints: Hints | None,
        seed: bytes,
        *,
        is_new_seed: bool,
    ) -> None:
        """Raises Refused."""
        self.runtime = runtime
        self.client = client
        self.store = store
        self.version = version
        self.epoch = store.epoch
        self.stop_requested = asyncio.Event()
        self._secret = node_secret(seed)
        self.node_id = NodeId(public_key(self._secret))
        self.journal = Journal(runtime, store)
        self.settings = Settings(runtime, self.journal, store, config, seed, self.reconfigure)
        config = self.config = self.settings.in_force  # replaced when a setting changes
        self.chain_hash = identity.CHAIN_HASHES[config.network]
        self.invoice_network = identity.INVOICE_NETWORKS[config.network]
        self._features = features.offered(is_lsp=bool(config.lsp.protocols))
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
        self._set_handlers()

    def _build_books(self) -> None:
        runtime, journal, allowed = self.runtime, self.journal, self.config.allowance
        self.books = Books(runtime.now, journal)
        self.allowance = Allowance(runtime.now, journal, allowed.per_payment_sat, allowed.per_day_sat)
        self.once = Once(runtime, journal, self.store)

    def _build_channels(self, seed: bytes) -> None:
        policy = Policy(
            max_dust_exposure_msat=self.config.channels.max_dust_exposure_msat,
            max_push_ppm=identity.MAX_PUSH_PPM[self.config.network],
        )
        self.channels = Channels(self.journal, identity.channel_seed(seed), self._secret, policy)
        self.circuits = Circuits(self.journal)
        self.past = Past(self.journal)

    def _build_chain(self, seed: bytes, hints: Hints | None, *, is_new_seed: bool) -> None:
        runtime, journal, channels, config = self.runtime, self.journal, self.channels, self.config
        client, store, reserve_sat = self.client, self.store, partial(reserve.wanted_sat, channels)
        self.wallets = Wallets(
            runtime, journal, config, client, store, seed, reserve_sat, is_new_seed=is_new_seed
        )
        if is_new_seed and self.wallets.kind == "builtin":
            note_new_seed(store, self.node_id)
        self.chain = ChannelsOnChain(
            runtime, journal, channels, client, hints, store, self.wallets, self.circuits.tied_to, config
        )
        self.migration = Migration(journal, channels, client, self.wallets, self.chain, config.network)
        depth = config.channels.minimum_depth or identity.MINIMUM_DEPTH[config.network]
        self.openings = Openings(
            runtime, journal, channels, self._features, config.channels, self.chain_hash, depth, self.chain
        )

    def _build_graph(self) -> None:
        runtime, journal, channels, config = self.runtime, self.journal, self.channels, self.config
        self.graph = Graph(self.chain_hash)
        self.graph_ages = GraphAges()
        self.pathfinding = Pathfinding(self.graph, channels, self.node_id, runtime.now)
        outputs = PublicOutputs(
            self.graph, self.node_id, self.chain, assumes_valid=config.assume_channels_valid
        )
        self.keeper = GraphKeeper(
            runtime, journal, self.graph, outputs, self.node_id, self.pathfinding, outputs
        )
        self.announcer = Announcer(
            runtime, journal, channels, self.keeper, config, self._secret, self.node_id, self._features
        )

    def _build_peers(self) -> None:
        runtime, journal, channels, config = self.runtime, self.journal, self.channels, self.config
        self.handshakes = Handshakes(
            runtime, self._secret, config.handshakes_per_s, elsewhere=config.handshakes == "frontend"
        )
        self.checkpoints = Checkpoints(journal, channels)
        self.switchboard = Switchboard(
            runtime,
            journal,
            self.books.events,
            channels,
            self.checkpoints,
            self._features,
            max_strangers=config.channels.max_peers_without_channels,
            dialling=self.dialling,
        )
        self.shared_limits = SharedLimits(config.limits, self.switchboard.links)
        self.gossip = IncomingGossip(runtime, self.keeper, self.announcer, self.shared_limits)
        self.dialler = Dialler(
            runtime, journal, self.switchboard, channels, self.handshakes, self.graph, self._reconnects
        )
        self.callers = Callers()
        self.searches = Searches(runtime)
        ways = MessageWays(
            runtime,
            self.node_id,
            self.graph,
            self._topology,
            channels,
            self.switchboard,
            self.dialler,
            self.handshakes,
            self.announcer.channel_of,
            dials_private_addresses=config.network == "regtest",
        )
        self.messenger = Messenger(runtime, journal, self._secret, self.node_id, config.limits, ways)

    def _build_payments(self) -> None:
        runtime, journal, channels, announcer = self.runtime, self.journal, self.channels, self.announcer
        self.htlcs = Htlcs(
            channels,
            journal,
            self.books,
            self._secret,
            announcer.lookup,
            self.switchboard.is_expected,
            self.chain,
            self.circuits,
        )
        self.receiving = Receiving(
            runtime,
            journal,
            self.books,
            self.htlcs,
            announcer,
            self._secret,
            self.node_id,
            self.invoice_network,
            BlindedInvoices(runtime, channels, self.graph, announcer, self._secret, self.node_id),
            keep_expired_s=lambda: self.config.keep_expired_invoices_s,
        )
        self.sending = Sending(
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
        self.learned = Learned(journal, self.pathfinding.liquidity, self.sending.history)
        self.intercepting = Intercepting(runtime, journal, self.htlcs, self.receiving)

    def _build_services(self, seed: bytes) -> None:
        runtime, journal, channels, config = self.runtime, self.journal, self.channels, self.config
        self.offers = Offers(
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
            self.chain.outlook.check_htlcs,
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
            self.announcer,
            self.htlcs,
            self.receiving,
            self.client,
            self.chain,
        )
        self.membership = Membership(runtime, journal, config, seed, self.node_id, self.switchboard.links)
        self.recovery = Recovery(
            runtime,
            journal,
            self.store,
            channels,
            self.dialler,
            self.chain,
            config,
            identity.backup_secret(seed),
            self.node_id,
            self.chain_hash,
            self.membership.offer_backup,
        )
        self.waits = WaitMonitor(self)

    def _set_handlers(self) -> None:
        delivery = ChannelNews(
            self.channels,
            self.books.events,
            self.switchboard,
            self.openings,
            self.announcer,
            self.past,
            self.chain,
            self.wallets,
            self.offers,
            self.recovery.backups,
        )
        self.channels.set_handlers(delivery, decider=self.htlcs)
        self.switchboard.set_handlers(
            Handlers(self.openings, self.gossip, self.recovery.depot, self.messenger)
        )
        self.htlcs.set_handlers(payee=self.receiving, payer=self.sending, provider=self.lsp)
        self.receiving.set_handlers(bolt12=self.offers)

    async def _topology(self) -> Topology:
        await self.searches.result(self.pathfinding.refreshing())
        return self.pathfinding.topology()

    def _reconnects(self) -> bool:
        return self.config.reconnect and not self.stop_requested.is_set()

    def reconfigure(self, config: BackendConfig) -> None:
        """Put the keys of `settings.LIVE` into force."""
        self.config = config
        self.allowance.configure(config.allowance.per_payment_sat, config.allowance.per_day_sat)
        self.openings.configure(config.channels)
        self.lsp.configure(config)
        self.chain.stress.configure(config.stress)
        self.recovery.backups.configure(config.channel_backup)
        self.announcer.configure(config, self.switchboard.session_of)
        if (wanted := dialling(config.tor)) != self.dialling:
            self.dialling = self.switchboard.dialling = wanted
            for link in self.switchboard.links.values():
                link.dial_by(wanted)

    @property
    def wallet(self) -> Wallet:
        return self.wallets.current

    def sign_text(self, text: str | bytes, *, single_hash: bool = False) -> str:
        return sign_text(self._secret, text, single_hash=single_hash)

    def may_speak(self) -> bool:
        """Whether it leads."""
        try:
            return self.store.leads()
        except Ended:
            return False
