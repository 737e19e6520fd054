"""The backend process: its start, its timer loop and its stop."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from node.backend import lifecycle
from node.backend.api.alarm_reporter import AlarmReporter
from node.backend.api.commands import Commands
from node.backend.chain.bitcoind.bitcoinds import Bitcoinds
from node.backend.chain.bitcoind.chain_client import ChainClient
from node.backend.chain.chain_start import BitcoindStartupCheck, BitcoindStartupInfo, max_gap_s
from node.backend.chain.watch import recent_blocks
from node.backend.chain.watch.chain_watcher import ChainNotifications
from node.backend.lifecycle import LifecycleHooks
from node.backend.link.links import FrontendLink
from node.backend.listeners import ChainListener
from node.backend.members.endpoint import JoinEndpoint
from node.backend.node import Node
from node.backend.peers.seeds import is_public_chain
from node.backend.store import identity
from node.backend.store.damage import loading
from node.backend.store.engine import check_engine, check_migration, engine_of
from node.backend.store.journal import MAX_UNREACHABLE_S
from node.backend.store.store import COPY, Store
from node.backend.store.tables import LIVE_CHANNELS
from node.backend.store.watermark import WARNING, Watermark
from node.chain.sync_health import MAX_TIP_AGE_S, download_matters
from node.config.model import BackendConfig
from node.crypto.derivation import node_secret
from node.crypto.keys import public_key
from node.errors import FatalError, Misconfigured, Refused
from node.link.messages import SessionSettings
from node.runtime import logs
from node.runtime.diagnosis.clock import BLOCK_TIME_ERROR_S
from node.runtime.diagnosis.host import HostMonitor
from node.runtime.http.https_port import HttpsServer
from node.runtime.runtime import BoundListener, Runtime
from node.runtime.tls.mutual import MutualTls
from node.wire.ids import NodeId

TICK_INTERVAL_S = 0.5
SILENT_HOLD_S = 6.0  # for frontends to try each backend once; one that does not answer takes them 3 s
TAKEOVER_PERIODS = 2  # leases, until the standby leads
WATERMARK_EVERY = 60  # ticks: how far the database has come
WATERMARK_WAIT_S = 2.0  # at the start and the stop; the node's state is not on that disk
NEW_BLOCK_GAP_S = 60.0
STOP_TIMEOUT_S = 5.0  # for an unreachable database; nothing that it did not confirm was sent

log = logs.get("backend")


class Backend(Node):
    """The process that owns the channels and all durable state. Implements `BackendIdentity` for links."""

    def __init__(
        self,
        runtime: Runtime,
        config: BackendConfig,
        client: ChainClient,
        store: Store,
        version: str,
        hints: ChainNotifications | None = None,
        *,
        accept_older: bool = False,
        host: HostMonitor | None = None,
    ) -> None:
        """`accept_older`: start also on a database that is behind its watermark."""
        known = store.meta("node_id")
        had_seed = (config.directory / identity.SEED_FILE).exists()
        seed = identity.load_seed(config.directory, runtime.entropy(identity.SEED_SIZE), first=known is None)
        identity.check_owner(known, NodeId(public_key(node_secret(seed))))
        self._watermark = Watermark(config.directory, engine_of(config))
        self._check_database(config, store, is_empty=known is None, accept_older=accept_older)
        super().__init__(
            runtime, config, client, store, version, hints, seed, is_new_seed=not had_seed, host=host
        )
        config = self.config
        self.bitcoinds = client if isinstance(client, Bitcoinds) else None
        self.limits = SessionSettings(
            flush_interval_s=config.flush_interval_s,
            silent_hold_s=SILENT_HOLD_S + (TAKEOVER_PERIODS * config.lease_s if config.database else 0.0),
        )
        self._tasks: list[asyncio.Task[None]] = []
        self._listener: BoundListener | None = None
        self._led_s = runtime.monotonic()
        self._is_silent = False  # because the lease ran out
        self._comparing: list[asyncio.Task[None]] = []  # our fitness with the standbys'
        self.commands = Commands(self)
        self.membership.load(store)  # before the start: a backend that was removed is refused at once
        self._endpoint = JoinEndpoint(
            runtime, self.journal, config, self.membership, seed, self.may_speak, self.commands.onion_address
        )
        self._join_port: HttpsServer | None = None

    def _check_database(
        self, config: BackendConfig, store: Store, *, is_empty: bool, accept_older: bool
    ) -> None:
        """Raise Refused if the database is not the newest copy."""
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
    def tls(self) -> MutualTls | None:
        return self.membership.tls

    @property
    def join_port(self) -> HttpsServer | None:
        return self._join_port

    def reconfigure(self, config: BackendConfig) -> None:
        """Apply the settings in `settings.LIVE`."""
        self._endpoint.config = config
        super().reconfigure(config)

    async def start(self) -> None:
        """Load the stored state, resume, and then accept frontends. Raises Refused."""
        await self._start_bitcoinds()
        if self.store.lease_left_s is not None:
            self._comparing = [
                self.runtime.spawn(self.succession.run(), "succession"),
                self.runtime.spawn(self.succession.probe.run(), "chain probe"),
            ]
        found = await self._check_bitcoind()
        await self.settings.note_host_problems()
        tip = found.state.tip
        self.bootstrap.is_public_chain = is_public_chain(
            self.config.network, tip.height, found.state.signet_challenge
        )
        self.note_block_time(found.state.time_s, is_new=False)
        listener = ChainListener(
            self.books.events, self.htlcs, self.graph_service, self.migration.wake, self._on_block_time
        )
        self.chain.start(found, listener)
        self._check_clock(found.state.time_s)  # afterwards: a tip that seems old must still stop payments
        if self.store.meta("node_id") is None:
            await self.wallets.find_birthday(tip)
        self.wallets.create(self.store, tip, self.node_id)
        parts = lifecycle.parts(self, is_restored=self._restored)
        self._load(parts)
        identity.remember(self.store, self.node_id, self.settings.statements())
        self._note_position()
        await self.succession.watermark_write.flush(WATERMARK_WAIT_S if self.config.database else None)
        await self.chain.fetch_first_estimates()
        await self.chain.reorg_events()
        self._resume(parts)
        spawn = self.runtime.spawn
        self._tasks = [
            spawn(self.journal.run(), "journal"),
            spawn(self.chain.run(), "chain"),
            spawn(self._run_timers(parts), "sweep"),
            spawn(self.migration.run(), "wallet migration"),
        ]
        self.wallets.start()
        if self.bitcoinds is not None:
            self.bitcoinds.on_switch = self.chain.broadcast_again
        spawn(self.recovery.begin(), "recovery")
        await self.chain.stress.refresh_limit()  # else the first HTLCs would meet an empty wallet
        await self._open_ports()
        await self.settings.take_own_file()
        if self.membership.is_managed:
            self._tasks.append(spawn(self.redundancy.watch_addresses(), "own addresses"))
        if self.store.has_reports:
            self._tasks.append(spawn(self.redundancy.watch_replication(), "replication"))
            self._tasks.append(spawn(self.settings.try_backup(self.settings.name), "settings"))
        log.info("started", node_id=self.node_id.hex(), height=tip.height, channels=len(self.channels.by_id))

    def _check_clock(self, block_s: int) -> None:
        """Where blocks come regularly, the tip is neither in the future nor a day old."""
        if (clock := self.host.clock) is None or not download_matters(max_gap_s(self.config)):
            return
        if not -BLOCK_TIME_ERROR_S < clock.now() - block_s < MAX_TIP_AGE_S:
            clock.doubt(block_s, BLOCK_TIME_ERROR_S)

    def _on_block_time(self, time_s: int) -> None:
        """Blocks that bitcoind catches up on come in quick succession, and are old."""
        before, health = self.last_block, self.chain.health
        is_following = before is not None and (
            before.is_new or self.runtime.monotonic() - before.seen_s > NEW_BLOCK_GAP_S
        )
        self.note_block_time(time_s, is_new=is_following and not (health.missed_blocks or health.problem))

    async def _check_bitcoind(self) -> BitcoindStartupInfo:
        waits = partial(setattr, self, "waits_for")
        needs_wallet = self.wallets.kind == "bitcoind"
        try:
            return await BitcoindStartupCheck(
                self.client, self.config, waits, self._has_channels, needs_wallet=needs_wallet
            ).run()
        except Misconfigured as error:
            if not self.settings.overrule():
                raise Misconfigured(f"{error}{self.settings.start_hint}") from error
        self.config, self.public_outputs.assumes_valid = self.settings.in_force, True
        return await self._check_bitcoind()

    async def _start_bitcoinds(self) -> None:
        if self.bitcoinds is not None:
            with loading("database" if self.config.database else self.config.directory):
                followed = recent_blocks.load(self.store)
            self.bitcoinds.configure(self.config)
            await self.bitcoinds.start(followed.blocks)

    async def _open_ports(self) -> None:
        await self.membership.start()
        if self.tls is not None:
            self._tasks.append(self.runtime.spawn(self.membership.run(), "membership"))
            if self.membership.is_managed:
                address = self.config.cluster.listen
                self._join_port = HttpsServer(address, self.tls, self._endpoint.answer, self.runtime.spawn)
        self._listener = await self.runtime.listen(self.config.link_address, self._link, tls=self.tls)

    def _has_channels(self) -> bool:
        return bool(LIVE_CHANNELS.read(self.store))

    def _load(self, parts: Sequence[LifecycleHooks]) -> None:
        with loading("database" if self.config.database else self.config.directory):
            for part in parts:
                if part.load is not None:
                    part.load(self.store)
        if self._restored:
            self.store.commit([statement for part in parts if part.restored for statement in part.restored()])

    def _resume(self, parts: Sequence[LifecycleHooks]) -> None:
        self.htlcs.height = self.chain.height
        for part in parts:
            if part.resume is not None:
                part.resume()

    async def stop(self) -> None:
        """Stop accepting frontends, let the channels go idle, commit, and close.

        Frontends hold their sessions for the next leader, unless a user asked for this stop and there can be
        no other leader.
        """
        returns = not self.stop_requested.is_set() or self.store.lease_left_s is not None
        self.stop_requested.set()
        for task in self._comparing:
            task.cancel()
        self.segments.stop()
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
        await self.towers.stop(flush=settled and self.may_speak())
        if self._tasks:
            await asyncio.sleep(0)
            if settled:  # what the end of the links has changed
                await self._settle()
        for task in self._tasks:
            task.cancel()
        self.revocation_audit.stop()
        self.wallets.stop()
        if self.bitcoinds is not None:
            self.bitcoinds.stop()
        self.recovery.backups.stop()
        self.settings.stop()
        self.store.close()
        if self._tasks:
            with suppress(FatalError):  # it may be why we end; an older note does no harm
                self._note_position()
                await self.succession.watermark_write.flush(
                    WATERMARK_WAIT_S if self.config.database else None
                )

    @property
    def running(self) -> bool:
        """Whether it has started and its journal still runs. Nothing is sent without the journal."""
        return self._listener is not None and not self._tasks[0].done()

    async def _rest(self) -> bool:
        """Checkpoint the sessions that frontends can hold. Returns whether everything is durable."""
        if not self._tasks[0].done() and self.may_speak():
            await self.switchboard.rest()
            self.checkpoints.on_tick()
            self.uptime.stop()
        return await self._settle()

    async def _settle(self) -> bool:
        """Wait a limited time for the last commit. Returns whether everything is durable."""
        settled = asyncio.ensure_future(self.journal.settled())
        await asyncio.wait(
            (settled, self._tasks[0]), timeout=STOP_TIMEOUT_S, return_when=asyncio.FIRST_COMPLETED
        )
        done = settled.done()
        settled.cancel()
        return done

    def _link(self) -> FrontendLink:
        link = FrontendLink(self.runtime, self.switchboard, self, self.handshakes)
        self.awaiting_hello.add(link, self.runtime.monotonic())
        return link

    @property
    def graph_sequence(self) -> int:
        return self.graph.sequence

    def _check_lease(self) -> None:
        """Check the lease even while idle. Raises FatalError if it is taken, or has long been expired."""
        now_s, led_s = self.runtime.monotonic(), self._led_s
        if self.store.leads():
            if self._is_silent:
                log.info("lease_renewed")
            self._led_s, self._is_silent = now_s, False
            return
        if not self._is_silent:
            log.error("lease_ran_out", remedy="is the database away?")
        self._is_silent = True
        if now_s - led_s > MAX_UNREACHABLE_S:
            raise FatalError("the lease ran out and can't be renewed; nothing is lost: is the database away?")

    async def _run_timers(self, parts: Sequence[LifecycleHooks]) -> None:
        """Run all periodic work from one timer, which awaits no I/O."""
        timers, turn, reporter = lifecycle.timers(parts), 0, AlarmReporter(self)
        while True:
            await asyncio.sleep(TICK_INTERVAL_S)
            turn += 1
            self._check_lease()
            if turn % lifecycle.BEAT == 0:
                reporter.on_tick()
            for period, timer in timers:
                if turn % period == 0 and (running := timer()) is not None:
                    await running
            # A failover can lose the last seconds without anybody restoring a backup.
            if turn % (lifecycle.BEAT if self.config.database else WATERMARK_EVERY) == 0:
                self._note_position()
            self.succession.watermark_write.check()
            self.succession.note_tick()

    def _note_position(self) -> None:
        self.succession.watermark_write.submit(
            partial(self._watermark.note, self.node_id, self.store.position)
        )
