"""Onion messages (BOLT 4): relayed, received and sent. None is stored, and any may be lost."""

import asyncio
from collections import Counter, deque
from collections.abc import Callable

from msgspec.structs import replace

from node.backend.link.session import Session
from node.backend.peers.message_paths import OnionMessagePaths
from node.backend.store.journal import Journal
from node.config.limits import LimitsConfig
from node.errors import ErrorCode, MalformedMessage, Refused
from node.link import frames
from node.link.messages import ONIONS
from node.payment.onion_messages import (
    OnionMessageToRelay,
    ReceivedOnionMessage,
    build_message,
    extended,
    open_message,
    path_over,
)
from node.payment.path_entry import MAX_OWN_HOPS, resolved, skip_own_hops
from node.runtime import logs
from node.runtime.onion_budget import OnionMessageBudget, PeerTokenBuckets
from node.runtime.runtime import Runtime
from node.wire.blinding import BlindedPath
from node.wire.bolt4 import OnionMessage
from node.wire.codec import decode_as, encode
from node.wire.ids import NodeId

MAX_WAITING = 512  # messages that are not opened yet: 32 MB at most
PER_TURN = 2  # opened in one turn of the loop: under a millisecond
MAX_REPLY_HOPS = 20  # of a remote node's reply path: each costs us as much as a message
MAX_AHEAD_BYTES = 128 * 1024  # unwritten, to a frontend or a peer
MAX_REPLYING = 1_000  # replies that wait for a route or a connection
ECHO_SHARE = 1 / 5  # of the rate to a peer, for messages that came from it
CAUSES = (
    "peer_rate",
    "node_rate",
    "backend_busy",
    "invalid",
    "unwanted",
    "echo",
    "no_next_peer",
    "next_peer_rate",
    "peer_busy",
    "no_reply_route",
)

Handler = Callable[[ReceivedOnionMessage], None]

log = logs.get("onion_messages")


