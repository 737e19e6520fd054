"""Finds peers while the node has too few, and notes since when it has none.

The sources, in order: the stored graph, each DNS seed (BOLT 10) through the resolver, and the seed's own name server.
"""

from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, suppress

from node.backend.channels.channels import ChannelRegistry
from node.backend.peers.frontend_choice import is_reached
from node.backend.peers.seeds import SeedQuery, seed_queries
from node.backend.peers.switchboard import Switchboard
from node.config.addresses import join_address, kind_of
from node.config.model import BackendConfig
from node.errors import Refused
from node.gossip.graph import NetworkGraph
from node.gossip.raw import node_addresses
from node.inputs.text import printable
from node.runtime import logs
from node.runtime.handshakes import HandshakeWorker
from node.runtime.runtime import Runtime
from node.wire.addresses import decode_addresses, public_descriptor
from node.wire.features import Feature
from node.wire.ids import NodeId

FIRST_PAUSE_S, MAX_PAUSE_S = 60.0, 900.0  # BOLT 10: an answer is cached for a minute or more
MAX_FAILURE_CHARACTERS = 300
MAX_GRAPH_SAMPLE, MAX_GRAPH_DIALS = (
    200,
    6,
)  # in one round: dead nodes must not keep us from the seeds for long

log = logs.get("bootstrap")


