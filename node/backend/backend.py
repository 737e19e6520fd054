"""The backend: everything that knows about money, wired together."""

import asyncio
from contextlib import suppress
from functools import partial

from node.backend import features
from node.backend.api.commands import Commands
from node.backend.books.allowance import Allowance
from node.backend.books.books import Books
from node.backend.books.idempotency import Once
from node.backend.chain.bitcoind.bitcoinds import Bitcoinds
from node.backend.chain.bitcoind.chain_client import ChainClient
from node.backend.chain.chain_start import ChainStart, outlook_of
from node.backend.chain.channels_on_chain import ChannelsOnChain
from node.backend.chain.wallet.choice import Wallets, note_new_seed
from node.backend.chain.wallet.interface import Wallet
from node.backend.chain.wallet.migration import Migration
from node.backend.chain.watch import trail
from node.backend.chain.watch.chain_watcher import ChainWatcher, Hints
from node.backend.channels.channels import Channels, Record
from node.backend.channels.openings import Openings
from node.backend.channels.past import Past
from node.backend.deliveries import ChainNews, ChannelNews
from node.backend.graph.announcer import Announcer
from node.backend.graph.graph_ages import GraphAges
from node.backend.graph.graph_keeper import GraphKeeper
from node.backend.graph.incoming import IncomingGossip
from node.backend.graph.public_outputs import PublicOutputs
from node.backend.link.greeting import Callers
from node.backend.link.links import FrontendLink
from node.backend.link.shared_limits import SharedLimits
from node.backend.lsp.lsp import Lsp
from node.backend.members.endpoint import JoinEndpoint
from node.backend.members.membership import Membership
from node.backend.offers.offers import Offers
from node.backend.payments.blinded_invoices import BlindedInvoices
from node.backend.payments.intercepting import Intercepting
from node.backend.payments.learned import Learned
from node.backend.payments.pathfinding import Pathfinding
from node.backend.payments.receiving import Receiving
from node.backend.payments.sending import Sending
from node.backend.peers.checkpoints import Checkpoints
from node.backend.peers.dialler import Dialler
from node.backend.peers.message_ways import MessageWays
from node.backend.peers.messenger import Messenger
from node.backend.peers.placing import dialling
from node.backend.peers.switchboard import Switchboard
from node.backend.recovery.recovery import Recovery
from node.backend.relay.htlcs import Htlcs
from node.backend.settings import Settings
from node.backend.store import identity
from node.backend.store.damage import loading
from node.backend.store.engine import check_engine, check_migration, engine_of
from node.backend.store.journal import MAX_AWAY_S, Journal
from node.backend.store.store import COPY, Store
from node.backend.store.tables import LIVE_CHANNELS
from node.backend.store.watermark import WARNING, Watermark
from node.backend.waits.monitor import WaitMonitor
from node.channel.events import Event
from node.channel.parameters import Policy
from node.crypto.derivation import node_secret
from node.crypto.keys import public_key
from node.crypto.signmessage import sign_text
from node.errors import Ended, Refused
from node.gossip.graph import Graph
from node.link.messages import Limits
from node.pathfinding.topology import Topology
from node.payment.blinded_order import with_usable_paths
from node.runtime import logs
from node.runtime.config.model import BackendConfig
from node.runtime.handshakes import Handshakes
from node.runtime.http.https_port import HttpsPort
from node.runtime.runtime import Listener, Runtime
from node.runtime.tls.mutual import Tls
from node.wire.ids import NodeId

SWEEP_INTERVAL_S = 0.5
SILENT_HOLD_S = 6.0  # for frontends to try each backend once; one that does not answer takes them 3 s
TAKEOVER_PERIODS = 2  # leases, until the standby leads
BEAT_EVERY = 2  # sweeps
LOOK_EVERY = 10  # sweeps: how far bitcoind is
WALLET_EVERY = 60  # sweeps: whether bitcoind's wallet can sign
SLOW_EVERY = 20  # sweeps: announcements, waits
NOTE_EVERY = 60  # sweeps: how far the database has come
STOP_TIMEOUT_S = 5.0  # for a database that is away; what it did not confirm was not said either

log = logs.get("backend")


