"""Tracks which peers are connected, and through which frontend. A peer's newest session wins, unless dials cross."""

import asyncio
from collections import Counter
from collections.abc import Callable, Mapping

from node.backend.books.events import EventBus
from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.link.greeting import MAX_FRONTENDS
from node.backend.link.links import FrontendLink
from node.backend.link.session import Session
from node.backend.peers.checkpoints import SessionCheckpoints, refusal
from node.backend.peers.crossed_dials import SpareSessions, Survivor, survivor
from node.backend.peers.dials import PendingDials, dial_timeout_s
from node.backend.peers.dispatch import PeerMessageDispatcher
from node.backend.peers.frontend_choice import choose_frontend
from node.backend.peers.handlers import PeerMessageHandlers
from node.backend.peers.peer import TrackedPeer
from node.backend.store.journal import Journal
from node.channel import events as ev
from node.channel.model import PeerConnectivity
from node.errors import MalformedMessage, Refused
from node.link import frames
from node.link.messages import INTERACTIVE_TX, SYNC_ROUNDS, DialPolicy, HeldSession, StartGossipSync
from node.peer.handshake import HandshakeInitiator
from node.peer.routing import ONION_MESSAGE
from node.runtime import logs
from node.runtime.runtime import Runtime
from node.wire import bolt1
from node.wire.codec import decode_as, encode
from node.wire.features import Features
from node.wire.ids import NodeId

# For a frontend to come back: it tries twice a second, and 3 s at one that does not answer.
HELD_TIMEOUT_S = 6.0
CLOSED_TIMEOUT_S = 1.5  # ... whose end of the link was closed: its process is gone, or back in less than one
REST_TIMEOUT_S = 2.0  # for exchanges of commitments to end before a stop: one takes a few round trips
REST_INTERVAL_S = 0.01
CROSSED_DIALS_S = 30.0  # a session that is replaced so early is no disconnection of the peer

NEEDS_NEWER_FRONTEND = "a splice or dual-funded open is pending, and this frontend is too old for it"
IN_MAINTENANCE = "the node is in maintenance"

log = logs.get("switchboard")