class PeerBootstrap:
    """Mutable; one per backend. The peers that it finds are not stored: it replaces those that leave."""

    def __init__(
        self,
        runtime: Runtime,
        node_id: NodeId,
        switchboard: Switchboard,
        channels: ChannelRegistry,
        handshakes: HandshakeWorker,
        config: Callable[[], BackendConfig],
        graph: NetworkGraph,
    ) -> None:
        self._runtime = runtime
        self._node_id = node_id
        self._switchboard = switchboard
        self._channels = channels
        self._handshakes = handshakes
        self._config = config
        self._graph = graph
        self.is_public_chain = False
        self.is_public_address: Callable[[str], object] = public_descriptor
        self.failure = ""  # why the seeds gave no peer, or are not asked
        self._alone_since_s: float | None = None
        self._queries: list[SeedQuery] = []
        self._next_s, self._pause_s = 0.0, FIRST_PAUSE_S
        self._is_running = False

    @property
    def alone_s(self) -> float:
        """For how long there has been a frontend, and no peer."""
        is_alone = self._alone_since_s is not None and self._is_alone()
        return self._runtime.monotonic() - (self._alone_since_s or 0.0) if is_alone else 0.0

    def _is_alone(self) -> bool:
        board = self._switchboard
        return bool(board.links) and not any(peer.session for peer in board.peers.values())

    def on_tick(self) -> None:
        now_s = self._runtime.monotonic()
        if not self._is_alone():
            self._alone_since_s = None
        elif self._alone_since_s is None:
            self._alone_since_s = now_s
        try:
            queries = seed_queries(self._config(), is_public=self.is_public_chain)
        except Refused as error:
            queries = self._queries = []
            self.failure = str(error)
            if not self._uses_graph():
                return
        if queries != self._queries:  # the operator has corrected a setting
            self._queries, self._next_s, self._pause_s, self.failure = queries, now_s, FIRST_PAUSE_S, ""
        if now_s >= self._next_s and not self._is_running and self._lacks_peers():
            self._is_running = True
            self._runtime.spawn(self._find_peers(queries), "bootstrap")

    def _lacks_peers(self) -> bool:
        """security: inbound peers without channels do not count, since anybody can be all of them."""
        sessions = (peer.session for peer in self._switchboard.peers.values() if peer.session)
        count = sum(
            session.features.supports(Feature.GOSSIP_QUERIES)
            and (not session.incoming or self._channels.has_funded_channel(session.node_id))
            for session in sessions
        )
        return bool(self._switchboard.links) and count < self._config().bootstrap.min_peers

    async def _find_peers(self, queries: list[SeedQuery]) -> None:
        failures = []
        try:
            await self._dial_nodes_of_graph()
            for query in self._runtime.random.sample(queries, len(queries)):
                try:
                    if self._is_needed(query):
                        await self._ask_seed(query)
                except Refused as error:
                    why = printable(str(error)[:MAX_FAILURE_CHARACTERS])
                    failures.append(f"DNS seed {query.domain}: {why}")
                    log.warning("bootstrap_failed", seed=query.domain, error=why)
        finally:
            self._is_running = False
        if queries != self._queries:
            return
        if queries:
            self.failure = "; ".join(failures)
        if not self._lacks_peers():
            self._pause_s = FIRST_PAUSE_S
        self._next_s = self._runtime.monotonic() + self._pause_s
        self._pause_s = min(2 * self._pause_s, MAX_PAUSE_S)

    def _is_needed(self, query: SeedQuery) -> bool:
        return query in self._queries and self._lacks_peers()

    def _uses_graph(self) -> bool:
        """A private chain's graph may be imported or made up, with the addresses of strangers."""
        return self.is_public_chain and self._config().bootstrap.enabled

    async def _dial_nodes_of_graph(self) -> None:
        board, nodes, rng = self._switchboard, self._graph.nodes, self._runtime.random
        sample = rng.sample(list(nodes), min(len(nodes), MAX_GRAPH_SAMPLE)) if self._uses_graph() else []
        candidates = [
            (node_id, rng.choice(addresses))
            for node_id in map(NodeId, sample)
            if node_id != self._node_id
            and not board.session_of(node_id)
            and (addresses := self._announced(node_id))
        ]
        for node_id, address in candidates[:MAX_GRAPH_DIALS]:
            if self._uses_graph() and self._lacks_peers() and not board.session_of(node_id):
                with suppress(Refused):
                    await board.connect(node_id, address, self._handshakes.initiator(node_id))

    def _announced(self, node_id: NodeId) -> list[str]:
        """security: anybody can announce a private address, or a name that resolves to one."""
        board, announcement = self._switchboard, self._graph.nodes[node_id].announcement
        announced = decode_addresses(node_addresses(announcement)) if announcement else ()
        return [
            address
            for address in (join_address(*each) for each in announced)
            if (kind_of(address) == "onion" or self.is_public_address(address))
            and is_reached(board.links.values(), address, board.dialling)
        ]

    async def _ask_seed(self, query: SeedQuery) -> None:
        """Raises Refused if the seed gave no peer."""
        from node.runtime.dns_seeds import SeedClient  # noqa: PLC0415 - most processes never ask a seed

        domain, rng = query.domain, self._runtime.random
        try:
            await self._dial_listed(query, SeedClient(query.server, query.proxy).nodes(domain, rng))
        except Refused as first:
            if not query.fallback or not self._is_needed(query):
                raise
            try:
                await self._dial_listed(
                    query, SeedClient(query.server, nameserver=query.fallback).nodes(domain, rng)
                )
            except Refused as error:
                raise Refused(f"at {query.fallback}: {error}; at the resolver: {first}") from error

    async def _dial_listed(self, query: SeedQuery, nodes: AsyncGenerator[tuple[NodeId, str], None]) -> None:
        """Raises Refused if none became a peer."""
        board, has_peer, why = self._switchboard, False, "it lists no node that can be dialled"
        async with aclosing(nodes):
            async for node_id, address in nodes:
                try:
                    if board.session_of(node_id) is None and self._may_dial(node_id, address):
                        await board.connect(node_id, address, self._handshakes.initiator(node_id))
                except Refused as error:
                    why = f"none of its nodes answers ({address}: {error})"
                has_peer |= board.session_of(node_id) is not None
                if not self._is_needed(query):
                    return
        if not has_peer:
            raise Refused(why)

    def _may_dial(self, node_id: NodeId, address: str) -> bool:
        """security: only a seed that the operator has named may send us into a private network."""
        board = self._switchboard
        is_allowed = bool(self._config().bootstrap.seeds or self.is_public_address(address))
        return (
            node_id != self._node_id
            and is_allowed
            and is_reached(board.links.values(), address, board.dialling)
        )
