"""Route finding: from our channels to a payee, in one part or several."""

from collections.abc import Sequence
from heapq import nlargest
from itertools import pairwise, takewhile
from math import inf

from msgspec.structs import replace

from node.pathfinding.liquidity import LiquidityScorer
from node.pathfinding.planner import RoutePlanner, route_of
from node.pathfinding.request import (
    MAX_EXPIRY_DELTA,
    LocalChannel,
    PathHop,
    Route,
    RouteHintChannel,
    RouteRequest,
    fee_msat,
)
from node.pathfinding.search import (
    STEP_US,
    PathEdge,
    PathSearch,
    Tail,
)
from node.pathfinding.topology import RoutingGraph
from node.pathfinding.work import Work, batches, finish

__all__ = [
    "MAX_EXPIRY_DELTA",
    "LocalChannel",
    "PathHop",
    "Route",
    "RouteHintChannel",
    "RouteRequest",
    "direct_route",
    "fee_msat",
    "find_routes",
    "finding_routes",
]


MAX_FIRST_HOPS = 1_000  # of more channels, those that can send the most are considered
MAX_WAYS_BACK = 8  # channels tried as the last one of a circular route: each takes its own searches


def find_routes(
    topology: RoutingGraph, liquidity: LiquidityScorer, request: RouteRequest, now_s: float
) -> tuple[Route, ...]:
    return finish(finding_routes(topology, liquidity, request, now_s))


def finding_routes(
    topology: RoutingGraph, liquidity: LiquidityScorer, request: RouteRequest, now_s: float
) -> Work[tuple[Route, ...]]:
    """Find routes whose parts add up to the amount within all limits, or none.

    A payment to ourselves gets a circular route that returns over the channel of a route hint.
    """
    if request.amount_msat <= 0:
        return ()
    if request.destination == request.source:
        return (yield from _find_circle(topology, liquidity, request, now_s))
    yield from topology.refreshing(now_s)
    tails = _tails(topology, request)
    search = PathSearch(topology, liquidity, now_s, (request.destination, request.amount_msat), tails)
    yield STEP_US // 2 + len(topology.node_ids) // 20
    channels = yield from _first_hops(search.topology, request, tails)
    peers = [channel.node_id for channel in channels]
    # our own public channels are left out too: the caller knows them better
    search.exclude(peers, (request.source, *request.excluded_nodes), request.excluded_channels)
    yield STEP_US // 2 + len(topology.source) // 200
    yield from search.exclude_pairs(request.excluded_pairs, request.last_hop)
    yield from search.limit(request.limits_msat, request.busy_msat)
    for route in request.pending:
        for before, hop in pairwise(route):
            search.reserve((hop.short_channel_id, int(before.node_id > hop.node_id)), hop.amount_msat)
    plan = yield from RoutePlanner(search, request, channels).plan()
    return tuple(route_of(path, amount_msat, request.final_expiry_delta) for path, amount_msat in plan)


def direct_route(request: RouteRequest) -> Route | None:
    """The whole amount over a channel with the payee. No route is better, so it needs no search."""
    if request.max_fee_msat < 0 or request.final_expiry_delta > request.max_expiry_delta:
        return None
    for channel in request.channels:
        fits = max(1, channel.htlc_minimum_msat) <= request.amount_msat <= channel.spendable_msat
        if fits and channel.node_id == request.destination and _may_start(request, channel):
            hop = PathHop(
                channel.node_id, channel.short_channel_id, request.amount_msat, request.final_expiry_delta
            )
            return (hop,)
    return None