class Switchboard:
    """Implements `link.handler.LinkHandler` and the session methods of `channels.ChannelEffectHandler`."""

    _handlers: PeerMessageHandlers

    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        events: EventBus,
        channels: ChannelRegistry,
        checkpoints: SessionCheckpoints,
        features: Features,
        max_strangers: int,
        dialling: DialPolicy,
        node_id: bytes = b"",
    ) -> None:
        """Call `set_handlers` before use."""
        self._runtime = runtime
        self._journal = journal
        self._events = events
        self._channels = channels
        self._checkpoints = checkpoints
        self._features = features
        self._max_strangers = max_strangers
        self.connected = set[NodeId]()  # the peers that have a session
        self.peers: dict[NodeId, TrackedPeer] = {}
        self.links: dict[str, FrontendLink] = {}
        self._dispatcher = PeerMessageDispatcher(runtime, journal, channels, checkpoints, self)
        self.custom_messages = self._dispatcher.custom_messages
        self._node_id = node_id
        self._dials = PendingDials()
        self._spares = SpareSessions()
        self._open_limiter = self._dispatcher.offers
        self.link_resets = self._dispatcher.link_resets
        self._strangers: dict[NodeId, None] = {}  # connected peers without channels, oldest first
        self.dialling = dialling
        self.refuses_peer: Callable[[NodeId], bool] = lambda _: False  # in maintenance
        self.on_connected: Callable[[NodeId], None] = lambda _: None
        self.on_disconnected: Callable[[NodeId, bool], None] = lambda *_: None  # and whether by our fault
        self.sync_request: Callable[[int], StartGossipSync] = StartGossipSync  # by session number
        # peers whose session a frontend may hold, and for how long we believe it
        self._held_until_s: dict[NodeId, float] = {}
        self._is_resting = False  # before a stop: the next leader waits for them
        journal.before_commit(self._seal_acks)
        journal.after_commit(self._flush_acks)

    def set_handlers(self, handlers: PeerMessageHandlers) -> None:
        self._handlers = handlers
        self._dispatcher.set_handlers(handlers)

    @property
    def strangers(self) -> int:
        """Connected peers without channels."""
        return len(self._strangers)

    @property
    def dials(self) -> int:
        """Connections that are being made."""
        return len(self._dials)

    @property
    def dialled(self) -> Mapping[int, NodeId]:
        """Their peers, by the number of the dial."""
        return self._dials.peers

    @property
    def held(self) -> Counter[str]:
        """Sessions that may be held for us, by the frontend that is waited for."""
        found = (self._checkpoints.of(node_id) for node_id in self._held_until_s)
        return Counter(checkpoint.frontend_id for checkpoint in found if checkpoint is not None)

    # sessions

    def peer(self, node_id: NodeId) -> TrackedPeer:
        """A peer, connected or not."""
        return self.peers.get(node_id) or TrackedPeer(node_id)

    def session_of(self, node_id: NodeId) -> Session | None:
        peer = self.peers.get(node_id)
        return None if peer is None else peer.session

    def is_stranger(self, node_id: NodeId) -> bool:
        return node_id in self._strangers

    def established(self, session: Session) -> None:
        """The peer proved who it is; the frontend goes on with init."""
        self._dials.established(session)
        if session.node_id == self._node_id and not session.incoming:  # a check of our own address
            self._dials.arrived(session)
            session.link.end_session(session, "own address")

    def ready(self, session: Session, init: bytes) -> None:
        try:
            theirs = decode_as(bolt1.Init, init)
        except MalformedMessage as error:
            session.link.end_session(session, str(error))
            return
        session.features = Features.from_bytes(theirs.features) | Features.from_bytes(theirs.globalfeatures)
        if not self._can_serve(session.link.capabilities, session.node_id):
            log.warning("frontend_too_old", peer=session.node_id.hex(), frontend=session.link.frontend_id)
            warning = bolt1.Warning(bolt1.ALL_CHANNELS, f"{NEEDS_NEWER_FRONTEND}; connect again".encode())
            session.link.end_session(session, NEEDS_NEWER_FRONTEND, encode(warning))
            return
        if self.refuses_peer(session.node_id):
            session.link.end_session(session, IN_MAINTENANCE)
            return
        peer = self.peers.setdefault(session.node_id, TrackedPeer(session.node_id))
        match Survivor.NEW if peer.session is None else survivor(self._node_id, peer.session, session):
            case Survivor.NEW:
                self._spares.close(session.node_id)
                self._begin(peer, session)
            case Survivor.CURRENT:
                session.link.end_session(session, "replaced")
            case Survivor.PEERS_CHOICE:
                self._spares.keep(session, self._runtime.monotonic())
                if self._channels.has_funded_channel(session.node_id):
                    session.link.know(session)

    def _begin(self, peer: TrackedPeer, session: Session) -> None:
        # bolt1.messages.connection
        if peer.session is not None:  # the newest wins
            have_dials_crossed = self._runtime.monotonic() - peer.session.since_s < CROSSED_DIALS_S
            self._on_session_down(peer, peer.session, is_our_fault=have_dials_crossed)
            old, peer.session = peer.session, None
            old.link.end_session(old, "replaced")
        self._held_until_s.pop(session.node_id, None)
        records = self._up(peer, session)
        who, where = session.node_id.hex(), session.address
        log.info("peer_up", peer=who, session=session.name, address=where, channels=len(records))
        self._handlers.depot.greet(session)
        self._channels.apply_all(records, ev.PeerConnected(session.negotiated(self._features)))
        if self._handlers.gossip.peer_ready(
            session, has_channels=self._channels.has_funded_channel(session.node_id)
        ):
            session.link.write(frames.control(self.sync_request(session.number)))

    def _can_serve(self, capabilities: tuple[str, ...], node_id: NodeId) -> bool:
        """Whether a frontend routes all the messages that the peer's channels may need."""
        return INTERACTIVE_TX in capabilities or not any(
            record.channel.needs_interactive_tx for record in self._channels.of_peer(node_id)
        )

    def _up(self, peer: TrackedPeer, session: Session) -> list[ChannelRecord]:
        """Register the peer's new session, wake callers that wait for it, and return its channels."""
        peer.session = session
        self.connected.add(peer.node_id)
        peer.address = session.address or peer.address
        peer.dials_us = session.incoming
        self.on_connected(peer.node_id)
        self._events.emit("peer", peer)
        self._checkpoints.begin(session)
        records = self._channels.of_peer(session.node_id)
        if self._channels.has_funded_channel(session.node_id):
            session.link.know(session)
        else:
            self._limit_strangers(session)
        self._dials.arrived(session)
        return records

    def ended(self, session: Session, cause: str) -> None:
        peer = self.peers.get(session.node_id)
        if peer is None or peer.session is not session:
            return
        peer.session = None
        self.connected.discard(peer.node_id)
        log.info("peer_down", peer=session.node_id.hex(), session=session.name, cause=cause)
        is_our_fault = session.link.is_lost or session.link.draining or session.node_id in self._spares
        self._on_session_down(peer, session, is_our_fault=is_our_fault)
        self.left(session.node_id)
        if (spare := self._spares.take(session.node_id)) is not None:
            self._begin(self.peers.setdefault(session.node_id, peer), spare.session)
            for raw in spare.messages:
                self.message(spare.session, raw)

    def left(self, node_id: NodeId) -> None:
        """Forget a peer that has neither a session nor a channel."""
        if self.session_of(node_id) is None and not self._channels.of_peer(node_id):
            self.peers.pop(node_id, None)

    def _on_session_down(self, peer: TrackedPeer, session: Session, *, is_our_fault: bool) -> None:
        peer.left_s = self._runtime.monotonic()
        self.on_disconnected(peer.node_id, is_our_fault)
        self._events.emit("peer", peer)
        self._strangers.pop(peer.node_id, None)
        self._open_limiter.forget(session)
        self._checkpoints.forget(peer.node_id)
        self._channels.apply_all(self._channels.of_peer(peer.node_id), ev.PeerDisconnected())

    def _limit_strangers(self, session: Session) -> None:
        """Limit the peers without channels, by disconnecting the oldest."""
        self._strangers[session.node_id] = None
        if len(self._strangers) > self._max_strangers:
            oldest = next(iter(self._strangers))
            self.end_session(oldest, "too many peers without channels")

    def has_channel(self, node_id: NodeId) -> None:
        """Exempt the peer from the limits on peers without channels."""
        self._strangers.pop(node_id, None)
        if (session := self.session_of(node_id)) is not None:
            session.link.know(session)

    def end_session(self, node_id: NodeId, reason: str, message: bytes = b"") -> None:
        self._spares.close(node_id)
        session = self.session_of(node_id)
        if session is not None:
            session.link.end_session(session, reason, message)

    # sessions that outlive their link, or a backend

    def resume(self) -> None:
        """After a restart, before the channels resume: whose frontend is waited for."""
        for node_id in self._checkpoints.held:
            if self._channels.is_quiet(node_id):
                self._hold(node_id, HELD_TIMEOUT_S)
            else:
                self._checkpoints.forget(node_id)

    def is_held(self, node_id: NodeId) -> bool:
        """Whether the peer's session may be with a frontend that is not here at the moment."""
        return node_id in self._held_until_s

    def is_expected(self, node_id: NodeId) -> bool:
        """Whether the peer is offline but probably back within seconds."""
        return node_id in self._held_until_s or self.peer(node_id).is_expected(self._runtime.monotonic())

    def is_reconnecting(self, node_id: NodeId) -> bool:
        """As `is_expected`, but also once it has a new session: forwards wait for its channel_reestablish too."""
        return self.is_expected(node_id) or self.peer(node_id).has_just_left(self._runtime.monotonic())

    def _hold(self, node_id: NodeId, timeout_s: float) -> None:
        self._held_until_s[node_id] = self._runtime.monotonic() + timeout_s

    def lost(self, session: Session) -> None:
        """Handle a lost link: hold the session if it is idle with nothing in flight, and end it otherwise."""
        peer = self.peers.get(session.node_id)
        if peer is None or peer.session is not session:
            return
        self._spares.close(session.node_id)
        has_unanswered_open = session in self._open_limiter or not self._checkpoints.follows(session)
        if has_unanswered_open or not (session.is_settled and self._channels.is_quiet(session.node_id)):
            self.ended(session, "link lost")
            return
        peer.session = None
        self.connected.discard(peer.node_id)
        self._strangers.pop(peer.node_id, None)
        self._checkpoints.hold(session)
        self._hold(peer.node_id, HELD_TIMEOUT_S if session.link.silent else CLOSED_TIMEOUT_S)
        self._channels.apply_all(self._channels.of_peer(peer.node_id), ev.SessionHeld())

    def adopt(self, session: Session, held: HeldSession) -> str | None:
        """Resume a held session, or return why that is impossible (docs/decisions/0012)."""
        node_id = session.node_id
        checkpoint = self._checkpoints.of(node_id)
        if checkpoint is None or node_id not in self._held_until_s:
            return "not held"
        refused = refusal(checkpoint, session.link.frontend_id, held)
        held_all = all(
            record.channel.link is PeerConnectivity.HELD for record in self._channels.of_peer(node_id)
        )
        if refused is None and not held_all:
            refused = "a channel has to be reestablished"
        if refused is None and self._checkpoints.has_other_features(node_id, session.link.capabilities):
            refused = "the node's features have changed"
        if refused is None:
            try:
                theirs = decode_as(bolt1.Init, held.init)
            except MalformedMessage as error:
                refused = str(error)
        if refused is not None:
            log.info("not_adopted", peer=node_id.hex(), session=session.name, reason=refused)
            if checkpoint.number == held.number and checkpoint.frontend_id == session.link.frontend_id:
                self._give_up(node_id)
            return refused
        del self._held_until_s[node_id]
        session.features = Features.from_bytes(theirs.features) | Features.from_bytes(theirs.globalfeatures)
        session.resume(checkpoint.received, checkpoint.sent)
        records = self._up(self.peers.setdefault(node_id, TrackedPeer(node_id)), session)
        self._channels.apply_all(records, ev.SessionAdopted())
        if SYNC_ROUNDS in session.link.capabilities:
            self._handlers.gossip.peer_adopted(
                session, has_channels=self._channels.has_funded_channel(node_id)
            )
        return None

    def presented(self, link: FrontendLink) -> None:
        """End the held sessions that this frontend did not present."""
        for node_id in list(self._held_until_s):
            checkpoint = self._checkpoints.of(node_id)
            if checkpoint is not None and checkpoint.frontend_id == link.frontend_id:
                self._give_up(node_id)

    def _give_up(self, node_id: NodeId) -> None:
        del self._held_until_s[node_id]
        peer = self.peers.setdefault(node_id, TrackedPeer(node_id))
        peer.left_s = self._runtime.monotonic()
        self.on_disconnected(node_id, True)
        self._checkpoints.forget(node_id)
        self._channels.apply_all(self._channels.of_peer(node_id), ev.PeerDisconnected())
        self.left(node_id)

    async def rest(self) -> None:
        """Before a stop: leave each session with its frontend as soon as it is quiet, within a time."""
        self._is_resting = True
        deadline_s = self._runtime.monotonic() + REST_TIMEOUT_S
        while self._runtime.monotonic() < deadline_s:
            sessions = [peer.session for peer in self.peers.values() if peer.session is not None]
            for session in sessions:
                if session.is_settled and self._channels.is_quiet(session.node_id):
                    session.link.freeze(session)
            if not any(peer.session is not None for peer in self.peers.values()):
                return
            await asyncio.sleep(REST_INTERVAL_S)

    def on_tick(self) -> None:
        """Give up on held sessions whose frontend has not returned in time."""
        self._checkpoints.on_tick()
        self._dispatcher.on_tick()
        now_s = self._runtime.monotonic()
        self._spares.expire(now_s)
        for node_id, until_s in list(self._held_until_s.items()):
            if now_s >= until_s and not self._is_resting:
                self._give_up(node_id)

    # messages

    def message(self, session: Session, raw: bytes) -> None:
        peer = self.peers.get(session.node_id)
        if peer is None or peer.session is not session:
            self._spares.message(session, raw)
            return
        self._checkpoints.moved(session)
        self._journal.wake()  # at least the acknowledgement goes out
        if raw[:2] == ONION_MESSAGE:  # through a frontend that knows no ONION frames
            self.onion_message(session, raw)
        else:
            self._dispatcher.receive(session, raw)

    def onion_message(self, session: Session, raw: bytes) -> None:
        self._handlers.messenger.receive(session, raw)

    def _seal_acks(self) -> None:
        for link in self.links.values():
            link.seal_acks()

    def _flush_acks(self) -> None:
        for link in self.links.values():
            link.flush_acks()

    # links

    def refusal(self, frontend_id: str, process: int) -> str:
        known = self.links.get(frontend_id)
        if known is None:
            full = len(self.links) >= MAX_FRONTENDS
            return f"there are {MAX_FRONTENDS} frontends already" if full else ""
        # security: with the name would go the sessions that it holds
        if process and known.process and process != known.process:
            return f'process {known.process} is frontend "{frontend_id}"; give each a name of its own'
        return ""

    def link_up(self, link: FrontendLink) -> None:
        old = self.links.get(link.frontend_id)
        if old is not None and old is not link:
            old.let_go()  # the same frontend: it came back before we noticed that it was gone
            old.close()
        self.links[link.frontend_id] = link
        log.info("frontend_up", frontend=link.frontend_id, version=link.version)

    def link_down(self, link: FrontendLink) -> None:
        if self.links.get(link.frontend_id) is link:
            del self.links[link.frontend_id]
            log.warning("frontend_down", frontend=link.frontend_id)
        self._handlers.gossip.link_down(link)
        self._dials.lost(link)

    def offered(self, link: FrontendLink, number: int, raw: bytes) -> None:
        self._handlers.gossip.offered(link, number, raw)

    def graph_wanted(self, link: FrontendLink, after: int, digests: bytes = b"") -> None:
        self._handlers.gossip.graph_wanted(link, after, digests)

    def writable(self, link: FrontendLink) -> None:
        self._handlers.gossip.writable(link)

    # dialling

    async def connect(self, node_id: NodeId, address: str, initiator: HandshakeInitiator) -> Session:
        """A session with this peer, dialled by the frontend that has the most room for it. Raises Refused."""
        session = self.session_of(node_id)
        if session is not None:
            return session
        able = [link for link in self.links.values() if self._can_serve(link.capabilities, node_id)]
        if self.links and not able:
            raise Refused("a splice or dual-funded open is pending, and no frontend supports it; upgrade one")
        link = choose_frontend(able, address, self.dialling)
        return await self._dials.dial(
            link, node_id, address, initiator, dial_timeout_s(address, self.dialling)
        )

    def dial_failed(self, link: FrontendLink, dial: int, cause: str) -> None:
        self._dials.failed(link, dial, cause, self.links.values())

    def beat(self) -> None:
        """Exchange heartbeats with every frontend."""
        for link in list(self.links.values()):
            link.beat()
