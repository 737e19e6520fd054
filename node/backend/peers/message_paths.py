"""Routes onion messages over the graph or by a new connection, and chooses nodes for reply paths."""

import asyncio
from collections.abc import Awaitable, Callable
from itertools import islice

from node.backend.channels.channels import ChannelRegistry
from node.backend.channels.inbound_channels import InboundShortlist, is_reached_only_privately
from node.backend.channels.summary import Trait
from node.backend.link.session import Session
from node.backend.peers.dialler import Dialler
from node.backend.peers.switchboard import Switchboard
from node.channel.model import STEADY, ChannelLifecycle
from node.config.addresses import join_address, kind_of
from node.errors import ErrorCode, Refused
from node.gossip.graph import NetworkGraph
from node.gossip.raw import node_addresses, node_features
from node.pathfinding.message_routes import MessagePathSearch
from node.pathfinding.topology import RoutingGraph
from node.runtime.handshakes import HandshakeWorker
from node.runtime.runtime import Runtime
from node.runtime.token_bucket import TokenBucket
from node.wire.addresses import decode_addresses, public_descriptor
from node.wire.features import Feature, Features
from node.wire.ids import ChannelId, NodeId

MAX_DIALLED = 32  # connections made for messages alone; a new one ends the oldest
MAX_ADDRESSES = 3  # of one node that are tried
MAX_CANDIDATES = 200  # peers that are looked at for a path to us
MAX_ROUTES = 3  # to one node, which repeated messages take in turn
RETURN_POLL_S = 0.1
# What replies may cost, since anybody can ask for one:
EDGES_PER_S, EDGES_BURST = 50_000.0, 200_000.0  # of searches: a few percent of a core
DIALS_PER_S, DIALS_BURST = 0.5, 10.0


