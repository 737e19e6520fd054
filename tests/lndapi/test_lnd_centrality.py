"""Betweenness centrality, against a count of every shortest path."""

from itertools import combinations
from random import Random

import pytest

from lndapi import centrality


def counted(neighbours):
    shares = dict.fromkeys(neighbours, 0.0)
    for source, target in combinations(neighbours, 2):
        paths = [[source]]
        while paths and not (shortest := [path for path in paths if path[-1] == target]):
            paths = [[*path, other] for path in paths for other in neighbours[path[-1]] if other not in path]
        for path in shortest:
            for name in path[1:-1]:
                shares[name] += 1 / len(shortest)
    return shares


@pytest.mark.parametrize("channels", [0, 5, 9, 14])
async def test_it_is_the_share_of_shortest_paths(channels, monkeypatch):
    monkeypatch.setattr(centrality, "SOURCES_AT_ONCE", 3)
    neighbours, random = {name: [] for name in "abcdefgh"}, Random(channels)
    for _ in range(channels):
        one, other = random.sample(list(neighbours), 2)
        neighbours[one].append(other)
        neighbours[other].append(one)
    assert await centrality.betweenness(neighbours) == pytest.approx(counted(neighbours))