def _find_circle(
    topology: RoutingGraph, liquidity: LiquidityScorer, request: RouteRequest, now_s: float
) -> Work[tuple[Route, ...]]:
    """The cheapest circular route: a route to the peer of a hinted last channel, and then that channel."""
    ways_back = [
        hint[0]
        for hint in request.route_hints
        if len(hint) == 1
        and request.last_hop in (None, hint[0].node_id)
        and (hint[0].node_id, request.source) not in request.excluded_pairs
    ]
    circles: list[Route] = []
    for last in ways_back[:MAX_WAYS_BACK]:
        amount_msat = request.amount_msat
        channel = (last.short_channel_id, int(last.node_id > request.source))
        toll_msat = last.fee_base_msat + amount_msat * last.fee_proportional_millionths // 1_000_000
        if (
            toll_msat > request.max_fee_msat
            or amount_msat > request.limits_msat.get(channel, amount_msat)
            or channel in request.excluded_channels
            or last.node_id in request.excluded_nodes
        ):
            continue
        there = replace(
            request,
            destination=last.node_id,
            amount_msat=amount_msat + toll_msat,
            max_fee_msat=request.max_fee_msat - toll_msat,
            final_expiry_delta=request.final_expiry_delta + last.cltv_expiry_delta,
            max_parts=1,  # each would pay the last peer's base fee
            route_hints=(),
            last_hop=None,
            # out and back by one channel would move nothing
            channels=tuple(each for each in request.channels if last.short_channel_id not in each.other_ids),
        )
        back = PathHop(request.source, last.short_channel_id, amount_msat, request.final_expiry_delta)
        if found := (yield from finding_routes(topology, liquidity, there, now_s)):
            circles.append((*found[0], back))
    return tuple(sorted(circles, key=fee_msat)[:1])


def _first_hops(
    topology: RoutingGraph, request: RouteRequest, tails: Sequence[Tail]
) -> Work[list[LocalChannel]]:
    """Our channels that the request allows and that lead anywhere."""
    ends = {request.destination, *(node_id for node_id, _ in tails)}
    found: list[LocalChannel] = []
    for batch in batches(request.channels, MAX_FIRST_HOPS):
        found += (
            channel
            for channel in batch
            if (channel.node_id in topology.index or channel.node_id in ends) and _may_start(request, channel)
        )
        if len(found) > MAX_FIRST_HOPS:
            found = nlargest(
                MAX_FIRST_HOPS, found, key=lambda each: (each.node_id in ends, each.spendable_msat)
            )
        yield 2 * len(batch)
    return found


def _may_start(request: RouteRequest, channel: LocalChannel) -> bool:
    return (
        (channel.short_channel_id, int(request.source > channel.node_id)) not in request.excluded_channels
        and (channel.node_id not in request.excluded_nodes or channel.node_id == request.destination)
        and request.source not in request.excluded_nodes
        and _is_allowed(request, request.source, channel.node_id)
    )


def _is_allowed(request: RouteRequest, source: bytes, target: bytes) -> bool:
    is_wrong_last = target == request.destination and request.last_hop not in (None, source)
    return not is_wrong_last and (source, target) not in request.excluded_pairs


def _tails(topology: RoutingGraph, request: RouteRequest) -> tuple[Tail, ...]:
    """The route hints that are not excluded, each as (first node, edges to the payee).

    A route hint starts where the public graph ends. For a public channel, the graph has a newer policy, the
    capacity and past failures.
    """
    tails = []
    for given in request.route_hints:
        ours = [at for at, hop in enumerate(given) if hop.node_id == request.source]
        whole = given[ours[-1] + 1 :] if ours else given  # our own channel needs no hint
        targets = [hop.node_id for hop in whole[1:]] + [request.destination]
        known = zip(whole, targets, strict=False)
        hint = whole[sum(1 for _ in takewhile(lambda hop: _is_public(topology, *hop), known)) :]
        nodes = [hop.node_id for hop in hint] + [request.destination]
        pairs = list(zip(hint, nodes[1:], strict=True))
        barred = {request.source, request.destination, *request.excluded_nodes}
        channels = [(hop.short_channel_id, int(hop.node_id > target)) for hop, target in pairs]
        if (
            not hint
            or barred.intersection(nodes[:-1])
            or any(channel in request.excluded_channels for channel in channels)
            or not all(_is_allowed(request, *pair) for pair in pairwise(nodes))
        ):
            continue
        steps = tuple(
            PathEdge(
                target,
                hop.short_channel_id,
                hop.fee_base_msat,
                hop.fee_proportional_millionths,
                hop.cltv_expiry_delta,
                direction=int(hop.node_id > target),
                htlc_range_msat=request.htlc_ranges_msat.get(hop.short_channel_id, (0, inf)),
            )
            for hop, target in pairs
        )
        tails.append((hint[0].node_id, steps))
    return tuple(tails)


def _is_public(topology: RoutingGraph, hop: RouteHintChannel, target: bytes) -> bool:
    return topology.knows(hop.short_channel_id, hop.node_id, target)
