"""Passes incoming gossip to the graph, and decides which peers to sync with."""

from node.backend.channels.channels import ChannelRecord
from node.backend.graph.announcer import Announcer
from node.backend.graph.graph_service import GraphService
from node.backend.graph.sync_peers import GossipSyncPeers
from node.backend.link.links import FrontendLink
from node.backend.link.session import Session
from node.backend.link.shared_limits import SharedLimits
from node.gossip.validation import is_signed_by
from node.link import frames
from node.link.messages import SYNC_ROUNDS, StartGossipSync
from node.runtime.runtime import Runtime
from node.wire.bolt7 import ChannelUpdate
from node.wire.features import Feature
from node.wire.ids import NodeId

SMALL_GRAPH = 1_000  # channels: below, every new peer is asked for what it knows
FIRST_RETRY_S, MAX_RETRY_S = 60.0, 600.0  # between two syncs, while none has confirmed the graph


class IncomingGossip:
    """Implements `handlers.GossipHandler`."""

    def __init__(
        self, runtime: Runtime, keeper: GraphService, announcer: Announcer, limits: SharedLimits
    ) -> None:
        self._runtime = runtime
        self._keeper = keeper
        self._record = keeper.sync_record
        self._links: dict[FrontendLink, None] = {}  # that report their syncs
        self._asking_since_s: float | None = None  # while a peer is asked, and none has confirmed the graph
        self._retry_s, self._retry_pause_s = 0.0, FIRST_RETRY_S
        self._announcer = announcer
        self._limits = limits
        self._sources = GossipSyncPeers(runtime)

    def offered(self, link: FrontendLink, number: int, raw: bytes) -> None:
        self._keeper.offered(link, number, raw)

    def graph_wanted(self, link: FrontendLink, after: int, digests: bytes = b"") -> None:
        """Start replication to a new frontend, after sending it its share of the limits."""
        self._limits.beat()
        if SYNC_ROUNDS in link.capabilities:
            self._links[link] = None
        self._keeper.wanted(link, after, digests)

    def writable(self, link: FrontendLink) -> None:
        self._keeper.writable(link)

    def link_down(self, link: FrontendLink) -> None:
        self._keeper.link_down(link)
        self._links.pop(link, None)

    def private_update(self, record: ChannelRecord, message: ChannelUpdate, raw: bytes) -> None:
        if is_signed_by(raw, record.node_id):  # bolt7.channel_update.signature
            self._announcer.learn_peer_policy(record, message)
            self._announcer.learn_public_update(record, raw)

    def peer_ready(self, session: Session, *, has_channels: bool) -> bool:
        """A few peers are asked for everything; a small graph asks every new peer, so that it grows."""
        self._announcer.greet(session)
        if self._sources.wants(session, has_channels=has_channels):
            return True
        is_small = len(self._keeper.graph.channels) < SMALL_GRAPH
        return is_small and session.features.supports(Feature.GOSSIP_QUERIES)

    def peer_adopted(self, session: Session, *, has_channels: bool) -> None:
        self._sources.add(session, has_channels=has_channels)

    def sync_request(self, session_number: int) -> StartGossipSync:
        return StartGossipSync(session_number, self._record.round, self._record.synced_until_s)

    @property
    def unsynced_s(self) -> float:
        """For how long peers have been asked in vain; 0 if the graph is confirmed, or there is nobody to ask."""
        return 0.0 if self._asking_since_s is None else self._runtime.monotonic() - self._asking_since_s

    @property
    def silent_source(self) -> NodeId | None:
        """A peer that ignores our gossip query, if all who were asked do."""
        session = self._sources.silent
        return None if session is None else session.node_id

    def on_tick(self) -> None:
        """Note a finished sync, and start another if one is due."""
        if any(link.synced_round == self._record.round for link in self._links):
            self._record.confirm()
        if session := self._sources.another() or self._retry():
            session.link.write(frames.control(self.sync_request(session.number)))

    def _retry(self) -> Session | None:
        """A sync peer to ask again, with backoff, for as long as the graph is not confirmed."""
        now_s = self._runtime.monotonic()
        asked = [] if self._record.is_compared else self._sources.asked
        sessions = [session for session in asked if session.link in self._links]
        if not sessions:
            self._asking_since_s, self._retry_pause_s = None, FIRST_RETRY_S
            return None
        if self._asking_since_s is None:
            self._asking_since_s = now_s
            if self._record.round == 1:  # its first sync is under way
                self._retry_s = now_s + FIRST_RETRY_S
        if now_s < self._retry_s:
            return None
        self._retry_s = now_s + self._retry_pause_s
        self._retry_pause_s = min(2 * self._retry_pause_s, MAX_RETRY_S)
        return self._runtime.random.choice(sessions)
