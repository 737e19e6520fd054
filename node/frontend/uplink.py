"""The frontend's end of the link to the backend: reconnects, sends frames and dispatches received ones."""

import asyncio
from collections.abc import Awaitable, Iterable, Sequence
from contextlib import suppress
from itertools import count
from typing import Protocol, assert_never, cast

from msgspec.structs import replace

from node.errors import MalformedMessage
from node.frontend.connection import PauseReason, PeerConnection
from node.frontend.onion_message_limiter import MAX_AHEAD_BYTES
from node.frontend.stranger_queue import StrangerQueue
from node.gossip.graph import Delta
from node.link import frames
from node.link.graph_records import decode_deltas
from node.link.heartbeats import stalled_s
from node.link.held_sessions import held_session_batches
from node.link.messages import (
    MAX_FRONTEND_ID,
    PRESENTING,
    PROTOCOL_MAX,
    PROTOCOL_MIN,
    BackendStopping,
    CloseSession,
    ControlMessage,
    DialFailed,
    DialPeer,
    DialPolicy,
    DialPolicyChanged,
    DrainFrontend,
    FrontendStatus,
    GossipVerdicts,
    GraphDiffers,
    GraphRequest,
    GraphSynced,
    HandshakeAct,
    HandshakeEstablished,
    HandshakeRefused,
    HandshakeStarted,
    Heartbeat,
    Hello,
    LeaderReport,
    LimitShares,
    LinkRejected,
    LocalHandshakeDone,
    PeerHasChannels,
    SessionAcks,
    SessionEnded,
    SessionReady,
    SessionsAdopted,
    StartGossipSync,
    TakenOver,
    ToFrontend,
    Welcome,
)
from node.runtime import logs
from node.runtime.diagnosis.host import HostMonitor
from node.runtime.runtime import Runtime
from node.runtime.tls.mutual import MutualTls
from node.wire.features import Feature, Features

CONNECT_TIMEOUT_S = 3.0  # a host that is down sends no reset
WELCOME_TIMEOUT_S = 3.0  # after connecting; a live backend answers in milliseconds
UNECHOED_S = 1.8  # of heartbeats from a backend that echoes none of ours: it cannot hear us
FOLLOW_S, FOLLOW_PAUSE_S = 5.0, 0.04  # for how long and how often only a new leader is dialled
# Acks only open the backend's windows, and each costs both processes a system call. So they wait for the next
# heartbeat, unless all sessions together have received this share of one session's window.
BACKEND_TIME_ERROR_S = 30.0
ACK_AT_WINDOW_SHARE = 1 / 8

log = logs.get("uplink")


class UplinkHandler(Protocol):
    """The frontend's callbacks for the backend's messages."""

    connections: dict[int, PeerConnection]
    queue: StrangerQueue

    def welcome(self, message: Welcome) -> None: ...
    def link_lost(self, *, hold: bool, silent: bool) -> None: ...
    def link_refused(self) -> None:
        """A backend accepted the connection, and closed it before its Welcome."""
        ...

    def status(self) -> FrontendStatus: ...
    def synced_round(self) -> int: ...
    def dial(self, message: DialPeer) -> None: ...
    def set_dial_policy(self, dialling: DialPolicy) -> None: ...
    def drain(self, over_s: float | None) -> None: ...
    def start_sync(self, connection: PeerConnection, request: StartGossipSync) -> None: ...
    def verdicts(self, verdicts: tuple[tuple[int, int], ...]) -> None: ...
    def shares(self, message: LimitShares) -> None: ...
    def graph_records(self, first_sequence: int, deltas: Iterable[Delta]) -> None: ...
    def graph_differs(self, buckets: Sequence[int]) -> None: ...
    def graph_current(self, sequence: int) -> None: ...