class OnionMessenger:
    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        node_secret: bytes,
        node_id: NodeId,
        limits: LimitsConfig,
        ways: OnionMessagePaths,
    ) -> None:
        self._runtime = runtime
        self._journal = journal
        self._secret = node_secret
        self._node_id = node_id
        self.ways = ways
        self._handlers: dict[int, Handler] = {}
        self._waiting = deque[tuple[bytes, bytes]]()  # from whom, what
        per_peer = limits.onion_messages_per_s_per_peer
        # for frontends of a release that has no such limits
        self._budget = OnionMessageBudget(limits.onion_messages_per_s, per_peer, runtime.monotonic())
        self._replying = 0
        self._onward = PeerTokenBuckets(per_peer)
        self._echoes = PeerTokenBuckets(max(1.0, per_peer * ECHO_SHARE))
        self.handled = Counter(relayed=0, received=0, sent=0)
        self.dropped = Counter(dict.fromkeys(CAUSES, 0))

    def listen(self, number: int, handler: Handler) -> None:
        """Hand it each message whose content has this TLV type. It may raise Refused or MalformedMessage."""
        self._handlers[number] = handler

    def paths_to_us(
        self, path_id: bytes, *, count: int = 2, lasting: bool = False, hidden: bool = False
    ) -> tuple[BlindedPath, ...]:
        """At least one. They name nodes only, so they outlive sessions, frontends and this backend.

        A `hidden` one has a dummy hop, or its introduction node would know that the next node is the last.
        """
        node_id, dummy = self._node_id, [self._node_id] * hidden
        return tuple(
            path_over(self._runtime.entropy(32), [*dict.fromkeys((first, node_id)), *dummy], path_id)
            for first in self.ways.introduction_nodes(count, lasting=lasting, hidden=hidden)
        )

    def on_tick(self) -> None:
        for rates in (self._budget.peers, self._onward, self._echoes):
            rates.on_tick(self._runtime.monotonic())

    # sending

    async def send(
        self,
        to: bytes | BlindedPath,
        number: int,
        content: bytes,
        *,
        reply_path: BlindedPath | None = None,
        attempt: int = 0,
    ) -> None:
        """Hand a message to a peer, which is no proof of delivery; `attempt` varies the way. Raises Refused."""
        path = self._after_us(to if isinstance(to, BlindedPath) else self._path_to(to))
        relays = await self.ways.route_to(path.first_node_id, attempt)
        self._start(relays, path, number, content, reply_path)

    def reply(
        self,
        path: BlindedPath,
        number: int,
        content: bytes,
        *,
        reply_path: BlindedPath | None = None,
        behind: bytes | None = None,
        attempt: int = 0,
    ) -> None:
        """Reply to an untrusted sender at a bounded cost. A failure is only counted.

        `behind` is the peer that hides us from the sender, who chose `path` and must learn nothing more from
        the reply's route. `attempt` varies the route.
        """
        if len(path.hops) > MAX_REPLY_HOPS or self._replying >= MAX_REPLYING:
            self._drop("no_reply_route")
            return
        self._replying += 1
        self._runtime.spawn(self._reply(path, number, content, reply_path, behind, attempt), "onion message")

    async def _reply(
        self,
        path: BlindedPath,
        number: int,
        content: bytes,
        reply_path: BlindedPath | None,
        behind: bytes | None,
        attempt: int,
    ) -> None:
        try:
            if behind is None:
                path = self._after_us(path)  # bolt4.messages.reply
                relays = await self.ways.route_to(path.first_node_id, attempt, is_reply=True)
            elif (path := resolved(path, self.ways)).first_node_id == self._node_id:
                relays = ()  # `_open` takes it like any message from that peer, with a relay's checks and limits
            else:
                relays = await self.ways.route_through(behind, path.first_node_id, attempt)
            self._start(relays, path, number, content, reply_path, behind)
        except Refused as error:
            self._drop("no_reply_route", error)
        finally:
            self._replying -= 1

    def _path_to(self, node_id: bytes) -> BlindedPath:
        try:
            return path_over(self._runtime.entropy(32), [node_id])
        except ValueError:
            raise Refused(f"{node_id.hex()} is not a node id", error_code=ErrorCode.NO_ROUTE) from None

    def _after_us(self, path: BlindedPath) -> BlindedPath:
        return skip_own_hops(path, self._node_id, self._secret, self.ways)[0]

    def _start(
        self,
        relays: tuple[bytes, ...],
        path: BlindedPath,
        number: int,
        content: bytes,
        reply_path: BlindedPath | None,
        behind: bytes | None = None,
    ) -> None:
        entropy = self._runtime.entropy
        whole = extended(entropy(32), relays, path)
        message = build_message(entropy(32), whole, number, content, reply_path)
        if whole.first_node_id == self._node_id:
            self._enqueue(behind or self._node_id, encode(message))
        elif (session := self.ways.session_of(whole.first_node_id)) is None:
            raise Refused(f"peer {whole.first_node_id.hex()} has disconnected", error_code=ErrorCode.NO_ROUTE)
        elif not self._write(session, message):
            return
        self.handled["sent"] += 1

    def _write(self, session: Session, message: OnionMessage) -> bool:
        link = session.link
        if max(link.queue_bytes, session.send_window.unacked_bytes) > MAX_AHEAD_BYTES:
            self._drop("peer_busy")
            return False
        if ONIONS in link.capabilities:
            link.write(frames.onion(session.number, encode(message)))
        else:
            session.post(self._journal, message)
        return True

    # receiving

    def receive(self, session: Session, raw: bytes) -> None:
        cause = ""
        if ONIONS not in session.link.capabilities:
            is_stranger = not self.ways.has_channel(session.node_id)
            now_s = self._runtime.monotonic()
            cause = self._budget.refusal(session.node_id, len(raw), now_s, is_stranger=is_stranger)
        if cause:
            self._drop(cause)
        else:
            self._enqueue(session.node_id, raw)

    def _enqueue(self, sender: bytes, raw: bytes) -> None:
        if len(self._waiting) >= MAX_WAITING:
            self._drop("backend_busy")
            return
        if not self._waiting:
            asyncio.get_running_loop().call_soon(self._take_turn)
        self._waiting.append((sender, raw))

    def _take_turn(self) -> None:
        """A few at a time, so that channel messages get in between."""
        turn = [self._waiting.popleft() for _ in range(min(PER_TURN, len(self._waiting)))]
        if self._waiting:
            asyncio.get_running_loop().call_soon(self._take_turn)
        for sender, raw in turn:
            try:
                self._open(sender, decode_as(OnionMessage, raw))
            except MalformedMessage as error:
                self._drop("invalid", error)
            except Refused as error:
                self._drop("unwanted", error)
            except Exception:  # a bug of ours must not let untrusted bytes stop the backend
                log.exception("internal_error", peer=sender.hex(), message_type=raw[:2].hex())

    def _open(self, sender: bytes, message: OnionMessage) -> None:
        for _ in range(MAX_OWN_HOPS):
            opened = open_message(self._secret, message)
            if isinstance(opened, ReceivedOnionMessage):
                self._deliver(replace(opened, came_by=sender))
                return
            if opened.next_hop != self._node_id:
                self._relay(sender, opened)
                return
            message = opened.message
        raise MalformedMessage(f"more than {MAX_OWN_HOPS} hops in a row are ours")

    def _deliver(self, message: ReceivedOnionMessage) -> None:
        handler = self._handlers.get(message.number)
        if handler is None:
            raise Refused(f"nothing takes content of type {message.number}")
        handler(message)
        self.handled["received"] += 1

    def _relay(self, sender: bytes, onward: OnionMessageToRelay) -> None:
        hop = onward.next_hop
        peer = hop if isinstance(hop, bytes) else self.ways.peer_behind(hop)
        size, now_s = len(onward.message.onion_message_packet), self._runtime.monotonic()
        # the way to a path's start may lead through its next hop; but one message could also bounce hundreds of times
        if peer == sender and self._echoes.spend(sender, size, now_s) is None:
            self._drop("echo")
        elif peer is None or (session := self.ways.session_of(peer)) is None:
            self._drop("no_next_peer")
        elif self._onward.spend(peer, size, now_s) is None:
            self._drop("next_peer_rate")
        elif self._write(session, onward.message):  # bolt4.messages.forward
            self.handled["relayed"] += 1

    def _drop(self, cause: str, error: Exception | None = None) -> None:
        self.dropped[cause] += 1
        if error is not None:
            log.debug("onion_message_dropped", cause=cause, error=str(error))
