"""One peer's connection at a frontend: socket, BOLT 8 transport and BOLT 1 session. Nothing is stored.

It applies backpressure: while the session's flow-control window to the backend is full, the socket is not
read. Gossip never pauses the reading of a peer with channels (`frontend.gossip_inbox`).
"""

import asyncio
from enum import Enum
from typing import cast

from node.config.addresses import join_address
from node.errors import MalformedMessage, PeerFault
from node.frontend.frontend_parts import ConnectionContext
from node.frontend.graceful_close import close_gracefully
from node.frontend.read_scheduler import MUCH_BYTES
from node.link.flow import ReceiveWindow, SendWindow
from node.link.messages import HandshakeEstablished, HeldSession, SessionTraffic
from node.peer.connection import ActBuffer
from node.peer.handshake import ACT_ONE_SIZE, ACT_THREE_SIZE, ACT_TWO_SIZE, HandshakeFailed, HandshakeResult
from node.peer.notice import warning
from node.peer.proxy import is_header
from node.peer.routing import ONION_MESSAGE, MessageDestination, is_custom, is_lsps
from node.peer.session import PeerSession
from node.peer.transport import NoiseTransport
from node.runtime import logs
from node.runtime.runtime import limit_unsent
from node.runtime.token_bucket import TokenBucket
from node.wire.addresses import public_descriptor
from node.wire.bolt1 import Init, PeerStorage
from node.wire.bolt7 import ChannelUpdate
from node.wire.codec import encode

CHANNEL_UPDATE = ChannelUpdate.number.to_bytes(2, "big")
START_BATCH, BATCH_SIZE_FIELD, MAX_BATCHED_MESSAGES = (127).to_bytes(2, "big"), slice(34, 36), 20
PEER_STORAGE = PeerStorage.number.to_bytes(2, "big")
# No more gossip is written above this, and the kernel takes as much again. Any other message waits behind
# those two and one slice at most.
WRITE_HIGH_BYTES = 64 * 1024

log = logs.get("connection")


class PauseReason(Enum):
    """Why reading from a socket is paused."""

    CREDIT = 1
    GOSSIP = 2
    QUERIES = 3
    STRANGER = 4
    TURN = 5


