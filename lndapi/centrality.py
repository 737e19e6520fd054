"""Betweenness centrality by Brandes' algorithm, from many sources at once as sparse matrix products."""

import asyncio
from collections.abc import Collection, Mapping

import numpy as np
from numpy.typing import NDArray
from scipy.sparse import csr_array

SOURCES_AT_ONCE = 64  # each takes a column in a few arrays of all nodes: 8 MB an array on mainnet


async def betweenness(neighbours: Mapping[str, Collection[str]]) -> dict[str, float]:
    """For each node, its share of the shortest paths between all pairs of others.

    As in LND, parallel channels are different paths.
    """
    index = {name: n for n, name in enumerate(neighbours)}
    pairs = [(index[name], index[other]) for name, others in neighbours.items() for other in others]
    rows, columns = np.array(pairs, np.int64).reshape(-1, 2).T
    adjacency = csr_array((np.ones(len(pairs)), (rows, columns)), shape=(len(index), len(index)))
    totals = np.zeros(len(index))
    for first in range(0, len(index), SOURCES_AT_ONCE):  # a caller that leaves stops it between two
        totals += await asyncio.to_thread(
            _dependencies, adjacency, range(first, len(index))[:SOURCES_AT_ONCE]
        )
    return dict(zip(index, (totals / 2).tolist(), strict=True))


def _dependencies(adjacency: csr_array, sources: range) -> NDArray[np.float64]:
    """How much these sources depend on each node. Arrays have a row for each node, and a column for each source."""
    paths = np.zeros((adjacency.shape[0], len(sources)))  # the number of shortest paths
    paths[sources, range(len(sources))] = 1
    distance, front, depth = np.where(paths > 0, 0, -1), paths.copy(), 0
    while (front := (adjacency @ front) * (distance < 0)).any():
        depth += 1
        distance[front > 0] = depth
        paths += front
    dependency, divisor = np.zeros_like(paths), np.maximum(paths, 1)
    for level in range(depth, 1, -1):
        shares = (distance == level) * (1 + dependency) / divisor
        dependency += (distance == level - 1) * paths * (adjacency @ shares)
    totals: NDArray[np.float64] = dependency.sum(axis=1)
    return totals