class OnionMessagePaths:
    def __init__(
        self,
        runtime: Runtime,
        node_id: NodeId,
        graph: NetworkGraph,
        topology: Callable[[], Awaitable[RoutingGraph]],
        channels: ChannelRegistry,
        switchboard: Switchboard,
        dialler: Dialler,
        handshakes: HandshakeWorker,
        channel_of: Callable[[int], ChannelId | None],
        shortlist: InboundShortlist,
        *,
        dials_private_addresses: bool,
    ) -> None:
        self._runtime = runtime
        self._node_id = node_id
        self._graph = graph
        self._topology = topology
        self._channels = channels
        self._shortlist = shortlist
        self._switchboard = switchboard
        self._dialler = dialler
        self._handshakes = handshakes
        self._channel_of = channel_of
        self._dials_private_addresses = dials_private_addresses
        self._dialled: dict[NodeId, Session] = {}  # the oldest first
        self._edges = TokenBucket(EDGES_BURST, runtime.monotonic())
        self._dials = TokenBucket(DIALS_BURST, runtime.monotonic())

    def session_of(self, node_id: bytes) -> Session | None:
        """Of a peer that is connected and takes onion messages."""
        session = self._switchboard.session_of(NodeId(node_id))
        return session if session and session.features.supports(Feature.OPTION_ONION_MESSAGES) else None

    def has_channel(self, node_id: bytes) -> bool:
        return self._channels.has_funded_channel(NodeId(node_id))

    def has_open_channel(self, node_id: bytes) -> bool:
        """One that is not closing, and for which both sides reconnect."""
        records = self._channels.of_peer(NodeId(node_id))
        return self.has_channel(node_id) and any(each.channel.phase in STEADY for each in records)

    @property
    def has_lost_peer(self) -> bool:
        """Whether a channel's peer is offline, or has closed its last channel."""
        return any(
            self._switchboard.session_of(each) is None or not self.has_open_channel(each)
            for each in filter(self.has_channel, self._channels.by_peer)
        )

    def is_present(self, node_id: bytes) -> bool:
        """Of a channel peer: whether it is connected, or will be within seconds."""
        return self.session_of(node_id) is not None or self._switchboard.is_expected(NodeId(node_id))

    @property
    def is_public(self) -> bool:
        """Whether others find us. The graph keeps a node for some blocks after its last channel has closed."""
        is_announced = self._node_id in self._graph.nodes and self.will_be_public
        return is_announced and not is_reached_only_privately(
            self._graph, self._channels, self._shortlist.records()
        )

    @property
    def will_be_public(self) -> bool:
        return any(r.channel.phase in STEADY for r in self._channels.summary[Trait.PUBLIC])

    def peer_behind(self, short_channel_id: int) -> NodeId | None:
        """The other end of our channel with this id or alias."""
        channel_id = self._channel_of(short_channel_id)
        record = None if channel_id is None else self._channels.by_id.get(channel_id)
        return None if record is None else record.node_id

    def end_of(self, short_channel_id: int, direction: int) -> bytes | None:
        """The node that a sciddir names."""
        channel = self._graph.channels.get(short_channel_id)
        return None if channel is None else channel.node_id(direction)

    async def route_to(
        self, node_id: bytes, attempt: int = 0, *, is_reply: bool = False
    ) -> tuple[bytes, ...]:
        """The nodes between us and this one; none if it is a peer, also a new one. Raises Refused.

        Relays drop in silence, so odd attempts prefer a direct connection, and even ones try other routes.
        """
        peer = NodeId(node_id)
        while self.has_channel(peer) and self._switchboard.is_expected(peer):  # noqa: ASYNC110 - some seconds
            await asyncio.sleep(RETURN_POLL_S)
        if peer == self._node_id or (self.session_of(peer) and (attempt == 0 or self.has_channel(peer))):
            return ()
        relays = await self._route(peer, attempt // 2, is_reply=is_reply)
        if relays and attempt % 2 == 0:
            return relays
        try:
            await self._connect(peer, is_reply=is_reply)
        except Refused:
            if not relays:
                raise
            return relays
        return ()

    async def route_through(self, peer: bytes, node_id: bytes, attempt: int = 0) -> tuple[bytes, ...]:
        """The nodes between us and one that must not learn who replies, starting with this peer. Never connects.

        The way is one that any other neighbour of `peer` could take, so it may lead back through us.
        """
        if node_id == peer:
            return await self._detour(peer, attempt)
        for source in (self._node_id, b""):  # rather not through us: LND sends nothing back to its sender
            if relays := await self._route(
                node_id, (attempt + 1) // 2, is_reply=True, first=peer, source=source
            ):
                return relays
        return (peer,)  # it may be connected to that node

    async def _detour(self, peer: bytes, attempt: int) -> tuple[bytes, ...]:
        """To a peer that is itself the introduction node, by way of another: a reply straight back would be ours.

        None where the graph has no other way to it, so that any node behind us would reply through us too.
        """
        return await self._route(peer, (attempt + 1) // 2, is_reply=True)

    async def _route(
        self,
        node_id: bytes,
        choice: int,
        *,
        is_reply: bool,
        first: bytes | None = None,
        source: bytes | None = None,
    ) -> tuple[bytes, ...]:
        """It starts with `first`, or else with a channel peer: LND takes messages from no other."""
        topology = await self._topology()
        if is_reply and self._edges.refill(self._runtime.monotonic(), EDGES_PER_S, EDGES_BURST) <= 0:
            return ()
        search = MessagePathSearch(topology, self._node_id if source is None else source, self._relays)
        is_first = self._is_first_hop if first is None else lambda each: each == first
        found = list(islice(search.alternatives(node_id, is_first), choice % MAX_ROUTES + 1))
        if is_reply:
            self._edges.level -= search.edges
        return found[choice % MAX_ROUTES % len(found)] if found else ()

    def introduction_nodes(self, count: int, *, lasting: bool, hidden: bool = False) -> list[NodeId]:
        """Where paths to us begin, the best first: Core Lightning tries no other. Never none.

        A public node begins them itself, unless `hidden`. The way to a peer may lead through us, and LND sends no
        message back to where it came from. But LDK routes no messages, and connects to the introduction node: so
        without a clearnet address, peers follow.
        """
        own = [self._node_id] if self._relays(self._node_id) and self.is_public and not hidden else []
        if own and self._has_clearnet_address(self._node_id):
            return own
        relays = list(islice(filter(self._relays, self._channels.by_peer), MAX_CANDIDATES))
        public = [each for each in relays if self.session_of(each) and self.has_open_channel(each)]
        if own or public:
            return [*own, *sorted(public, key=self._rank)][:count]
        only = list(islice(filter(self.has_open_channel, self._channels.by_peer), 2))
        # a wallet, whose provider the graph does not show; beside a public peer, it would be a customer
        if len(only) == 1 and not relays and self.session_of(only[0]):
            return [only[0], self._node_id][:count]
        peers = (
            [] if lasting else list(islice(filter(self.session_of, self._switchboard.peers), MAX_CANDIDATES))
        )
        others = [each for each in reversed(peers) if self._relays(each)]
        return [*others[: count - 1 or 1], self._node_id][:count]

    def _rank(self, peer: NodeId) -> tuple[bool, bool, int]:
        is_pending = all(
            each.channel.phase is not ChannelLifecycle.NORMAL for each in self._channels.of_peer(peer)
        )
        return is_pending, not self._has_clearnet_address(peer), -self._graph.nodes[peer].channels

    async def _connect(self, peer: NodeId, *, is_reply: bool) -> None:
        """Unless it is connected; its address is not stored. Raises Refused."""
        if self._switchboard.session_of(peer) is None:
            addresses = self._addresses(peer)
            if is_reply and addresses:
                if self._dials.refill(self._runtime.monotonic(), DIALS_PER_S, DIALS_BURST) < 1:
                    raise Refused("too many connections were made for replies")
                self._dials.level -= 1
            await self._dial(peer, addresses)
        if self.session_of(peer) is None:
            raise Refused(f"node {peer.hex()} does not support onion messages", error_code=ErrorCode.NO_ROUTE)

    def _addresses(self, node_id: NodeId) -> list[str]:
        """The node's addresses, without private ones: a remote path must not make us dial our own network."""
        known = self._dialler.addresses(node_id)
        if not (self._dials_private_addresses or self.has_channel(node_id)):
            known = [each for each in known if kind_of(each) == "onion" or public_descriptor(each)]
        return known[:MAX_ADDRESSES]

    async def _dial(self, node_id: NodeId, addresses: list[str]) -> None:
        why = "no public address of it is known"
        for address in addresses:
            try:
                session = await self._switchboard.connect(
                    node_id, address, self._handshakes.initiator(node_id)
                )
            except Refused as error:
                why = f"{address}: {error}"
            else:
                self._keep(session)
                return
        raise Refused(
            f"no route for onion messages to node {node_id.hex()}, and {why}; connect to it, or retry later",
            error_code=ErrorCode.NO_ROUTE,
        )

    def _keep(self, session: Session) -> None:
        self._dialled.pop(session.node_id, None)
        self._dialled[session.node_id] = session
        if len(self._dialled) > MAX_DIALLED:
            node_id = next(iter(self._dialled))
            oldest = self._dialled.pop(node_id)
            if self._switchboard.session_of(node_id) is oldest and not self._channels.of_peer(node_id):
                self._switchboard.end_session(node_id, "no longer needed for onion messages")

    def _is_first_hop(self, node_id: bytes) -> bool:
        return self.session_of(node_id) is not None and self.has_channel(node_id)

    def _has_clearnet_address(self, node_id: bytes) -> bool:
        """Of an announced node."""
        announced = decode_addresses(node_addresses(self._graph.nodes[node_id].announcement or b""))
        return any(kind_of(join_address(*each)) != "onion" for each in announced)

    def _relays(self, node_id: bytes) -> bool:
        node = self._graph.nodes.get(node_id)
        if node is None or node.announcement is None:
            return False
        return Features.from_bytes(node_features(node.announcement)).supports(Feature.OPTION_ONION_MESSAGES)