class Backend:
    """Also the `Identity` of links."""

    wallets: Wallets

    def __init__(
        self,
        runtime: Runtime,
        config: BackendConfig,
        client: ChainClient,
        store: Store,
        version: str,
        hints: Hints | None = None,
        *,
        accept_older: bool = False,
    ) -> None:
        """`accept_older`: start also on a database that is behind its watermark."""
        self.runtime = runtime
        self.client = client
        self.bitcoinds = client if isinstance(client, Bitcoinds) else None
        self.store = store
        self.version = version
        self._hints = hints
        self.stop_requested = asyncio.Event()
        known = store.meta("node_id")
        had_seed = (config.directory / identity.SEED_FILE).exists()
        seed = identity.load_seed(config.directory, runtime.entropy(identity.SEED_SIZE), first=known is None)
        self._secret = node_secret(seed)
        self.node_id = NodeId(public_key(self._secret))
        identity.check_owner(known, self.node_id)
        self._watermark = Watermark(config.directory, engine_of(config))
        self._check_database(config, is_empty=known is None, accept_older=accept_older)
        self.journal = Journal(runtime, store)
        self.settings = Settings(runtime, self.journal, store, config, seed, self.reconfigure)
        config = self.config = self.settings.in_force
        self.chain_hash = identity.CHAIN_HASHES[config.network]
        self.invoice_network = identity.INVOICE_NETWORKS[config.network]
        self._features = features.offered(is_lsp=bool(config.lsp.protocols))
        self.features = self._features.to_bytes()
        self.dialling = dialling(config.tor)
        self.limits = Limits(
            flush_interval_s=config.flush_interval_s,
            silent_hold_s=SILENT_HOLD_S + (TAKEOVER_PERIODS * config.lease_s if config.database else 0.0),
        )
        self.epoch = store.epoch
        self._tasks: list[asyncio.Task[None]] = []
        self._listener: Listener | None = None
        self.callers = Callers()
        self._led_s = runtime.monotonic()
        self._is_silent = False  # because the lease ran out
        self.waits_for = ""  # before it has started
        self._build(identity.channel_seed(seed), identity.backup_secret(seed))
        self.wallets: Wallets = Wallets(
            runtime, self.journal, config, client, store, seed, is_new_seed=not had_seed
        )
        self.migration: Migration = Migration(
            self.journal, self.channels, self.client, self.wallets, lambda: self.chain, config.network
        )
        if not had_seed and self.wallets.kind == "builtin":
            note_new_seed(store, self.node_id)
        self.membership = Membership(
            runtime, self.journal, config, seed, self.node_id, self.switchboard.links
        )
        self.membership.load(store)
        self.recovery.backups.on_sealed = self.membership.offer_backup
        self._endpoint = JoinEndpoint(
            runtime, self.journal, config, self.membership, seed, self.may_speak, self.commands.onion_address
        )
        self._join_port: HttpsPort | None = None

    def _check_database(self, config: BackendConfig, *, is_empty: bool, accept_older: bool) -> None:
        """Raises Refused for one that is not the newest."""
        store = self.store
        check_migration(config, store)
        check_engine(config, self._watermark.last_engine(), is_empty=is_empty)
        is_copy = store.meta(COPY) is not None
        self._restored = accept_older and (is_copy or not self._watermark.vouches(store.found))
        if not accept_older:
            if is_copy:
                raise Refused(
                    f"the database is a backup, or a replica that lagged behind its primary: {WARNING}"
                )
            self._watermark.check(store.found)

    @property
    def tls(self) -> Tls | None:
        return self.membership.tls

    @property
    def join_port(self) -> HttpsPort | None:
        return self._join_port

    @property
    def wallet(self) -> Wallet:
        return self.wallets.current

    def _build(self, channel_seed: bytes, backup_secret: bytes) -> None:
        """Who needs whom; nothing runs yet.

        Where two need each other, the first is handed the way to the second, so that a part that is missing here is
        missing for the type checker, too. The chain is there once the backend has started.
        """
        runtime, config, offered = self.runtime, self.config, self._features
        policy = Policy(
            max_dust_exposure_msat=config.channels.max_dust_exposure_msat,
            max_push_ppm=identity.MAX_PUSH_PPM[config.network],
        )
        journal = self.journal
        self.books = Books(runtime.now, journal)
        allowed = config.allowance
        self.allowance = Allowance(runtime.now, journal, allowed.per_payment_sat, allowed.per_day_sat)
        self.once = Once(runtime, journal, self.store)
        channels = self.channels = Channels(
            journal, channel_seed, self._secret, policy, lambda: self.delivery, lambda: self.htlcs
        )
        self._build_graph()
        self._build_sessions()
        self.htlcs, self.receiving, self.sending = self._payments()
        self.learned = Learned(journal, self.pathfinding.liquidity, self.sending.history)
        self.intercepting = Intercepting(runtime, journal, self.htlcs, self.receiving)
        self.openings = Openings(
            runtime,
            journal,
            channels,
            offered,
            config.channels,
            self.chain_hash,
            config.channels.minimum_depth or identity.MINIMUM_DEPTH[config.network],
            lambda: self.chain,
        )
        self.dialler = Dialler(
            runtime, journal, self.switchboard, channels, self.handshakes, self.graph, self._reconnects
        )
        self.messenger = self.switchboard.messenger = self._messenger()
        self.offers = self._offers()
        self.lsp = self._lsp()
        self._past = Past(journal)
        self.waits = WaitMonitor(self)
        self.recovery = Recovery(
            runtime,
            journal,
            self.store,
            channels,
            self.dialler,
            lambda: self.chain,
            config,
            backup_secret,
            self.node_id,
            self.chain_hash,
        )
        self.delivery = ChannelNews(
            channels,
            self.books.events,
            self.switchboard,
            self.openings,
            self.announcer,
            self._past,
            chain=lambda: self.chain,
        )
        self.commands = Commands(self)

    def _build_graph(self) -> None:
        runtime, journal, channels, config = self.runtime, self.journal, self.channels, self.config
        self.graph = Graph(self.chain_hash)
        self.graph_ages = GraphAges()
        self.pathfinding = Pathfinding(self.graph, channels, self.node_id, runtime.now)
        outputs = PublicOutputs(
            self.graph, self.node_id, lambda: self.chain, assumes_valid=config.assume_channels_valid
        )
        self.keeper = GraphKeeper(
            runtime, journal, self.graph, outputs, self.node_id, self.pathfinding, outputs
        )
        self.announcer = Announcer(
            runtime, journal, channels, self.keeper, config, self._secret, self.node_id, self._features
        )

    def _build_sessions(self) -> None:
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
            opener=lambda: self.openings,
            gossip=lambda: self.gossip,
            depot=lambda: self.recovery.depot,
        )
        self.shared_limits = SharedLimits(config.limits, self.switchboard.links)
        self.gossip = IncomingGossip(runtime, self.keeper, self.announcer, self.shared_limits)

    def _payments(self) -> tuple[Htlcs, Receiving, Sending]:
        runtime, journal, channels, announcer = self.runtime, self.journal, self.channels, self.announcer
        htlcs = Htlcs(
            channels,
            journal,
            self.books,
            self._secret,
            announcer.lookup,
            self.switchboard.is_expected,
            chain=lambda: self.chain,
            payee=lambda: receiving,
            payer=lambda: sending,
        )
        receiving = Receiving(
            runtime,
            journal,
            self.books,
            htlcs,
            announcer,
            self._secret,
            self.node_id,
            self.invoice_network,
            BlindedInvoices(runtime, channels, self.graph, announcer, self._secret, self.node_id),
        )
        receiving.keep_expired_s = lambda: self.config.keep_expired_invoices_s
        sending = Sending(
            runtime,
            journal,
            self.books,
            channels,
            htlcs,
            self.pathfinding,
            announcer.channel_of,
            announcer.short_channel_id,
            lambda payment: with_usable_paths(payment, self._secret, self.messenger.ways),
        )
        return htlcs, receiving, sending

    def _messenger(self) -> Messenger:
        async def topology() -> Topology:
            await self.sending.searches.result(self.pathfinding.refreshing())
            return self.pathfinding.topology()

        ways = MessageWays(
            self.runtime,
            self.node_id,
            self.graph,
            topology,
            self.channels,
            self.switchboard,
            self.dialler,
            self.handshakes,
            self.announcer.channel_of,
            dials_private_addresses=self.config.network == "regtest",
        )
        return Messenger(self.runtime, self.journal, self._secret, self.node_id, self.config.limits, ways)

    def _offers(self) -> Offers:
        offers = Offers(
            self.runtime,
            self.journal,
            self.store,
            self.books,
            self.receiving,
            self.sending,
            self.messenger,
            self.channels,
            self.graph,
            self._secret,
            lambda: self.chain.outlook.check_htlcs(),  # noqa: PLW0108 - the chain is not there yet
        )
        self.channels.on_distrust = self._distrust
        return offers

    def _distrust(self) -> None:
        self.offers.refunding.distrust()
        self.wallets.distrust()

    def _lsp(self) -> Lsp:
        return Lsp(
            self.runtime,
            self.journal,
            self.config,
            self._secret,
            self.channels,
            self.books.events,
            self.switchboard,
            self.openings,
            self.announcer,
            self.htlcs,
            self.receiving,
            self.client,
            chain=lambda: self.chain,
        )

    def reconfigure(self, config: BackendConfig) -> None:
        """Put the keys of `settings.LIVE` into force."""
        self.config = self._endpoint.config = config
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

    def _reconnects(self) -> bool:
        return self.config.reconnect and not self.stop_requested.is_set()

    async def start(self) -> None:
        """Take up where the store left off, then let frontends in. Raises Refused."""
        await self._start_bitcoinds()
        waits = partial(setattr, self, "waits_for")
        needs_wallet = self.wallets.kind == "bitcoind"
        found = await ChainStart(
            self.client, self.config, waits, self._has_channels, needs_wallet=needs_wallet
        ).run()
        tip = found.state.tip
        poll_s = self.config.bitcoind.poll_interval_s
        watcher = ChainWatcher(self.client, tip, poll_s, self._hints)
        outlook = outlook_of(self.runtime, self.config, found, watcher)
        self.chain = ChannelsOnChain(
            self.runtime,
            self.journal,
            self.channels,
            self.client,
            watcher,
            ChainNews(self.books.events, self.htlcs, self.keeper, self.migration.wake),
            outlook,
            self.store,
            self.wallets,
            found.wallet_script,
            self.config.channels.feerate_per_kw,
            self.htlcs.tied_to,
            self.config.stress,
        )
        self.wallets.create(self.store, tip, self.node_id)
        with loading("database" if self.config.database else self.config.directory):
            self.wallets.load(self.store, tip, is_older=self._restored)
            self._load()
            self.chain.fundings.load(self.store, is_older=self._restored)
        if self._restored:
            parts = (self.channels, self.checkpoints, self.sending, self.offers, self.recovery.backups)
            self.store.commit([statement for part in parts for statement in part.restored()])
        identity.remember(self.store, self.node_id, self.settings.statements())
        self._resume(tip.height, await self.chain.recall())
        self._watermark.note(self.node_id, self.store.position)
        spawn = self.runtime.spawn
        self._tasks = [
            spawn(self.journal.run(), "journal"),
            spawn(self.chain.run(), "chain"),
            spawn(self._sweep(), "sweep"),
            spawn(self.migration.run(), "wallet migration"),
        ]
        self.wallets.start()
        if self.bitcoinds is not None:
            self.bitcoinds.on_switch = self.chain.broadcast_again
        spawn(self.recovery.begin(), "recovery")
        if self.chain.stress.limit is not None:  # else the first HTLCs would meet an empty wallet
            await self.chain.stress.refresh_limit()
        await self._open_ports()
        log.info("started", node_id=self.node_id.hex(), height=tip.height, channels=len(self.channels.by_id))

    async def _start_bitcoinds(self) -> None:
        if self.bitcoinds is not None:
            with loading("database" if self.config.database else self.config.directory):
                followed = trail.load(self.store)
            self.bitcoinds.configure(self.config)
            await self.bitcoinds.start(followed.blocks)

    async def _open_ports(self) -> None:
        await self.membership.start()
        if self.tls is not None:
            self._tasks.append(self.runtime.spawn(self.membership.run(), "membership"))
            if self.membership.is_managed:
                address = self.config.cluster.listen
                self._join_port = HttpsPort(address, self.tls, self._endpoint.answer, self.runtime.spawn)
        self._listener = await self.runtime.listen(self.config.link_address, self._link, tls=self.tls)

    def _has_channels(self) -> bool:
        return bool(LIVE_CHANNELS.read(self.store))

    def _load(self) -> None:
        for part in (
            self.books,
            self.allowance,
            self.channels,
            self.htlcs,
            self.receiving,
            self.intercepting,
            self.lsp,
            self.sending,
            self.learned,
            self.offers,
            self.chain,
            self.keeper,
            self.dialler,
            self.checkpoints,
            self.announcer,
            self.recovery.depot,
            self.recovery.backups,
            self._past,
            self.migration,
            self.openings.external,
        ):
            part.load(self.store)

    def _resume(self, height: int, undone: list[tuple[Record, Event]]) -> None:
        self.htlcs.height = height
        self.switchboard.resume()
        self.channels.resume(height, self.switchboard.is_held, undone)
        self.htlcs.resume()
        self.chain.resume()
        self.announcer.resume(self.channels.by_id.values())
        self.lsp.resume()
        self.channels.resume_htlcs()
        self.sending.resume()

    async def stop(self) -> None:
        """Let nobody in, come to rest, make durable what was decided, then let go.

        Frontends hold their sessions for whoever leads next, unless a user asked for this stop and nobody else can.
        """
        returns = not self.stop_requested.is_set() or self.store.lease_left_s is not None
        self.stop_requested.set()
        self.htlcs.resting = self.sending.resting = self.handshakes.resting = True
        for port in (self._listener, self._join_port):
            if port is not None:
                port.close()
        links = list(self.switchboard.links.values())
        for link in links:
            link.leave(returns=returns)
        settled = await self._rest() if self._tasks else False
        for link in links:
            link.close()
        if self._tasks:
            await asyncio.sleep(0)
            if settled:  # what the end of the links has changed
                await self._settle()
        for task in self._tasks:
            task.cancel()
        self.wallets.stop()
        if self.bitcoinds is not None:
            self.bitcoinds.stop()
        self.recovery.backups.stop()
        self.store.close()
        if self._tasks:
            with suppress(Ended):  # it may be why we end; an older note does no harm
                await self._note_position()

    @property
    def running(self) -> bool:
        """Whether it has started and can still store: without its journal nothing leaves it."""
        return self._listener is not None and not self._tasks[0].done()

    async def _rest(self) -> bool:
        """Leave sessions with their frontends where they can go on; whether all of that is durable."""
        if not self._tasks[0].done() and self.may_speak():
            await self.switchboard.rest()
            self.checkpoints.sweep()
        return await self._settle()

    async def _settle(self) -> bool:
        """Wait for the database, but not for one that is away; whether all is durable."""
        settled = asyncio.ensure_future(self.journal.settled())
        await asyncio.wait(
            (settled, self._tasks[0]), timeout=STOP_TIMEOUT_S, return_when=asyncio.FIRST_COMPLETED
        )
        done = settled.done()
        settled.cancel()
        return done

    def _link(self) -> FrontendLink:
        link = FrontendLink(self.runtime, self.switchboard, self, self.handshakes)
        self.callers.add(link, self.runtime.monotonic())
        return link

    @property
    def graph_sequence(self) -> int:
        return self.graph.sequence

    def sign_text(self, text: str | bytes, *, single_hash: bool = False) -> str:
        return sign_text(self._secret, text, single_hash=single_hash)

    def may_speak(self) -> bool:
        try:
            return self.store.leads()
        except Ended:
            return False

    def _look_at_lease(self) -> None:
        """Also where nothing is to be stored or said. Raises Ended once another backend leads, or nobody for long."""
        now_s, led_s = self.runtime.monotonic(), self._led_s
        if self.store.leads():
            if self._is_silent:
                log.info("lease_renewed")
            self._led_s, self._is_silent = now_s, False
            return
        if not self._is_silent:
            log.error("lease_ran_out", remedy="is the database away?")
        self._is_silent = True
        if now_s - led_s > MAX_AWAY_S:
            raise Ended("the lease ran out and can't be renewed; nothing is lost: is the database away?")

    async def _sweep(self) -> None:
        """One timer for all that is merely due."""
        turn = 0
        while True:
            await asyncio.sleep(SWEEP_INTERVAL_S)
            turn += 1
            self._look_at_lease()
            for part in (self.receiving, self.sending, self.switchboard, self.htlcs, self.dialler):
                part.sweep()
            self.intercepting.sweep()
            self.lsp.sweep()
            self.openings.sweep()
            self.recovery.sweep()
            self._past.sweep()
            self.chain.stress.sweep(self.chain.height)
            if turn % BEAT_EVERY == 0:
                self.switchboard.beat()
                self.shared_limits.beat()
                self.gossip.sweep()
                self.messenger.sweep()
                self.offers.sweep()
                self.chain.outlook.sweep()
                self.graph_ages.sample(self.runtime.monotonic(), self.graph.sequence)
                self.callers.sweep(self.runtime.monotonic())
            if turn % LOOK_EVERY == 0:
                self.runtime.spawn(self.chain.look(), "look")
                self.chain.sweeper.retry()
            if turn % WALLET_EVERY == 0:
                self.runtime.spawn(self.chain.check_wallet(), "wallet")
            if turn % SLOW_EVERY == 0:
                await self.announcer.sweep()
                await self.waits.sweep()
            # A failover can lose the last seconds without anybody restoring a backup.
            if turn % (BEAT_EVERY if self.config.database else NOTE_EVERY) == 0:
                await self._note_position()

    async def _note_position(self) -> None:
        """Always in one lane, so that two notes never write the file at once."""
        note = partial(self._watermark.note, self.node_id, self.store.position)
        await self.runtime.run_blocking("watermark", note)