class PeerConnection(asyncio.Protocol):
    """Decrypts a peer's messages and routes them to the backend, to gossip or to its own session."""

    __slots__ = (
        "_acts",
        "_allowance",
        "_batch",
        "_frontend",
        "_holds",
        "_out",
        "_socket",
        "_transport",
        "_waiting_for_backend",
        "_wanted",
        "_writable",
        "address",
        "bytes_in",
        "bytes_out",
        "dial",
        "ended",
        "is_stranger",
        "node_id",
        "number",
        "queries",
        "receive_window",
        "send_window",
        "session",
        "since_s",
        "starved",
        "suspended",
        "unanswered",
    )

    def __init__(
        self,
        frontend: ConnectionContext["PeerConnection"],
        *,
        dial: int | None = None,
        first_act: bytes = b"",
        address: str = "",
    ) -> None:
        self._frontend = frontend
        self.number = frontend.next_number()
        self._batch: list[bytes] | None = None  # a start_batch, and the messages that have followed it
        self.dial = dial
        self.address = address
        self.since_s = frontend.runtime.monotonic()
        self.node_id = b""
        self.bytes_in = self.bytes_out = 0
        self.session: PeerSession | None = None
        self.send_window = SendWindow(frontend.limits.session_window_bytes)
        self.receive_window = ReceiveWindow()
        self.unanswered = 0  # announcements that wait for their verdicts, see `frontend.gossip`
        self.starved = False  # its gossip reply budget is used up, so replies wait
        self.queries = 0.0  # query budget used, see `frontend.gossip`
        self.ended = False
        self.suspended = False  # no backend has adopted it yet, so its messages wait
        self._acts: ActBuffer | None = ActBuffer()
        self._wanted = ACT_ONE_SIZE if dial is None else ACT_TWO_SIZE
        self._waiting_for_backend = False
        self._transport: NoiseTransport | None = None
        self._socket: asyncio.Transport | None = None
        self._out: list[bytes] = [first_act] if first_act else []
        self.is_stranger = True  # until the backend says that it has channels
        self._allowance: TokenBucket | None = None  # a stranger's rate limit, created on first use
        self._holds: set[PauseReason] | None = None
        self._writable = True

    # asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports are not asyncio's subclasses
        transport = cast(asyncio.Transport, transport)
        self._socket = transport
        peername = transport.get_extra_info("peername")
        if not self.address and isinstance(peername, tuple):
            self.address = join_address(str(peername[0]), int(peername[1]))
        self._socket.set_write_buffer_limits(high=WRITE_HIGH_BYTES)
        limit_unsent(transport, WRITE_HIGH_BYTES)
        if cause := self._frontend.opened(self):
            self.close(cause)
        elif self._out:
            self._socket.write(self._out.pop())

    def data_received(self, data: bytes) -> None:
        if self.ended:
            return
        since_s = self._frontend.runtime.monotonic()
        self._frontend.bytes_in += len(data)
        self.bytes_in += len(data)
        try:
            if self._transport is None:
                self._handshake(data)
            else:
                self._receive(self._transport.receive(data))
                self._transport.check()
        except HandshakeFailed as error:
            self.close(error.cause)
        except (MalformedMessage, PeerFault) as error:
            self.close_for_fault(error)
        if len(data) >= MUCH_BYTES and not self.ended:
            self.hold(PauseReason.TURN)
            self._frontend.turns.wait(self, self._frontend.runtime.monotonic() - since_s)

    def close_for_fault(self, error: MalformedMessage | PeerFault) -> None:
        """End the session because the peer broke a rule."""
        self.close(getattr(error, "cause", "malformed"), warning(str(error)))

    def connection_lost(self, exc: Exception | None) -> None:
        self._socket = None
        self.close("connection lost")

    def pause_writing(self) -> None:
        self._writable = False

    def resume_writing(self) -> None:
        self._writable = True
        self._frontend.uplink.sent(self)
        self._frontend.answers.resume(self)

    # the handshake

    def _handshake(self, data: bytes) -> None:
        assert self._acts is not None
        if self.dial is None and is_header(data):
            log.warning("proxy_unexpected", address=self.address)
            self.close("version")
            return
        self._acts.receive(data)
        if self._waiting_for_backend or not self._frontend.uplink.is_up:
            return
        act = self._acts.take(self._wanted)
        if act is None:
            return
        self._waiting_for_backend = True
        if self._wanted == ACT_ONE_SIZE and self.dial is None:
            self._frontend.acts.handshake_started(self, act)
        else:
            self._frontend.acts.act(self, act)

    def act(self, act: bytes) -> None:
        """Send the backend's act two, and wait for act three."""
        if self._socket is None or self._acts is None:
            return
        self._socket.write(act)
        self._wanted = ACT_THREE_SIZE
        self._waiting_for_backend = False
        self.data_received(b"")  # act three may be here already

    def established(self, message: HandshakeEstablished) -> None:
        """The handshake is complete: send init."""
        if self._socket is None or self._acts is None:
            return
        frontend = self._frontend
        self.node_id = message.node_id
        keys = (message.send_key, message.receive_key, message.chaining_key)
        self._transport = NoiseTransport(HandshakeResult(message.node_id, *keys))
        if message.act:
            self._socket.write(message.act)
        spread = frontend.runtime.random.random()
        seen = public_descriptor(self.address) if self.dial is None else None
        self.session = PeerSession(frontend.rules, frontend.runtime.monotonic(), spread, seen)
        self.send(self.session.messages_to_send())
        frontend.handshake_completed(self)
        rest, self._acts = self._acts.rest(), None
        self.data_received(rest)

    # while there is no backend

    def suspend(self) -> None:
        """The backend is gone: hold the session, unless it depends on state that only that backend had."""
        if self.ready:
            self.suspended = True
        elif self.session is not None or self._waiting_for_backend or self._wanted != ACT_ONE_SIZE:
            self.close("backend lost")

    def wake(self) -> None:
        """A backend has connected: pass it the handshake act that was waiting."""
        if self._transport is None and not self.ended:
            self.data_received(b"")

    def held(self) -> HeldSession:
        """The state that the next backend needs to adopt the session."""
        assert self.session is not None, "only a ready session is held"
        assert self.session.features is not None, "only a ready session is held"
        return HeldSession(
            number=self.number,
            node_id=self.node_id,
            init=encode(Init(b"", self.session.features.to_bytes())),
            address=self.address,
            sent=self.send_window.sequence,
            acked=self.send_window.acknowledged,
            received=self.receive_window.sequence,
            age_s=self._frontend.runtime.monotonic() - self.since_s,
            incoming=self.dial is None,
        )

    def traffic(self, *, ignores_queries: bool = False) -> SessionTraffic:
        latency_s = self.session.latency_s if self.session else None
        ping_us = None if latency_s is None else round(latency_s * 1e6)
        return SessionTraffic(self.number, self.bytes_in, self.bytes_out, ping_us, ignores_queries)

    # messages

    def _receive(self, raws: list[bytes]) -> None:
        if len(raws) < 2:
            self._messages(raws)
            return
        self._frontend.uplink.gather()
        try:
            self._messages(raws)
        finally:
            self._frontend.uplink.flush()

    def _messages(self, raws: list[bytes]) -> None:
        session, frontend = self.session, self._frontend
        assert session is not None
        now_s = frontend.runtime.monotonic()
        frontend.messages_in += len(raws)
        for raw in raws:
            if self.ended:
                return
            first = not session.ready
            where = session.receive(raw, now_s)
            if first:  # bolt1.init.turn
                frontend.uplink.ready(self, raw)
            elif raw[:2] == ONION_MESSAGE:
                self._onion_message(raw, now_s)
            elif where is MessageDestination.BACKEND or (
                where is MessageDestination.IGNORE and (is_lsps(raw) if self.is_stranger else is_custom(raw))
            ):
                self.forward(raw)
            elif where is MessageDestination.GOSSIP:
                frontend.gossip.receive(self, raw)
            elif self.is_stranger and session.padding_in_a_row > 1:  # it is ignored, but reading it took time
                if where is MessageDestination.IGNORE:
                    self._afford(raw)
                else:
                    self._throttle(raw, now_s)
        self.send(session.messages_to_send())

    def _onion_message(self, raw: bytes, now_s: float) -> None:
        frontend, uplink = self._frontend, self._frontend.uplink
        is_busy = self.suspended or uplink.is_busy
        cause = frontend.onions.refusal(
            self.node_id, len(raw), now_s, is_stranger=self.is_stranger, is_busy=is_busy
        )
        if not cause:
            uplink.onion_message(self, raw)
        elif cause == "peer_rate" and self.is_stranger:
            self._throttle(raw, now_s)

    def _throttle(self, raw: bytes, now_s: float) -> None:
        """Charge a stranger's address for a message that we ignore. A flood is read slowly, and keeps its session."""
        self._frontend.strangers.charge(self.address, raw, now_s)
        if not self._frontend.strangers.may_resume(self.address, now_s):
            self.hold(PauseReason.STRANGER)

    def send_onion_message(self, raw: bytes) -> None:
        """Send it, unless the peer is behind with reading."""
        if self.ready and self._frontend.onions.allows_outbound(self.unread_bytes):
            self.write([raw])

    def forward(self, raw: bytes) -> None:
        """Pass a message to the backend, within the flow-control window. All such messages go through here."""
        if not self.is_stranger:
            self.hand_over(raw)
        elif self._afford(raw):
            self._frontend.queue.put(self, raw)

    def hand_over(self, raw: bytes) -> None:
        self._frontend.uplink.message(self, raw)
        if self.send_window.exhausted:
            self.hold(PauseReason.CREDIT)

    def _afford(self, raw: bytes) -> bool:
        """Charge a stranger's rate limit for a message. Returns whether it may go to the backend."""
        if raw[:2] == PEER_STORAGE:  # stored only for peers with channels
            return False
        frontend = self._frontend
        now_s = frontend.runtime.monotonic()
        if self._allowance is None:
            self._allowance = frontend.strangers.allowance(now_s)
        if raw[:2] == CHANNEL_UPDATE and not frontend.strangers.has_spare(self._allowance, now_s):
            # it relays gossip of channels that we lack: harmless, and of no use to the backend
            return False
        if not frontend.strangers.spend(self._allowance, self.address, raw, now_s):
            if raw[:2] != ONION_MESSAGE:  # those may get lost (BOLT 4, onion messages)
                self.close("flood", warning("too many messages for a peer without channels"))
            return False
        if not frontend.strangers.may_resume(self.address, now_s):
            self.hold(PauseReason.STRANGER)
        return True

    def mark_has_channels(self) -> None:
        """The peer has channels: from now on only flow control limits it."""
        self.is_stranger = False
        self._allowance = None
        if self.session is not None:
            self.session.mark_has_channels()
        for raw in self._frontend.queue.leave(self):
            self.hand_over(raw)
        self.release(PauseReason.STRANGER)
        self.release(PauseReason.GOSSIP)

    def relay(self, raw: bytes) -> None:
        """Queue a message of the backend. BOLT 2: no gossip or ping may come between those of a batch."""
        if self._batch is None and raw[:2] != START_BATCH:
            self.send([raw])
            return
        batch = self._batch = [*(self._batch or ()), raw]
        if len(batch) > min(int.from_bytes(batch[0][BATCH_SIZE_FIELD], "big"), MAX_BATCHED_MESSAGES):
            self._batch = None
            self.send(batch)

    def send(self, raws: list[bytes]) -> None:
        """Queue messages. Those of one event loop iteration go out in one write."""
        if not raws or self._transport is None:
            return
        if not self._out:
            asyncio.get_running_loop().call_soon(self.flush)
        self._out += raws

    def flush(self) -> None:
        """Encrypt and write what is queued."""
        out, self._out = self._out, []
        if self._socket is None or self._transport is None or not out:
            return
        frontend = self._frontend
        try:
            data = self._transport.encrypt(out)
        except MemoryError:  # a session that lost messages must not go on
            self._socket.abort()
            self.close("no memory")
            return
        frontend.messages_out += len(out)
        frontend.bytes_out += len(data)
        self.bytes_out += len(data)
        self._socket.write(data)
        if self._socket.get_write_buffer_size() > frontend.limits.max_write_buffer_bytes:
            self.close("slow reader")

    def write(self, messages: list[bytes]) -> None:
        """Encrypt and write these now, behind what is queued."""
        self._out += messages
        self.flush()

    @property
    def writable(self) -> bool:
        return self._writable and self._socket is not None

    @property
    def unread_bytes(self) -> int:
        """The bytes that were written and that the peer has not read."""
        return 0 if self._socket is None else self._socket.get_write_buffer_size()

    @property
    def ready(self) -> bool:
        """Whether init messages were exchanged: before that nothing else may be sent (BOLT 1)."""
        return self.session is not None and self.session.ready

    # pausing and resuming reads

    def hold(self, why: PauseReason) -> None:
        if self._holds is None:
            self._holds = set()
            if self._socket is not None:
                self._socket.pause_reading()
        self._holds.add(why)

    def release(self, why: PauseReason) -> None:
        if self._holds is None:
            return
        self._holds.discard(why)
        if not self._holds:
            self._holds = None
            if self.session is not None:  # we caused the silence by not reading
                self.session.last_received_s = self._frontend.runtime.monotonic()
            if self._socket is not None:
                self._socket.resume_reading()

    def read_on(self) -> None:
        self.release(PauseReason.TURN)

    @property
    def unread(self) -> bool:
        """Whether reading is paused."""
        return self._holds is not None

    # timeouts and closing

    def check(self, now_s: float, pong_size: int) -> None:
        """Send pings and enforce timeouts. Called once a second."""
        if self.session is None:
            if now_s - self.since_s > self._frontend.limits.handshake_timeout_s:
                self.close("handshake timeout")
            return
        if self._holds is not None:
            if PauseReason.STRANGER in self._holds and self._frontend.strangers.may_resume(
                self.address, now_s
            ):
                self.release(PauseReason.STRANGER)
            return
        try:
            self.session.check(now_s, pong_size)
        except PeerFault as fault:
            self.close(getattr(fault, "cause", "timeout"), warning(str(fault)))
            return
        self.send(self.session.messages_to_send())

    def close(self, cause: str, message: bytes = b"") -> None:
        """Send `message`, if any, and close the connection. Idempotent."""
        if self.ended:
            return
        self.ended = True
        if message:
            self._out.append(message)
        self.flush()
        if self._socket is not None:
            close_gracefully(self._socket)
        self._frontend.closed(self, cause)
