"""The frontend: a stateless process that holds peer connections and relays them to the backend."""

import asyncio
import contextlib
from collections.abc import Iterable, Sequence

from node.config.model import FrontendConfig
from node.crypto.keys import public_key
from node.errors import Refused
from node.frontend.admission import UNLIMITED, ConnectionLimiter, GossipReplyLimiter, IpNetworks
from node.frontend.connection import PeerConnection
from node.frontend.disconnect_counts import DisconnectCounts
from node.frontend.draining import DrainSchedule
from node.frontend.frontend_parts import HandshakeHandler
from node.frontend.gossip import FrontendGossip
from node.frontend.local_handshakes import LocalHandshakes
from node.frontend.onion_message_limiter import OnionMessageLimiter
from node.frontend.outgoing import OutboundConnector
from node.frontend.pending_handshakes import PendingHandshakes
from node.frontend.proxy_protocol import ProxyHeaderProtocol
from node.frontend.query_replies import QueryReplyQueue
from node.frontend.read_scheduler import ReadScheduler
from node.frontend.standby_links import StandbyLinks
from node.frontend.stranger_queue import StrangerQueue
from node.frontend.strangers import StrangerRateLimiter
from node.frontend.uplink import BackendLink
from node.gossip.graph import Delta
from node.gossip.validation import GossipVerdict
from node.link.heartbeats import BEAT_INTERVAL_S
from node.link.messages import (
    DRAINS,
    INTERACTIVE_TX,
    KNOWS,
    ONIONS,
    PRESENTING,
    REDIALS,
    STANDBYS,
    SYNC_ROUNDS,
    DialPeer,
    DialPolicy,
    FrontendStatus,
    LimitShares,
    SessionSettings,
    SessionTraffic,
    StartGossipSync,
    Welcome,
)
from node.membership.files import ports_of
from node.membership.join_protocol import Roster
from node.membership.joining import links_of
from node.membership.sync import MemberSync
from node.peer.session import SessionParams
from node.runtime import logs, node_key
from node.runtime.diagnosis.host import HostMonitor
from node.runtime.runtime import BoundListener, Runtime
from node.runtime.tls import mutual as tls
from node.runtime.tls.certificates import MemberRole
from node.wire.features import Features

TICK_INTERVAL_S = BEAT_INTERVAL_S
REFUSED_HOLD_S = 3.0  # time for a few retries: another of the backends may be the leader
CUT_OFF_TICKS = 3  # likewise, in a row; then the peers are better off at another frontend
MAX_EARLY = 500  # sockets that wait for a backend to run their handshake: about a second's worth
MAX_UNREAD_BYTES = 64 << 20  # written for strangers and not read by them, all together
MAX_PONG_SIZE = 256  # requested in our pings: cheap cover traffic

_VERDICTS = frozenset(GossipVerdict)
NUMBER_BITS = 24  # low bits of a session number; the high bits are the frontend's start time in seconds

CAPABILITIES = (DRAINS, KNOWS, ONIONS, REDIALS, INTERACTIVE_TX, SYNC_ROUNDS)
TRAFFIC_PER_BEAT = 100  # sessions

log = logs.get("frontend")