class BackendLink(asyncio.Protocol):
    """The link to the backend. One object serves all reconnections."""

    def __init__(self, runtime: Runtime, handler: UplinkHandler, frontend_id: str, version: str) -> None:
        self._runtime = runtime
        self._handler = handler
        self._id = frontend_id
        self._version = version
        self._transport: asyncio.Transport | None = None
        self._gathered: list[bytes] | None = None  # frames buffered for one write
        self._reader = frames.FrameReader()
        self._lost = asyncio.Event()
        self._acks: dict[int, int] = {}
        self._unacked_bytes = 0
        self._offer = 0
        self.host = HostMonitor()
        self.highest_epoch = 0
        self.welcomed: Welcome | None = None
        self._hold = False
        self._silent = False  # the link ended by a heartbeat timeout
        self.rejected = ""
        self._refused = False
        self._tls: MutualTls | None = None
        self.addresses: tuple[str, ...] = ()
        self.capabilities: tuple[str, ...] = ()
        self.heard_s = 0.0
        self.leader_heard_s = 0.0  # its last heartbeat
        self._echoed_s = float("inf")
        self._beat_s = 0.0
        self._was_rejected = False  # this connection ended with LinkRejected
        self.welcomes = 0
        self._takes_onion_frames = False
        self._address = ""  # that is dialled, or linked
        self._next_leader, self._next_epoch, self._follow_until_s = "", 0, 0.0
        self._wait: asyncio.Timeout | None = None  # for a connection, or for the next attempt

    @property
    def queue_bytes(self) -> int:
        """The number of bytes that wait to be written to the backend."""
        return 0 if self._transport is None else self._transport.get_write_buffer_size()

    @property
    def is_up(self) -> bool:
        """Whether a backend is connected."""
        return self.welcomed is not None

    @property
    def is_busy(self) -> bool:
        return self.queue_bytes > MAX_AHEAD_BYTES

    @property
    def leader_address(self) -> str:
        return self._address if self.is_up else ""

    @property
    def is_unheard(self) -> bool:
        """Whether the last link worked only towards us in the end."""
        return self.leader_heard_s - self._echoed_s > UNECHOED_S

    def leader_report(self, *, hears_standby: bool) -> LeaderReport:
        silent_s = self._runtime.monotonic() - self.heard_s
        return LeaderReport(
            self._id[:MAX_FRONTEND_ID], self.highest_epoch, self.is_up, silent_s, hears_standby
        )

    # connecting

    async def run(self, addresses: Sequence[str], pause_s: float, tls: MutualTls | None = None) -> None:
        """Connect and reconnect for ever: a frontend never exits because its backend is gone.

        Of several addresses, one is the leader's; the others do not listen, or reject us. The list may
        change meanwhile.
        """
        self._tls = tls
        unreachable: set[str] = set()
        for attempt in count():
            address = self._address = (
                self._next_leader if self._is_following else addresses[attempt % len(addresses)]
            )
            self._lost.clear()
            self._reader = frames.FrameReader()
            try:
                await self._within(CONNECT_TIMEOUT_S, self._runtime.connect(address, lambda: self, tls=tls))
            except (OSError, TimeoutError) as error:
                if address not in unreachable:  # log it once, though it is retried
                    log.warning("no_backend", address=address, error=str(error), again_s=pause_s)
                unreachable.add(address)
            else:
                unreachable.discard(address)
                await self._lost.wait()
            wait_s = pause_s / len(addresses) * (0.5 + self._runtime.random.random())
            with suppress(TimeoutError):
                await self._within(None, asyncio.sleep(FOLLOW_PAUSE_S if self._is_following else wait_s))

    async def _within(self, timeout_s: float | None, work: Awaitable[object]) -> None:
        """Raises TimeoutError, also when `follow` interrupts it."""
        try:
            async with asyncio.timeout(timeout_s) as self._wait:
                await work
        finally:
            self._wait = None

    @property
    def _is_following(self) -> bool:
        return self._runtime.monotonic() < self._follow_until_s

    def follow(self, address: str, epoch: int) -> None:
        """The backend at this address has taken over: leave the former leader, which may never close the link."""
        if epoch <= self.highest_epoch or (address, epoch) == (self._next_leader, self._next_epoch):
            return
        self._next_leader, self._next_epoch = address, epoch
        self._follow_until_s = self._runtime.monotonic() + FOLLOW_S
        if self._transport is None:
            if self._wait is not None and not self._wait.expired():
                self._wait.reschedule(0)
        elif address != self._address:
            self._was_rejected = True  # says nothing of our certificate
            self.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports are not asyncio's subclasses
        transport = cast(asyncio.Transport, transport)
        self._transport = transport
        self._silent = self._was_rejected = False
        self.heard_s = self._beat_s = self._runtime.monotonic()
        hello = Hello(
            protocol_min=PROTOCOL_MIN,
            protocol_max=PROTOCOL_MAX,
            frontend_id=self._id,
            version=self._version,
            highest_epoch=self.highest_epoch,
            capabilities=(*self.capabilities, "shares"),
            addresses=self.addresses,
        )
        self._control(hello)

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        self._acks.clear()
        if self.welcomed is None and not self._was_rejected and self._tls is not None:
            self._handler.link_refused()
        if self.welcomed is None and not (self._was_rejected or self.rejected or self._refused):
            # over TLS 1.3, this is also how a frontend learns that its certificate was rejected
            self._refused = True  # log it once, though it is retried
            log.warning("link_refused", error=str(exc or "closed before the welcome; see the backend's log"))
        if self.welcomed is not None:
            self.welcomed = None
            self._handler.link_lost(hold=self._hold, silent=self._silent)
        self._lost.set()

    def data_received(self, data: bytes) -> None:
        self.heard_s = self._runtime.monotonic()
        try:
            for kind, body in self._reader.receive(data):
                self._frame(kind, body)
        except MalformedMessage as error:
            log.error("link_malformed", error=str(error))
            self.abort()
        window_bytes = self.welcomed.limits.session_window_bytes if self.welcomed else 0
        if self._unacked_bytes >= window_bytes * ACK_AT_WINDOW_SHARE:
            self._flush_acks()

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    def beat(self) -> None:
        """Send a heartbeat, and close the link if it has been silent. Called once per interval."""
        if self._transport is None:
            return
        welcomed = self.welcomed
        patience_s = WELCOME_TIMEOUT_S if welcomed is None else welcomed.limits.beat_timeout_s
        now_s = self._runtime.monotonic()
        self._echoed_s += stalled_s(self._beat_s, now_s)
        self.heard_s = min(now_s, self.heard_s + stalled_s(self._beat_s, now_s))
        self._beat_s = now_s
        if now_s - self.heard_s > patience_s:
            log.error("link_silent")
            self._silent = True
            self.abort()
        if welcomed is None:
            return
        status = self._handler.status()
        self.gather()
        self._flush_acks()
        time_s = 0 if self.host.clock is None else max(1, int(self.host.clock.system()))
        self._control(Heartbeat(1, synced_round=self._handler.synced_round(), time_s=time_s))
        self._control(status)
        self.flush()

    def report_status(self) -> None:
        """For a change that the backend must not learn only with the next heartbeat."""
        if self.welcomed is not None:
            self._control(self._handler.status())

    def report_stop(self) -> None:
        """So that the backend does not blame the peers for the disconnections that follow."""
        if self.welcomed is not None:
            self._control(replace(self._handler.status(), draining=True))

    # frames

    def _frame(self, kind: int, body: bytes) -> None:
        if self.welcomed is None and kind != frames.CONTROL:
            raise MalformedMessage(f"a frame of kind {kind} before the welcome")
        if kind == frames.PEER:
            number, sequence, raw = frames.split_peer(body)
            connection = self._handler.connections.get(number)
            if connection is None or connection.suspended:
                return
            if connection.receive_window.receive(sequence):
                self._unacked_bytes += len(raw)
                connection.relay(raw)
                self._take_over(connection)
        elif kind == frames.ONION:
            number, raw = frames.split_onion(body)
            if connection := self._handler.connections.get(number):
                connection.send_onion_message(raw)
        elif kind == frames.GRAPH:
            first_sequence, records = frames.split_graph(body)
            self._handler.graph_records(first_sequence, decode_deltas(records))
        elif kind == frames.CONTROL:
            self._receive(frames.decode_to_frontend(body))
        else:
            raise MalformedMessage(f"a frame of kind {kind}")

    def _on_heartbeat(self, message: Heartbeat) -> None:
        self.leader_heard_s = self.heard_s
        if message.echo:
            self._echoed_s = self.heard_s
        if message.time_s:
            self.host.witness(message.time_s, BACKEND_TIME_ERROR_S)
        if message.number:
            self._control(Heartbeat(0, echo=message.number))

    def _receive(self, message: ToFrontend) -> None:
        if self.welcomed is None:
            self._first(message)
            return
        connections = self._handler.connections
        match message:
            case Welcome() | LinkRejected() | TakenOver():
                raise MalformedMessage("a welcome comes first, and once")
            case Heartbeat():
                self._on_heartbeat(message)
            case SessionAcks(acks):
                for number, sequence in acks:
                    if connection := connections.get(number):
                        self._on_ack(connection, sequence)
            case HandshakeAct(number, act, _):
                if connection := connections.get(number):
                    connection.act(act)
            case HandshakeEstablished():
                if connection := connections.get(message.session):
                    connection.established(message)
            case HandshakeRefused(number, cause):
                if connection := connections.get(number):
                    connection.close(cause)
            case DialPeer():
                self._handler.dial(message)
            case CloseSession(number, cause, last):
                if connection := connections.get(number):
                    connection.close(cause, last)
            case SessionsAdopted(sessions):
                for number, sequence in sessions:
                    if connection := connections.get(number):
                        self._on_adopted(connection, sequence)
            case BackendStopping(returns):
                self._hold = returns
            case StartGossipSync(number):
                if connection := connections.get(number):
                    self._handler.start_sync(connection, message)
            case PeerHasChannels(number):
                if connection := connections.get(number):
                    connection.mark_has_channels()
            case DialPolicyChanged(dialling):
                self._handler.set_dial_policy(dialling)
            case LimitShares():
                self._handler.shares(message)
            case DrainFrontend(over_s):
                self._handler.drain(over_s)
            case GraphDiffers(buckets):
                self._handler.graph_differs(buckets)
            case GraphSynced(sequence):
                self._handler.graph_current(sequence)
            case GossipVerdicts(verdicts):
                self._handler.verdicts(verdicts)
            case _:
                assert_never(message)

    def _first(self, message: ToFrontend) -> None:
        """Handle a message before Welcome. Commands are refused, since the backend may be a deposed leader."""
        if isinstance(message, Welcome):
            self._welcome(message)
        elif isinstance(message, LinkRejected):
            self._was_rejected = True
            if not message.is_standby:
                self.rejected, self._follow_until_s = message.reason, 0.0
                log.error("rejected", reason=message.reason)
            self.abort()
        elif not isinstance(message, Heartbeat):
            raise MalformedMessage(f"{type(message).__name__} before the welcome")

    def _welcome(self, message: Welcome) -> None:
        """Accept a Welcome, unless its epoch is older than one already seen (fencing)."""
        if message.epoch < self.highest_epoch:
            raise MalformedMessage(f"epoch {message.epoch} is over, {self.highest_epoch} was seen")
        if not PROTOCOL_MIN <= message.protocol <= PROTOCOL_MAX:
            raise MalformedMessage(f"protocol {message.protocol} was not offered")
        self.rejected = ""
        self._refused = False
        self._follow_until_s = 0.0
        self.leader_heard_s, self._echoed_s = self.heard_s, float("inf")
        self.highest_epoch = message.epoch
        self.welcomed = message
        self.welcomes += 1
        self._takes_onion_frames = Features.from_bytes(message.features).supports(
            Feature.OPTION_ONION_MESSAGES
        )
        self._hold = message.protocol >= PRESENTING
        self._handler.welcome(message)
        if self._hold:
            for part in held_session_batches(
                [c.held() for c in self._handler.connections.values() if c.suspended]
            ):
                self._control(part)
        self.report_status()  # so that the backend does not dial through a draining frontend

    def _on_adopted(self, connection: PeerConnection, sequence: int) -> None:
        """Resume a held session: resend the peer's messages after `sequence` to the backend."""
        if not connection.suspended:
            raise MalformedMessage(f"session {connection.number} was not presented")
        connection.suspended = False
        self._on_ack(connection, sequence)
        for number, raw in connection.send_window.unacknowledged():
            self._write(frames.peer(connection.number, number, raw))

    def _on_ack(self, connection: PeerConnection, sequence: int) -> None:
        connection.send_window.acked(sequence)
        if not connection.send_window.unacked_bytes:
            self._handler.queue.on_acknowledged(connection)
        if not connection.send_window.exhausted:
            connection.release(PauseReason.CREDIT)

    def _control(self, message: ControlMessage) -> None:
        self._write(frames.control(message))

    def gather(self) -> None:
        """Buffer frames until `flush`, since each write costs both processes a system call."""
        self._gathered = []

    def flush(self) -> None:
        gathered, self._gathered = self._gathered, None
        if gathered:
            self._write(b"".join(gathered))

    def _write(self, frame: bytes) -> None:
        if self._gathered is not None:
            self._gathered.append(frame)
        elif self._transport is not None:
            self._transport.write(frame)

    def delayed_ack(self, session: int) -> int | None:
        """The sequence number that the next ack will have for this session, if any."""
        return self._acks.get(session)

    def _flush_acks(self) -> None:
        self._unacked_bytes = 0
        if self._acks:
            self._control(SessionAcks(tuple(self._acks.items())))
            self._acks.clear()

    # called by peer connections

    def handshake_started(self, connection: PeerConnection, act: bytes) -> None:
        self._control(HandshakeStarted(connection.number, connection.address, act))

    def handshake_done(self, connection: PeerConnection) -> None:
        """Report a handshake that ran in this frontend. `connection.node_id` is the peer."""
        self._control(LocalHandshakeDone(connection.number, connection.address, connection.node_id))

    def act(self, connection: PeerConnection, act: bytes) -> None:
        self._control(HandshakeAct(connection.number, act, connection.dial))

    def ready(self, connection: PeerConnection, init: bytes) -> None:
        self._control(SessionReady(connection.number, init, connection.address))

    def message(self, connection: PeerConnection, raw: bytes) -> None:
        """Send a peer's message to the backend, and keep it until it is acknowledged."""
        sequence = connection.send_window.sent(len(raw), raw)
        if not connection.suspended:
            self._write(frames.peer(connection.number, sequence, raw))

    def onion_message(self, connection: PeerConnection, raw: bytes) -> None:
        if self._takes_onion_frames:
            self._write(frames.onion(connection.number, raw))
        else:  # a backend of an earlier release takes it like any other message
            connection.forward(raw)

    def sent(self, connection: PeerConnection) -> None:
        """The peer has caught up with reading: acknowledge what the backend sent it meanwhile."""
        self._take_over(connection)
        self._flush_acks()

    def _take_over(self, connection: PeerConnection) -> None:
        """Acknowledge the backend's messages for this peer, unless the peer is slow to read (backpressure)."""
        if connection.suspended:
            return
        if connection.writable and connection.receive_window.sequence:
            self._acks[connection.number] = connection.receive_window.sequence

    def ended(self, connection: PeerConnection, cause: str) -> None:
        self._acks.pop(connection.number, None)
        if connection.dial is not None and (connection.session is None or not connection.session.ready):
            self._control(DialFailed(connection.dial, cause))
        self._control(SessionEnded(connection.number, cause))

    def dial_failed(self, dial: int, cause: str) -> None:
        self._control(DialFailed(dial, cause))

    def offer(self, session: int, raw: bytes) -> int:
        """Ask the backend to validate an announcement. Returns the number that the verdict will have."""
        self._offer = (self._offer + 1) & 0xFFFF_FFFF
        self._write(frames.offer(self._offer, session, raw))
        return self._offer

    def graph_wanted(self, after: int, digests: bytes = b"") -> None:
        self._control(GraphRequest(after, digests))
