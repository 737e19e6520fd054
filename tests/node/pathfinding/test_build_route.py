"""A route over nodes that the payer names: BOLT 7's example once more, and what stands in the way."""

from small_graph import NOW_S

from node.pathfinding.build_route import route_along
from node.pathfinding.routes import LocalChannel, PathHop
from node.pathfinding.topology import RoutingGraph


def along(net, names, amount_msat, *, spendable_msat=10**10):
    ours = [LocalChannel(net.pen.node(peer), net.scids["A" + peer], spendable_msat) for peer in "BD"]
    topology = RoutingGraph(net.graph)
    topology.refresh(NOW_S)
    return route_along(topology, ours, [net.pen.node(name) for name in names], amount_msat, 60)


def test_a_route_is_built_through_the_given_nodes(diamond):
    node, scids = diamond.pen.node, diamond.scids
    assert along(diamond, "BC", 4_999_999) == (
        PathHop(node("B"), scids["AB"], 5_010_198, 80),
        PathHop(node("C"), scids["BC"], 4_999_999, 60),
    )
    first, second, third = along(diamond, "DCB", 4_999_999)
    assert (first.node_id, second.node_id, third.node_id) == (node("D"), node("C"), node("B"))
    assert (first.amount_msat, second.amount_msat) == (5_035_759, 5_015_298)


def test_a_circular_route_is_built(diamond):
    (*_, last) = along(diamond, "BCDA", 100_000)
    assert (last.node_id, last.short_channel_id) == (diamond.pen.node("A"), diamond.scids["DA"])


def test_the_cheaper_usable_parallel_channel_is_chosen(diamond):
    small = diamond.join("B", "C", capacity_sat=1_000)
    diamond.terms("B", "C", small, base_msat=1, ppm=1, delta=10)
    assert along(diamond, "BC", 900_000)[1].short_channel_id == small
    assert along(diamond, "BC", 1_000_001)[1].short_channel_id != small


def test_a_missing_channel_is_reported_with_its_position(diamond):
    b, d = diamond.pen.node("B").hex(), diamond.pen.node("D").hex()
    assert along(diamond, "BD", 1_000) == f"no channel from {b} to {d} takes 1000 msat"
    assert along(diamond, "BC", 1_000, spendable_msat=1_000) == (
        f"no channel of ours to {b} can send 1202 msat now"
    )
    assert "no channel of ours" in along(diamond, "CB", 1_000)