class Frontend:
    """Owns the listener and the connections. Implements `ConnectionContext` and `UplinkHandler`."""

    def __init__(
        self,
        runtime: Runtime,
        config: FrontendConfig,
        frontend_id: str,
        version: str,
        *,
        share_port: bool = True,
        host: HostMonitor | None = None,
    ) -> None:
        """`share_port`: share the listening port with the other frontends of this host."""
        self.runtime = runtime
        self._share_port = share_port
        self.id = frontend_id
        self.version = version
        self._config = config
        self.connections: dict[int, PeerConnection] = {}
        self.uplink = BackendLink(runtime, self, frontend_id, version)
        self.host = self.uplink.host = host or HostMonitor()
        self.uplink.addresses = (config.listen,)
        self.sync = (
            MemberSync(runtime, config.cluster.path, ports_of(config)) if config.cluster.is_managed else None
        )
        self._backends = list(config.backends)
        self.tls = tls.load(config.tls, MemberRole.FRONTEND, runtime.now)
        self._standbys = StandbyLinks(runtime, self.uplink, self.tls)
        self._key = node_key.load(config.node_key) if config.handshakes == "frontend" else None
        self._local: LocalHandshakes | None = None
        now_s = runtime.monotonic()
        self.admission = ConnectionLimiter(config.limits_exempt, config.max_connections, now_s)
        self.budget = GossipReplyLimiter(now_s)
        self.answers = QueryReplyQueue(runtime, self.budget)
        self.strangers = StrangerRateLimiter(now_s, self.admission.is_exempt)
        self.queue = StrangerQueue(runtime.monotonic)
        self.onions = OnionMessageLimiter(now_s)
        self.turns = ReadScheduler()
        self._shaking: PendingHandshakes[PeerConnection] = PendingHandshakes()
        self._proxies = IpNetworks(config.proxy_from)
        self._counted = (now_s, 0, 0)  # at the last status: time, connections accepted, bytes served
        self._outgoing = OutboundConnector(runtime, config)
        self.uplink.capabilities = (*self._outgoing.capabilities, *CAPABILITIES)
        if self.sync is not None or len(self._backends) > 1:  # one address may stand for several backends
            self.uplink.capabilities += (STANDBYS,)
        self.gossip = FrontendGossip(runtime, self.uplink, self.connections, self.answers)
        self.rules = SessionParams(features=Features(), chain_hash=bytes(32))
        self.limits = SessionSettings()
        self.messages_in = self.messages_out = 0
        self.bytes_in = self.bytes_out = 0
        self._unreported: list[int] = []  # sessions whose traffic the next heartbeats report
        self.endings = DisconnectCounts()
        self.draining: DrainSchedule | None = None
        self._emptied = asyncio.Event()
        # (frontend, number) is never used twice, also not after a restart under the same name
        self._number = int(runtime.now()) << NUMBER_BITS
        self._listener: BoundListener | None = None
        self._own_listener: BoundListener | None = None
        self._proxy_listener: BoundListener | None = None
        self.listening = asyncio.Event()
        self._opening = asyncio.Lock()
        self._hold_until_s: float | None = None  # while sessions wait for a backend to adopt them
        self._cut_off_ticks = 0
        self._early: dict[int, PeerConnection] = {}  # connected while there was no backend
        self._tasks: list[asyncio.Task[None]] = []

    async def start(self) -> None:
        """Connect to the backend; the port opens once the graph is current (`listening`)."""
        spawn = self.runtime.spawn
        if self.sync is not None:
            self._take_roster(self.sync.roster)
        self._tasks = [
            spawn(self.uplink.run(self._backends, self._config.reconnect_s, self.tls), "uplink"),
            spawn(self._run_timers(), "sweep"),
        ]
        if self.sync is not None:
            self._tasks.append(spawn(self.sync.follow(self._take_roster), "cluster"))

    def _take_roster(self, roster: Roster) -> None:
        """Add the roster's backends, proxies and exempt addresses to the configured ones."""
        self._backends[:] = links_of(self._config, roster) or self._backends
        self._proxies = IpNetworks((*self._config.proxy_from, *roster.proxy_from))
        self.admission.exempt = IpNetworks((*self._config.limits_exempt, *roster.limits_exempt))

    async def stop(self) -> None:
        """Close every connection, then the link."""
        self._close_port()
        self.uplink.report_stop()
        for connection in list(self.connections.values()):
            connection.close("frontend stops")
        await asyncio.sleep(0)
        for task in self._tasks:
            task.cancel()
        self._standbys.stop()
        self.uplink.abort()
        self.gossip.current = False
        async with self._opening:  # wait for a listener that is still being opened
            self._close_port()

    @property
    def address(self) -> str:
        """The address for peers; empty until it listens."""
        return "" if self._listener is None else self._listener.address

    @property
    def proxy_address(self) -> str:
        """The address for load balancers; empty until it listens."""
        return "" if self._proxy_listener is None else self._proxy_listener.address

    @property
    def held(self) -> int:
        """The number of sessions that wait for a backend to adopt them."""
        return sum(1 for connection in self.connections.values() if connection.suspended)

    # the link

    def welcome(self, message: Welcome) -> None:
        self.limits = message.limits
        self.shares(UNLIMITED)
        self._take_up_handshakes(message)
        self.set_dial_policy(message.dialling)
        self.rules = SessionParams(
            features=Features.from_bytes(message.features),
            chain_hash=message.chain_hash,
            init_timeout_s=message.limits.init_timeout_s,
            ping_interval_s=message.limits.ping_interval_s,
            ping_timeout_s=message.limits.ping_timeout_s,
        )
        self.gossip.configure(message)
        self._standbys.on_tick(self._backends)
        if message.protocol < PRESENTING:  # this backend is too old to adopt held sessions
            self._end_held("backend lost")
        early, self._early = self._early, {}
        for connection in early.values():
            connection.wake()

    def set_dial_policy(self, dialling: DialPolicy) -> None:
        for connection in self._outgoing.configure(dialling, self.connections.values()):
            connection.close("dialled another way now")

    @property
    def socks(self) -> str:
        """The proxy that it dials through; empty for none."""
        return self._outgoing.socks

    def _take_up_handshakes(self, message: Welcome) -> None:
        """Run inbound handshakes locally, if we have the node key and the backend allows it."""
        self._local = None
        if self._key is None:
            return
        if (ours := public_key(self._key)) != message.node_id:
            self.runtime.spawn(_refuse_key(ours, message.node_id), "node_key")
        elif message.frontend_handshakes:
            self._local = LocalHandshakes(self.runtime, self.uplink, self._key)
        else:
            log.warning("handshakes_stay_at_the_backend", why="its configuration does not say otherwise")

    @property
    def acts(self) -> HandshakeHandler[PeerConnection]:
        return self._local or self.uplink

    def shares(self, message: LimitShares) -> None:
        self.admission.share(message)
        self.budget.share(message)
        self.onions.share(message)

    def link_lost(self, *, hold: bool, silent: bool) -> None:
        """Hold the sessions, so that peers notice nothing if the next backend can adopt them."""
        log.warning("link_lost", sessions=len(self.connections), hold=hold)
        self._standbys.report()
        self.gossip.current = False
        if self._hold_until_s is None:
            timeout_s = self._config.backend_away_timeout_s
            hold_s = min(self.limits.silent_hold_s, timeout_s) if silent else timeout_s
            self._hold_until_s = self.runtime.monotonic() + hold_s
        for connection in list(self.connections.values()):
            if not hold:
                connection.close("backend lost")
                continue
            connection.suspend()
            if not (connection.ended or connection.suspended):
                self._early[connection.number] = connection
        if not hold:
            self._close_port()

    def link_refused(self) -> None:
        """Over TLS our certificate may have been revoked, and then no backend will adopt the held sessions."""
        if self._hold_until_s is not None:
            self._hold_until_s = min(self._hold_until_s, self.runtime.monotonic() + REFUSED_HOLD_S)

    def _check_held_sessions(self, now_s: float) -> None:
        """Close held sessions after a timeout. No peer can be served without a backend, and other frontends
        may have one.
        """
        is_cut_off = not self.uplink.is_up and (self.uplink.is_unheard or self._standbys.is_cut_off)
        self._cut_off_ticks = self._cut_off_ticks + 1 if is_cut_off else 0
        if self._hold_until_s is None:
            return
        if self.uplink.is_up and not any(c.suspended for c in self.connections.values()):
            self._hold_until_s = None
        elif now_s > self._hold_until_s or self._cut_off_ticks >= CUT_OFF_TICKS:
            self._end_held("backend lost")
            if not self.uplink.is_up:
                self._close_port()
                for connection in list(self._early.values()):
                    connection.close("backend lost")

    def _end_held(self, cause: str) -> None:
        for connection in list(self.connections.values()):
            if connection.suspended:
                connection.close(cause)

    def graph_records(self, first_sequence: int, deltas: Iterable[Delta]) -> None:
        self.gossip.records(first_sequence, deltas)

    def graph_differs(self, buckets: Sequence[int]) -> None:
        self.gossip.differs(buckets)

    def graph_current(self, sequence: int) -> None:
        self.gossip.snapshot_complete(sequence)
        if self._accepts_new_peers() and self._listener is None:
            self.runtime.spawn(self._open_port(), "listen")

    def verdicts(self, verdicts: tuple[tuple[int, int], ...]) -> None:
        for offer, number in verdicts:
            # a backend one release ahead may have reasons to refuse that we do not know
            self.gossip.verdict(
                offer, GossipVerdict(number) if number in _VERDICTS else GossipVerdict.UNSUITABLE
            )

    def start_sync(self, connection: PeerConnection, request: StartGossipSync) -> None:
        self.gossip.start_sync(connection, request=request)

    def synced_round(self) -> int:
        return self.gossip.synced_round

    def status(self) -> FrontendStatus:
        now_s = self.runtime.monotonic()
        before_s, accepted, served = self._counted
        self._counted = (now_s, self.admission.accepted, self.budget.served)
        spent_s = max(now_s - before_s, 0.001)
        return FrontendStatus(
            handshakes=self.admission.handshakes,
            connections_per_s=(self.admission.accepted - accepted) / spent_s,
            gossip_bytes_per_s=(self.budget.served - served) / spent_s,
            shares=self.admission.shares,
            sessions=len(self.connections),
            messages_in=self.messages_in,
            messages_out=self.messages_out,
            bytes_in=self.bytes_in,
            bytes_out=self.bytes_out,
            graph_sequence=self.gossip.graph.sequence,
            draining=self.draining is not None,
            ready=self.listening.is_set(),
            traffic=self._traffic(),
            onion_messages_per_s=self.onions.demand_per_s(now_s),
        )

    def _traffic(self) -> tuple[SessionTraffic, ...]:
        self._unreported = self._unreported or list(self.connections)
        due = [self.connections.get(number) for number in self._unreported[-TRAFFIC_PER_BEAT:]]
        del self._unreported[-TRAFFIC_PER_BEAT:]
        ready = (each for each in due if each is not None and each.ready)
        return tuple(each.traffic(ignores_queries=each.number in self.gossip.unanswered) for each in ready)

    async def _open_port(self) -> None:
        async with self._opening:
            if self._listener is None and self._accepts_new_peers() and self._config.listen:
                listener = await self.runtime.listen(
                    self._config.listen, self._accept, share_port=self._share_port
                )
                proxied = None
                if self._config.proxy_listen:
                    proxied = await self.runtime.listen(
                        self._config.proxy_listen, self._accept_from_proxy, share_port=self._share_port
                    )
                if self._config.own_listen:
                    self._own_listener = await self.runtime.listen(self._config.own_listen, self._accept)
                self._listener, self._proxy_listener = listener, proxied
                if not self._accepts_new_peers():  # the link was lost meanwhile
                    self._close_port()
                    return
                log.info("listening", address=listener.address, proxy=proxied and proxied.address)
        if self._accepts_new_peers():
            self.listening.set()
            self.uplink.report_status()

    def _accepts_new_peers(self) -> bool:
        """Whether new peers may come in."""
        return self.gossip.current and self.draining is None and not self._outgoing.leaks

    def _accept(self) -> asyncio.Protocol:
        if self._config.proxy_on_listen:
            return ProxyHeaderProtocol(self, self._proxies, only_trusted=False)
        return PeerConnection(self)

    def _accept_from_proxy(self) -> asyncio.Protocol:
        return ProxyHeaderProtocol(self, self._proxies, only_trusted=True)

    def _close_port(self) -> None:
        self.listening.clear()
        for listener in (self._own_listener, self._proxy_listener, self._listener):
            if listener is not None:
                listener.close()
        self._own_listener = self._proxy_listener = self._listener = None

    # connections

    def next_number(self) -> int:
        self._number += 1
        return self._number

    def opened(self, connection: PeerConnection) -> str:
        if connection.dial is None:
            cause = self._admit(connection)
            if cause:
                log.debug("not_admitted", address=connection.address, cause=cause)
                return cause
        self.connections[connection.number] = connection
        self.gossip.join(connection)
        if not self.uplink.is_up:
            self._early[connection.number] = connection
            if len(self._early) > MAX_EARLY:
                return "no_backend"
        return ""

    def _admit(self, connection: PeerConnection) -> str:
        """Admit an inbound connection: "", or one word for why it is rejected."""
        address = connection.address
        cause = self.admission.enter(address, self.runtime.monotonic(), self._crowd_out)
        if not cause:
            self._shaking.enter(connection, address)
        return cause

    def _crowd_out(self) -> bool:
        """Evict a pending handshake of the busiest subnet to make room. Returns whether there was one."""
        other = self._shaking.eviction_candidate()
        if other is not None:
            other.close("crowded out")
        return other is not None

    def handshake_completed(self, connection: PeerConnection) -> None:
        if connection.dial is None:
            self.admission.handshake_completed(connection.address)
            self._shaking.leave(connection, connection.address)

    def closed(self, connection: PeerConnection, cause: str) -> None:
        if self.connections.pop(connection.number, None) is not None:
            self.gossip.leave(connection)
            self.answers.forget(connection)
            self.queue.leave(connection)
            self._early.pop(connection.number, None)
            if self._local is not None:
                self._local.forget(connection)
            if connection.dial is None:
                self.admission.leave(connection.address, shaking=connection.session is None)
                self._shaking.leave(connection, connection.address)
            self.endings.count(cause, established=connection.session is not None)
            self.uplink.ended(connection, cause)

    def dial(self, message: DialPeer) -> None:
        self.runtime.spawn(self._dial(message), "dial")

    def drain(self, over_s: float | None) -> None:
        """Refuse new peers, and disconnect the others evenly over this time. None ends the drain."""
        self._emptied.clear()
        log.info("drain", over_s=over_s, sessions=len(self.connections))
        if over_s is None:
            self.draining = None
            if self.gossip.current:
                self.runtime.spawn(self._open_port(), "listen")
            return
        self.draining = DrainSchedule(self.runtime.monotonic(), over_s, len(self.connections))
        self._close_port()
        self.uplink.report_status()

    async def leave(self) -> None:
        """Drain before shutdown, for the configured time."""
        if self._config.drain_s and self.uplink.welcomed is not None:
            self.drain(self._config.drain_s)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self._config.drain_s + 2 * TICK_INTERVAL_S):
                    await self._emptied.wait()

    def _let_go(self, now_s: float) -> None:
        if self.draining is None:
            return
        for _ in range(self.draining.due(now_s, len(self.connections))):
            next(iter(self.connections.values())).close("drained")
        if not self.connections:
            self._emptied.set()

    async def _dial(self, message: DialPeer) -> None:
        def connection() -> PeerConnection:
            return PeerConnection(self, dial=message.dial, first_act=message.act, address=message.address)

        try:
            await self._outgoing.connect(message.address, message.node_id, connection, message.timeout_s)
        except (OSError, TimeoutError, Refused) as error:
            self.uplink.dial_failed(message.dial, str(error))

    def _shed(self) -> None:
        """Bound the total of strangers' write buffers, by closing those with the most unread bytes."""
        slow = [each for each in self.connections.values() if each.is_stranger and not each.writable]
        slow.sort(key=lambda each: each.unread_bytes)
        owed = sum(each.unread_bytes for each in slow)
        while owed > MAX_UNREAD_BYTES:
            worst = slow.pop()
            owed -= worst.unread_bytes
            worst.close("slow reader")

    async def _run_timers(self) -> None:
        """The single periodic timer: pings, timeouts, gossip flushes and link heartbeats."""
        while True:
            await asyncio.sleep(TICK_INTERVAL_S)
            now_s = self.runtime.monotonic()
            pong_size = self.runtime.random.randrange(MAX_PONG_SIZE)
            for connection in list(self.connections.values()):
                connection.check(now_s, pong_size)
                if connection.queries:
                    self.gossip.refill_query_budget(connection)
                if connection.starved:
                    self.answers.resume(connection)
            self._shed()
            self._check_held_sessions(now_s)
            self._let_go(now_s)
            self.gossip.on_tick()
            self.uplink.beat()
            self._standbys.on_tick(self._backends)
            self.admission.on_tick(now_s)
            self.budget.on_tick(now_s)
            self.strangers.on_tick(now_s)
            self.onions.budget.peers.on_tick(now_s)
            if self.tls is not None:
                self.tls.on_tick()


async def _refuse_key(ours: bytes, theirs: bytes) -> None:
    """Run as a task, so that the error ends the process: every backend would have the same mismatch."""
    raise Refused(f"node_key: is that of node {ours.hex()}, the backend is {theirs.hex()}; take its key")
