"""Builds a route through given nodes, like LND's BuildRoute: picks the channels and computes the amounts."""

from collections.abc import Sequence
from itertools import pairwise

from node.pathfinding.routes import LocalChannel, PathHop, Route, RouteHintChannel
from node.pathfinding.topology import RoutingGraph


def route_along(
    topology: RoutingGraph,
    channels: Sequence[LocalChannel],
    nodes: Sequence[bytes],
    amount_msat: int,
    final_expiry_delta: int,
    last: RouteHintChannel | None = None,
) -> Route | str:
    """The route over one of our channels and then the cheapest public ones, or an error message.

    `last`: the channel to the last node, in place of a public one.
    """
    hops: list[PathHop] = []
    expiry_delta = final_expiry_delta
    if last is not None:
        hops.append(PathHop(nodes[-1], last.short_channel_id, amount_msat, expiry_delta))
        amount_msat += last.fee_base_msat + amount_msat * last.fee_proportional_millionths // 1_000_000
        expiry_delta += last.cltv_expiry_delta
        nodes = nodes[:-1]
    for source, target in reversed(list(pairwise(nodes))):
        edge = _cheapest(topology, source, target, amount_msat)
        if edge is None:
            return f"no channel from {source.hex()} to {target.hex()} takes {amount_msat} msat"
        hops.append(PathHop(target, int(topology.short_channel_id[edge]), amount_msat, expiry_delta))
        amount_msat += _fee_msat(topology, edge, amount_msat)
        expiry_delta += int(topology.delta[edge])
    able = [
        channel
        for channel in channels
        if channel.node_id == nodes[0] and channel.htlc_minimum_msat <= amount_msat <= channel.spendable_msat
    ]
    if not able:
        return f"no channel of ours to {nodes[0].hex()} can send {amount_msat} msat now"
    first = max(able, key=lambda channel: channel.spendable_msat)
    return (PathHop(nodes[0], first.short_channel_id, amount_msat, expiry_delta), *reversed(hops))


def min_amount_along(topology: RoutingGraph, channels: Sequence[LocalChannel], nodes: Sequence[bytes]) -> int:
    """An amount that meets the HTLC minimum between each two of these nodes, whatever the fees."""
    ours = [channel.htlc_minimum_msat for channel in channels if channel.node_id == nodes[0]]
    theirs = (
        min((int(topology.minimum_msat[edge]) for edge in enabled_edges(topology, *pair)), default=0)
        for pair in pairwise(nodes)
    )
    return max(1, min(ours, default=0), *theirs)


def enabled_edges(topology: RoutingGraph, source: bytes, target: bytes) -> list[int]:
    if source not in topology.index or target not in topology.index:
        return []
    edges = topology.pair(topology.index[source], topology.index[target])
    return [edge for edge in edges if topology.enabled[edge]]


def _cheapest(topology: RoutingGraph, source: bytes, target: bytes, amount_msat: int) -> int | None:
    able = [
        edge
        for edge in enabled_edges(topology, source, target)
        if topology.minimum_msat[edge]
        <= amount_msat
        <= min(topology.maximum_msat[edge], topology.capacity_msat[edge])
    ]
    return min(able, key=lambda edge: _fee_msat(topology, edge, amount_msat), default=None)


def _fee_msat(topology: RoutingGraph, edge: int, amount_msat: int) -> int:
    """BOLT 7, HTLC fees."""
    return int(topology.base_msat[edge]) + amount_msat * int(topology.ppm[edge]) // 1_000_000
