"""Routes for onion messages: the fewest hops, over nodes that relay them."""

from collections.abc import Callable, Iterable, Iterator

import numpy as np

from node.pathfinding.topology import RoutingGraph

MAX_RELAYS = 6
MAX_EDGES = 20_000  # visited in one search: some 10 ms


class MessagePathSearch:
    """A breadth-first search from the destination to our peers."""

    def __init__(self, topology: RoutingGraph, source: bytes, relays: Callable[[bytes], bool]) -> None:
        """`relays`: whether a node announces that it relays onion messages."""
        self._topology = topology
        self._source = source
        self._relays = relays
        self.edges = 0  # visited so far

    def alternatives(
        self, destination: bytes, is_peer: Callable[[bytes], bool]
    ) -> Iterator[tuple[bytes, ...]]:
        """The shortest route, then others: any relay may be the one that drops messages.

        First come routes that share no relay with an earlier one, then those that share only the peer or only the rest.
        """
        found: list[tuple[bytes, ...]] = []
        for kept in (slice(None), slice(1, None), slice(1)):
            while True:
                avoided = {each for route in found for each in route[kept]}
                route = next(self.routes(destination, is_peer, avoided), None)
                if route is None and not found:
                    return
                if route is None or route in found:
                    break
                found.append(route)
                yield route

    def routes(
        self, destination: bytes, is_peer: Callable[[bytes], bool], avoided: Iterable[bytes] = ()
    ) -> Iterator[tuple[bytes, ...]]:
        """The intermediate nodes to the destination, for each peer that leads there. The shortest first."""
        topology = self._topology
        end = topology.index.get(destination)
        if end is None:
            return
        seen = {end, *map(topology.index.get, (self._source, *avoided))}
        most_edges = self.edges + MAX_EDGES
        level: list[tuple[int, tuple[bytes, ...]]] = [(end, ())]
        for _ in range(MAX_RELAYS):
            further = []
            for node, onward in level:
                for neighbour in self._neighbours(node):
                    if neighbour in seen:
                        continue
                    seen.add(neighbour)
                    node_id = topology.node_ids[neighbour]
                    if is_peer(node_id):
                        yield node_id, *onward
                    elif self._relays(node_id):
                        further.append((neighbour, (node_id, *onward)))
                if self.edges >= most_edges:
                    return
            level = further

    def _neighbours(self, node: int) -> list[int]:
        """The neighbours over enabled channels. A disabled channel means that its nodes are not connected."""
        topology = self._topology
        start, end = np.searchsorted(topology.target, (node, node + 1))
        self.edges += int(end - start)
        found: list[int] = topology.source[start:end][topology.enabled[start:end]].tolist()
        return found
