"""channel_updates out of failures: used for our own routes, and nowhere else."""

import pytest

from lnsim.scenario.graph_generator import REGTEST
from node.gossip.graph import NetworkGraph
from node.pathfinding import failure_updates
from node.pathfinding.failure_updates import FailureUpdates
from node.pathfinding.topology import RoutingGraph
from node.pathfinding.work import finish

SCID, PRIVATE = 600_000 << 40, 77


@pytest.fixture
def graph(pen):
    graph = NetworkGraph(REGTEST)
    graph.add_channel(pen.channel(SCID, "A", "B"), 1_000)
    graph.add_update(update(pen, timestamp=5, base_msat=1))
    return graph


@pytest.fixture
def topology(graph):
    return RoutingGraph(graph)


def side(pen, a="A", b="B"):
    return int(pen.node(a) > pen.node(b))


def update(pen, scid=SCID, signer="A", **terms):
    return pen.update(scid, signer, side(pen), **terms)


def fee(pen, topology):
    return topology.base_msat[topology.edges_of(SCID)[side(pen)]]


def test_a_failure_update_is_used_for_routes_and_not_added_to_the_graph(
    pen, graph, topology
):  # bolt4.blame.update
    heard, known = FailureUpdates(graph, topology), graph.channels[SCID]
    heard.hear(update(pen, timestamp=6, base_msat=2), pen.node("A"))
    assert fee(pen, topology) == 2
    assert graph.channels[SCID] == known


def test_a_failure_update_survives_a_rebuild_and_yields_to_newer_gossip(pen, graph, topology):
    heard = FailureUpdates(graph, topology)
    heard.hear(update(pen, timestamp=6, base_msat=2), pen.node("A"))
    topology.expire()
    finish(heard.refreshing(0.0))
    assert fee(pen, topology) == 2
    graph.add_update(update(pen, timestamp=7, base_msat=3))
    topology.expire()
    finish(heard.refreshing(1.0))
    assert fee(pen, topology) == 3


def test_invalid_failure_updates_are_ignored(pen, graph, topology):
    heard, a, b = FailureUpdates(graph, topology), pen.node("A"), pen.node("B")
    heard.hear(update(pen, timestamp=4, base_msat=2), a)  # older than the graph's
    heard.hear(update(pen, timestamp=6, base_msat=2, signer="B"), a)
    heard.hear(update(pen, timestamp=6, base_msat=2, signer="B"), b)  # not hers to say
    heard.hear(update(pen, timestamp=6)[:100], a)
    heard.hear(b"", a)
    assert fee(pen, topology) == 1


def test_terms_of_a_channel_that_only_a_route_hint_names(pen, graph, topology, monkeypatch):
    monkeypatch.setattr(failure_updates, "MAX_CLAIMS", 2)
    heard, a, b = FailureUpdates(graph, topology), pen.node("A"), pen.node("B")
    heard.hear(update(pen, PRIVATE, base_msat=9), a)
    assert heard.policy(PRIVATE, a, b).fee_base_msat == 9
    assert heard.policy(PRIVATE, b, a) is None
    for scid in (78, 79):
        heard.hear(update(pen, scid), a)
    assert heard.policy(PRIVATE, a, b) is None, "the oldest makes room"
