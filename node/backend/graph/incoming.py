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
from node.link.messages import StartGossipSync
from node.runtime.runtime import Runtime
from node.wire.bolt7 import ChannelUpdate
from node.wire.features import Feature
from node.wire.ids import NodeId

SMALL_GRAPH = 1_000  # channels: below, every new peer is asked for what it knows


class IncomingGossip:
    """Implements `handlers.GossipHandler`."""

    def __init__(
        self, runtime: Runtime, keeper: GraphService, announcer: Announcer, limits: SharedLimits
    ) -> None:
        self._keeper = keeper
        self._announcer = announcer
        self._limits = limits
        self._sources = GossipSyncPeers(runtime)

    def offered(self, link: FrontendLink, number: int, raw: bytes) -> None:
        self._keeper.offered(link, number, raw)

    def graph_wanted(self, link: FrontendLink, after: int) -> None:
        """Start replication to a new frontend, after sending it its share of the limits."""
        self._limits.beat()
        self._keeper.wanted(link, after)

    def writable(self, link: FrontendLink) -> None:
        self._keeper.writable(link)

    def link_down(self, link: FrontendLink) -> None:
        self._keeper.link_down(link)

    def private_update(self, record: ChannelRecord, message: ChannelUpdate, raw: bytes) -> None:
        if is_signed_by(raw, record.node_id):  # bolt7.channel_update.signature
            self._announcer.learn_peer_policy(record, message)

    def peer_ready(self, session: Session, *, has_channels: bool) -> bool:
        """A few peers are asked for everything; a small graph asks every new peer, so that it grows."""
        self._announcer.greet(session)
        if self._sources.wants(session, has_channels=has_channels):
            return True
        is_small = len(self._keeper.graph.channels) < SMALL_GRAPH
        return is_small and session.features.supports(Feature.GOSSIP_QUERIES)

    @property
    def silent_source(self) -> NodeId | None:
        """A peer that ignores our gossip query, if all who were asked do."""
        session = self._sources.silent
        return None if session is None else session.node_id

    def sweep(self) -> None:
        """Start a sync with another peer, if one is due."""
        if session := self._sources.another():
            session.link.write(frames.control(StartGossipSync(session.number)))
