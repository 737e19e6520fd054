"""Graphs to find routes in."""

import pytest
from gossip_pen import deltas, graph, pen
from small_graph import Net

__all__ = ["deltas", "graph", "pen"]


@pytest.fixture
def net(pen):
    return Net(pen)


@pytest.fixture
def diamond(net):
    """BOLT 7, routing example: A-B, B-C, C-D, D-A, each with its own terms."""
    for a, b in ("AB", "BC", "CD", "DA"):
        net.join(a, b)
    for n, pairs in enumerate((("AB", "AD"), ("BA", "BC"), ("CB", "CD"), ("DA", "DC")), 1):
        for sender, target in pairs:
            net.terms(sender, target, base_msat=100 * n, ppm=1000 * n, delta=10 * n)
    return net
