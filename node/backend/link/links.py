"""The backend's end of the link to one frontend: decodes its frames, and dispatches them."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import assert_never, cast

from node.backend.link.greeting import BackendIdentity, name_of, protocol_of, rejection_reason, welcome
from node.backend.link.handler import LinkHandler
from node.backend.link.link_handshakes import LinkHandshakes
from node.backend.link.scheduler import MessageScheduler, Work
from node.backend.link.session import Session, SessionState
from node.errors import MalformedMessage
from node.link import frames
from node.link.heartbeats import stalled_s
from node.link.messages import (
    KNOWS,
    MAX_FRONTEND_ID,
    PRESENTING,
    REDIALS,
    BackendStopping,
    CloseSession,
    DialFailed,
    DialPolicy,
    DialPolicyChanged,
    FrontendStatus,
    GraphRequest,
    HandshakeAct,
    HandshakeStarted,
    Heartbeat,
    HeldSession,
    HeldSessions,
    Hello,
    LeaderReport,
    LinkRejected,
    LocalHandshakeDone,
    PeerHasChannels,
    SessionAcks,
    SessionEnded,
    SessionReady,
    SessionsAdopted,
    TakenOver,
    ToBackend,
)
from node.peer.handshake import HandshakeInitiator
from node.runtime import logs
from node.runtime.handshakes import HandshakeWorker
from node.runtime.processes import process_of, when_ended
from node.runtime.runtime import Runtime
from node.runtime.tls.certificates import MemberIdentity
from node.runtime.tls.mutual import peer_of
from node.wire.ids import NodeId

MAX_ADDRESS = 300  # characters: the longest host name, and a port
MAX_GATHERED_BYTES = 1 << 20  # of frames that wait for each other: room for every HTLC of a channel
MAX_LINK_BUFFER_BYTES = 64 << 20  # a frontend that reads this slowly is as good as dead

log = logs.get("link")


class FrontendLink(asyncio.Protocol):
    """One frontend's connection."""

    def __init__(
        self,
        runtime: Runtime,
        handler: LinkHandler["FrontendLink"],
        identity: BackendIdentity,
        handshakes: HandshakeWorker,
    ) -> None:
        self._runtime = runtime
        self._handler = handler
        self._identity = identity
        self._handshakes = handshakes
        self._handshaking = LinkHandshakes(runtime, self, handler.established, handshakes)
        self._reader = frames.FrameReader()
        self._transport: asyncio.Transport | None = None
        self._out: list[bytes] = []  # frames that go with the next write
        self._out_bytes = 0
        self._turns = MessageScheduler(self._deal)
        self._acks: dict[int, int] = {}
        self._durable_acks: dict[int, int] = {}
        self._member: MemberIdentity | None = None
        self.frontend_id = ""
        self.capabilities: tuple[str, ...] = ()
        self.version = ""
        self.address = ""  # on which it takes peers
        self.protocol = 0
        self.sessions: dict[int, Session] = {}
        self.dials: dict[int, HandshakeInitiator] = {}
        self.drained = False  # asked to
        self.heard_s = runtime.monotonic()
        self.delay_s = 0.0
        self.clock_skew_s: float | None = None  # of its system clock over our time, if it reports that
        self.status: FrontendStatus | None = None
        self.synced_round = 0  # as in its last heartbeat
        self.writable = True
        self.silent = False  # how it ended: the frontend fell silent
        self.process = 0
        self._has_died = False
        self._watch_ends: Callable[[], None] | None = None
        self._ignores_input = False
        self._beat = 0
        self._beat_sent_s = self.heard_s

    # asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport = cast(asyncio.Transport, transport)  # uvloop's are not its subclasses
        self._member = peer_of(transport)
        self._transport.set_write_buffer_limits(high=1 << 20)
        self.process = process_of(transport)
        self._watch_ends = when_ended(transport, self.died)

    def data_received(self, data: bytes) -> None:
        if self._ignores_input:
            return
        self.heard_s = self._runtime.monotonic()
        self._deal(partial(self._frames, data))

    def _frames(self, data: bytes) -> None:
        for kind, body in self._reader.receive(data):
            if not self._ignores_input:
                self._frame(kind, body)

    def _deal(self, work: Work) -> None:
        try:
            work()
        except MalformedMessage as error:
            log.error("link_malformed", frontend=self.frontend_id, error=str(error))
            self.close()

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        if self._watch_ends is not None:
            self._watch_ends()
        if self.frontend_id:
            self._handler.link_down(self)
        self.let_go()

    def died(self) -> None:
        """The frontend's process is gone, and with it the sessions that it could have held."""
        self._has_died = True
        if self._transport is None and self.frontend_id:
            self._handler.presented(self)

    def let_go(self) -> None:
        """End this link's sessions, or leave them with the frontend if it can hold them."""
        self._ignores_input = True
        for session in list(self.sessions.values()):
            if self.protocol >= PRESENTING and session.state is SessionState.READY and not self._has_died:
                self.freeze(session)
            else:
                self.ended(session, "link lost")

    def freeze(self, session: Session) -> None:
        """Stop reading from and writing to a session, and leave it with its frontend."""
        session.state = SessionState.ENDED
        self._forget(session)
        self._handler.lost(session)

    def pause_writing(self) -> None:
        self.writable = False

    def resume_writing(self) -> None:
        self.writable = True
        self._handler.writable(self)

    @property
    def queue_bytes(self) -> int:
        """What waits to be written to the frontend."""
        return 0 if self._transport is None else self._transport.get_write_buffer_size()

    @property
    def draining(self) -> bool:
        """Whether it is to get no new peers: it was asked to drain, or is about to end."""
        return self.drained or (self.status is not None and self.status.draining)

    @property
    def is_lost(self) -> bool:
        """Whether it has let go of its sessions."""
        return self._ignores_input

    # towards the frontend

    def gather(self, frame: bytes) -> None:
        """Buffer a frame until the next write, to save both processes a system call."""
        self._out.append(frame)
        self._out_bytes += len(frame)
        if self._out_bytes >= MAX_GATHERED_BYTES:
            self.write(b"")

    def write_soon(self, frame: bytes) -> None:
        """Write a frame together with the others of this turn of the loop."""
        self.gather(frame)
        asyncio.get_running_loop().call_soon(self.write, b"")

    def write(self, frame: bytes) -> None:
        """Write a frame now, after the buffered ones."""
        if self._out:
            frame, self._out, self._out_bytes = b"".join((*self._out, frame)), [], 0
        if self._transport is None or not frame:
            return
        if not self._identity.may_speak():  # fenced: the frontend will find the new leader
            self._transport.abort()
            return
        self._transport.write(frame)
        if self._transport.get_write_buffer_size() > MAX_LINK_BUFFER_BYTES:
            log.error("link_overflow", frontend=self.frontend_id)
            self._transport.abort()

    def end_session(self, session: Session, cause: str, message: bytes = b"") -> None:
        """Have the frontend close it, after `message`; for us it is over now."""
        self.write(frames.control(CloseSession(session.number, cause, message)))
        self.ended(session, cause)

    def dial_by(self, dialling: DialPolicy) -> None:
        """A frontend of an older release keeps the former until it links again."""
        if REDIALS in self.capabilities:
            self.write(frames.control(DialPolicyChanged(dialling)))

    def know(self, session: Session) -> None:
        self._turns.know(session.number)
        if KNOWS in self.capabilities:
            self.write(frames.control(PeerHasChannels(session.number)))

    def seal_acks(self) -> None:
        """Seal the acks of a closed transaction. They are sent once it is durable."""
        self._durable_acks |= self._acks
        self._acks.clear()

    def flush_acks(self) -> None:
        """Send the sealed acks, now that their transaction is durable."""
        acks, self._durable_acks = self._durable_acks, {}
        self.write(frames.control(SessionAcks(tuple(acks.items()))) if acks else b"")

    def beat(self) -> None:
        """Send a heartbeat, and close the link if the frontend's have stopped."""
        now_s = self._runtime.monotonic()
        limits = self._identity.limits
        self.heard_s = min(now_s, self.heard_s + stalled_s(self._beat_sent_s, now_s))
        if now_s - self.heard_s > limits.beat_timeout_s:
            log.error("link_silent", frontend=self.frontend_id, silent_s=round(now_s - self.heard_s, 1))
            self.silent = True
            if self._transport is not None:
                self._transport.abort()
            return
        self._beat += 1
        self._beat_sent_s = now_s
        time_s = 0 if self.clock_skew_s is None else max(1, int(self._runtime.now()))
        self.write(frames.control(Heartbeat(self._beat, time_s=time_s)))
        patience_s = 2 * (limits.handshake_timeout_s + limits.init_timeout_s)
        for session in [s for s in self.sessions.values() if s.state is not SessionState.READY]:
            if now_s - session.since_s > patience_s:
                self.end_session(session, "timeout")

    def leave(self, *, returns: bool) -> None:
        """Say that the backend stops, and whether sessions are worth holding."""
        if self.protocol >= PRESENTING:
            self.write(frames.control(BackendStopping(returns)))

    def close(self) -> None:
        self.write(b"")  # what was gathered
        if self._transport is not None:
            self._transport.close()

    # from the frontend

    def _frame(self, kind: int, body: bytes) -> None:
        if kind == frames.PEER:
            number, sequence, raw = frames.split_peer(body)
            if number in self.sessions:
                self._turns.take(number, partial(self._on_peer_message, number, sequence, raw))
        elif kind == frames.CONTROL:
            self._control(frames.decode_to_backend(body))
        elif kind == frames.ONION and self.frontend_id:
            number, raw = frames.split_onion(body)
            if (session := self.sessions.get(number)) and session.state is SessionState.READY:
                self._handler.onion_message(session, raw)
        elif kind == frames.OFFER and self.frontend_id:
            offer, _, raw = frames.split_offer(body)
            self._handler.offered(self, offer, raw)
        else:
            raise MalformedMessage(f"a frame of kind {kind}")

    def _on_peer_message(self, number: int, sequence: int, raw: bytes) -> None:
        session = self.sessions.get(number)
        if session is None or session.state is not SessionState.READY:
            return  # it ended while the message was on its way
        if session.receive_window.receive(sequence):
            self._acks[number] = sequence
            self._handler.message(session, raw)

    def _status(self, status: FrontendStatus) -> None:
        self.status = status
        for each in status.traffic:
            if session := self.sessions.get(each.session):
                session.traffic = each

    def _control(self, message: ToBackend) -> None:
        if isinstance(message, Hello) and not self.frontend_id:
            self._hello(message)
            return
        if isinstance(message, LeaderReport) and not self.frontend_id:  # it takes us for a standby
            self._ignores_input = True
            self.write(frames.control(TakenOver(self._identity.epoch)))
            self.close()
            return
        if not self.frontend_id or isinstance(message, Hello | LeaderReport):
            raise MalformedMessage("a frontend says hello first, and once")
        match message:
            case Heartbeat():
                self._beat_heard(message)
            case FrontendStatus():
                self._status(message)
            case SessionAcks(acks):
                self._on_acks(acks)
            case HandshakeStarted(number, address, act):
                self._handshaking.started(number, address, act)
            case HandshakeAct(number, act, dial):
                self._handshaking.act(number, act, dial)
            case LocalHandshakeDone(number, address, node_id):
                self._handshaking.done(number, address, NodeId(node_id))
            case DialFailed(dial, cause):
                self.dials.pop(dial, None)
                self._handler.dial_failed(self, dial, cause[:MAX_ADDRESS])
            case SessionReady(number, init, address):
                if (session := self.sessions.get(number)) and session.state is SessionState.INIT:
                    session.state = SessionState.READY
                    session.address = address[:MAX_ADDRESS]
                    self._handler.ready(session, init)
            case SessionEnded(number, cause):
                if ended := self.sessions.get(number):
                    self._turns.take(number, partial(self.ended, ended, cause[:MAX_ADDRESS]))
            case GraphRequest(after, digests):
                self._handler.graph_wanted(self, after, digests)
            case HeldSessions():
                self._present(message)
            case _:
                assert_never(message)

    def _hello(self, hello: Hello) -> None:
        """Negotiate the protocol version, and welcome or reject the frontend."""
        name, protocol = name_of(hello), protocol_of(hello)
        if reason := rejection_reason(hello, self._identity, self._member):
            self._reject(reason)
        elif not self._identity.may_speak():
            self._reject("this backend does not lead at the moment")
        elif reason := self._handler.refusal(name, self.process):
            self._reject(reason)
        else:
            self.frontend_id, self.protocol = name, protocol
            self.capabilities = hello.capabilities[:MAX_FRONTEND_ID]
            self.version = hello.version[:MAX_FRONTEND_ID]
            self.address = next(iter(hello.addresses), "")[:MAX_ADDRESS]
            elsewhere = self._handshakes.elsewhere
            answer = welcome(
                self._identity, protocol, frontend_handshakes=elsewhere, capabilities=self.capabilities
            )
            self.write(frames.control(answer))
            self._handler.link_up(self)
            if protocol < PRESENTING:
                self._handler.presented(self)

    def _reject(self, reason: str) -> None:
        log.warning("frontend_rejected", member=self._member and self._member.name, reason=reason)
        self._ignores_input = True  # also for what came with its hello
        if self._transport is not None:  # fenced or not: this carries nothing to a peer
            self._transport.write(frames.control(LinkRejected(reason)))
        self.close()

    def _beat_heard(self, beat: Heartbeat) -> None:
        if beat.time_s:
            self.clock_skew_s = beat.time_s - self._runtime.now()
        if beat.echo and beat.echo == self._beat:
            self.delay_s = self._runtime.monotonic() - self._beat_sent_s
        if beat.number:
            self.synced_round = beat.synced_round
            self.write(frames.control(Heartbeat(0, echo=beat.number)))

    def _on_acks(self, acks: tuple[tuple[int, int], ...]) -> None:
        for number, sequence in acks:
            if session := self.sessions.get(number):
                session.send_window.acked(sequence)

    def _present(self, message: HeldSessions) -> None:
        """Adopt or close each session; what is said to an adopted one comes after that, on the same stream."""
        if self.protocol < PRESENTING:
            raise MalformedMessage("sessions are not presented in this protocol")
        adopted = []
        for held in message.sessions:
            if held.number in self.sessions:
                raise MalformedMessage(f"session {held.number} is taken")
            session = self._held_session(held)
            refused = self._handler.adopt(session, held)
            if refused is not None:
                self.write(frames.control(CloseSession(held.number, refused)))
                continue
            self.sessions[held.number] = session
            adopted.append((held.number, session.receive_window.sequence))
        if adopted:
            self.write(frames.control(SessionsAdopted(tuple(adopted))))
        if message.last:
            self._handler.presented(self)

    def _held_session(self, held: HeldSession) -> Session:
        window = self._identity.limits.session_window_bytes
        since_s = self._runtime.monotonic() - held.age_s
        session = Session(self, held.number, held.address[:MAX_ADDRESS], since_s, window)
        session.node_id = NodeId(held.node_id)
        session.incoming = held.incoming
        return session

    # sessions

    def new_session(self, number: int, address: str) -> Session:
        if number in self.sessions:
            raise MalformedMessage(f"session {number} is taken")
        window = self._identity.limits.session_window_bytes
        session = Session(self, number, address[:MAX_ADDRESS], self._runtime.monotonic(), window)
        self.sessions[number] = session
        return session

    def ended(self, session: Session, cause: str) -> None:
        was = session.state
        session.state = SessionState.ENDED
        self._forget(session)
        if was is SessionState.READY:
            self._handler.ended(session, cause)

    def _forget(self, session: Session) -> None:
        self.sessions.pop(session.number, None)
        self._turns.forget(session.number)
        self._acks.pop(session.number, None)
        self._durable_acks.pop(session.number, None)
