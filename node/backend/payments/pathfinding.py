"""Finds routes for our payments, from our channels, the graph and the results of earlier attempts."""

from collections.abc import Callable, Iterable, Sequence
from copy import copy
from itertools import pairwise
from operator import attrgetter

import numpy as np
from msgspec.structs import replace

from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.channel import model
from node.channel.availability import Availability, is_offline
from node.channel.limits import free_slots, spendable_msat
from node.errors import ErrorCode
from node.gossip.graph import Delta, NetworkGraph
from node.pathfinding import routes
from node.pathfinding.build_route import enabled_edges, min_amount_along, route_along
from node.pathfinding.failure_updates import FailureUpdates
from node.pathfinding.liquidity import LiquidityScorer
from node.pathfinding.observations import Lesson
from node.pathfinding.pair_history import Pair, PairResult
from node.pathfinding.search import Channel
from node.pathfinding.topology import RoutingGraph
from node.pathfinding.work import Work, batches, finish
from node.payment import retries, send
from node.payment.failure_analysis import LiquidityObservation
from node.payment.invoice_fields import Bolt11RouteHintHop
from node.payment.route import Route, direction, fee_msat
from node.wire.ids import ChannelId, NodeId

BATCH, CHANNEL_US = 50, 20  # channels of ours that are read between two pauses, and what each takes
SCAN_BATCH = 1_000  # channels that are only looked at, in a microsecond each
# For the searches that say why there is no route.
UNLIMITED_FEE_MSAT = 100_000_000
SMALL_MSAT = 1_000

PAYEE_OFFLINE = "no route: the payee is our peer, and is offline"
REFUSED = "no route: a channel on the way lacks liquidity, or its peer is offline"  # a relay gives one failure for both

ChannelTest = Callable[[ChannelRecord], bool]


class RouteFinder:
    """Implements `sending.Pathfinder` and `graph_service.GraphListener`."""

    def __init__(
        self, graph: NetworkGraph, channels: ChannelRegistry, node_id: NodeId, now: Callable[[], float]
    ) -> None:
        self._graph = graph
        self._topology = RoutingGraph(graph)
        self._claims = FailureUpdates(graph, self._topology)
        self._liquidity = LiquidityScorer()
        self._busy_msat: dict[Channel, int] = {}
        self._channels = channels
        self._node_id = node_id
        self._now = now

    def apply(self, delta: Delta) -> None:
        self._topology.apply(delta)

    def loaded(self) -> None:
        """Called once the graph is loaded from the store."""
        self._topology.expire()

    def topology(self) -> RoutingGraph:
        """The routing graph as of the last `refreshing`."""
        return self._topology

    def is_full(self, channel_id: ChannelId) -> bool:
        record = self._channels.by_id.get(channel_id)
        return record is not None and _is_full(record.channel)

    def full_channels(self, request: send.FindRoutes) -> Work[dict[ChannelId, NodeId]]:
        """The channels that the payment might need, and that have no HTLC slot left; each with its peer."""
        if request.route or self._direct_route(request):
            return {}
        yield from self.refreshing()
        is_first_hop = self._first_hop_test(request)
        full = yield from self._select(lambda record: is_first_hop(record) and _is_full(record.channel))
        return {record.channel.channel_id: record.node_id for record in full}

    def find(
        self, request: send.FindRoutes, *, source: bytes | None = None, by_fee_alone: bool = False
    ) -> tuple[Route, ...] | str:
        """`search` without a pause, which on a large graph holds up the event loop."""
        return finish(self.search(request, source=source, by_fee_alone=by_fee_alone))

    def search(
        self, request: send.FindRoutes, *, source: bytes | None = None, by_fee_alone: bool = False
    ) -> Work[tuple[Route, ...] | str]:
        """Routes, or why there are none. `source`: another node to start from, by its public channels."""
        if request.route:
            return (request.route,)
        if source is None and (direct := self._direct_route(request)):
            return (direct,)
        yield from self.refreshing()
        local = yield from (
            self._first_hops(request) if source is None else _read(self._public_channels(source))
        )
        wanted = self._route_request(request, local, source, by_fee_alone=by_fee_alone)
        if local and wanted.max_parts > 1 and request.amount_msat <= retries.SMALL_PAYMENT_MSAT:
            if whole := (yield from self._routes(replace(wanted, max_parts=1))):
                return whole
            if self._waits_unsplit(request):
                return REFUSED
        if local and (found := (yield from self._routes(wanted))):
            return found
        if source is None:  # also those that lead nowhere
            local = yield from self._usable(self._allowed_test(request))
        most_msat = _spendable_msat(local)
        if source is None and request.amount_msat > most_msat and self._is_offline(request.destination):
            return PAYEE_OFFLINE
        if not local:
            return "no usable channel" + (yield from self._offline_peers())
        if source is None and request.amount_msat > most_msat:
            offline = yield from self._offline_peers()
            return f"our channels can send {most_msat} msat now, reserves kept back{offline}"
        return (yield from self._why_no_route(wanted))

    def _direct_route(self, request: send.FindRoutes) -> Route | None:
        records = filter(self._allowed_test(request), self._channels.of_peer(NodeId(request.destination)))
        local = [self._local(record, record.channel) for record in records if self._is_usable(record)]
        return routes.direct_route(self._route_request(request, local)) if local else None

    def _waits_unsplit(self, request: send.FindRoutes) -> bool:
        """Whether a small payment that was refused whole had better pause. Parts of many could block all slots."""
        refused = request.shortfalls
        if not (request.can_retry and refused) or request.pending:
            return False
        if any(seen.amount_msat < request.amount_msat for seen in refused):
            return False  # it is being split already
        is_busy = any((s.channel.short_channel_id, s.channel.direction) in self._busy_msat for s in refused)
        return request.pauses < (retries.UNSPLIT_PAUSES_IF_BUSY if is_busy else retries.UNSPLIT_PAUSES)

    def awaited_peers(self, request: send.FindRoutes, *, was_full: bool = False) -> Work[tuple[NodeId, ...]]:
        """After `search` found nothing: the peers of a route that there is once our channels are back and idle.

        A payee that is offline is not awaited: that is reported at once, and its application can retry.
        `was_full`: a channel had no slot during the search, and may have one by now.
        """
        is_away = self._is_offline(request.destination)
        if is_away and not was_full:
            return ()
        is_first_hop = self._first_hop_test(request)
        records = yield from self._select(
            lambda record: (
                is_first_hop(record)
                and self._channels.availability(record) >= Availability.BACK_SOON
                and (record.channel.is_usable or not is_away)
            )
        )
        later = yield from _read(self._local(record, _once_idle(record.channel)) for record in records)
        if not was_full and later == (yield from self._first_hops(request)):
            return ()
        wanted = self._route_request(request, later)
        found = (direct,) if (direct := routes.direct_route(wanted)) else (yield from self._routes(wanted))
        return tuple(dict.fromkeys(NodeId(route[0].node_id) for route in found))

    def _route_request(
        self,
        request: send.FindRoutes,
        local: Sequence[routes.LocalChannel],
        source: bytes | None = None,
        *,
        by_fee_alone: bool = False,
    ) -> routes.RouteRequest:
        return routes.RouteRequest(
            source=source or self._node_id,
            destination=request.destination,
            amount_msat=request.amount_msat,
            max_fee_msat=request.max_fee_msat,
            final_expiry_delta=request.final_expiry_delta,
            channels=tuple(local),
            max_parts=request.max_parts,
            route_hints=[self._hint(hint, request.destination) for hint in request.route_hints],
            excluded_channels=frozenset((c.short_channel_id, c.direction) for c in request.excluded_channels),
            excluded_nodes=frozenset(request.excluded_nodes),
            limits_msat=_limits(request.shortfalls),
            max_expiry_delta=request.constraints.max_expiry_delta,
            excluded_pairs=frozenset(request.constraints.excluded_pairs),
            last_hop=request.constraints.last_hop,
            time_preference=request.constraints.time_preference,
            by_fee_alone=by_fee_alone,
            pending=request.pending,
            htlc_ranges_msat=request.htlc_ranges_msat,
            busy_msat=self._busy_msat,
            takes_discounts=request.takes_discounts,
        )

    def _routes(self, wanted: routes.RouteRequest) -> Work[tuple[Route, ...]]:
        return routes.finding_routes(self._topology, self._liquidity, wanted, self._now())

    def _why_no_route(self, wanted: routes.RouteRequest) -> Work[str]:
        """Explain which limit prevents a route, with at most two more searches."""
        unlimited = replace(wanted, max_fee_msat=max(wanted.amount_msat, UNLIMITED_FEE_MSAT))
        if found := (yield from self._routes(unlimited)):
            costs = f"one costs {sum(map(fee_msat, found))} msat"
            return f"no route within the fee limit of {wanted.max_fee_msat} msat; {costs}"
        if self._is_offline(wanted.destination):
            return PAYEE_OFFLINE
        if self._is_disabled(wanted.destination):
            return "no route: the payee's channels are disabled, so it is probably offline"
        if wanted.limits_msat:
            return REFUSED
        small = replace(unlimited, amount_msat=min(wanted.amount_msat, SMALL_MSAT), pending=(), max_parts=1)
        if small.amount_msat < wanted.amount_msat and (yield from self._routes(small)):
            return "no route with enough liquidity"
        return "no route" + (yield from self._offline_peers())

    def _is_offline(self, node_id: bytes) -> bool:
        """Whether it is an offline peer with which we have an open channel."""
        return any(_waits_for_peer(record.channel) for record in self._channels.of_peer(NodeId(node_id)))

    def _is_disabled(self, node_id: bytes) -> bool:
        """Whether the node has public channels, and none may be used towards it."""
        towards = self._topology.target == self._topology.index.get(node_id, -1)
        return bool(towards.any() and not self._topology.enabled[towards].any())

    def _offline_peers(self) -> Work[str]:
        records = yield from self._select(lambda record: _waits_for_peer(record.channel))
        count = len(set(map(attrgetter("channel.remote_node_id"), records)))
        return f"; {count} of our peers {'is' if count == 1 else 'are'} offline" if count else ""

    def refreshing(self) -> Work[None]:
        """Apply added and removed channels to the routing graph.

        `along`, `import_bounds` and `probability` do not wait for that.
        """
        return self._claims.refreshing(self._now())

    def failure_code(self, request: send.FindRoutes) -> Work[ErrorCode]:
        """Why `search` found nothing."""
        local = yield from self._usable(lambda record: _is_named(record, request.first_channels))
        most_msat = _spendable_msat(local)
        if request.amount_msat <= most_msat or self._is_offline(request.destination):
            return ErrorCode.NO_ROUTE
        return ErrorCode.INSUFFICIENT_BALANCE

    def _first_hops(self, request: send.FindRoutes) -> Work[list[routes.LocalChannel]]:
        return self._usable(self._first_hop_test(request))

    def _first_hop_test(self, request: send.FindRoutes) -> ChannelTest:
        """Most channels of an LSP lead to no other node, and their balances need not be computed."""
        ends = {request.destination, *(hop.node_id for hint in request.route_hints for hop in hint)}
        public, is_allowed = self._topology.index, self._allowed_test(request)
        return lambda record: (
            ((peer := record.channel.remote_node_id) in public or peer in ends) and is_allowed(record)
        )

    def _allowed_test(self, request: send.FindRoutes) -> ChannelTest:
        """The only channel by which a circular payment can return is left out."""
        is_only_way_back = request.destination == self._node_id and len(request.route_hints) == 1
        last = {request.route_hints[0][0].short_channel_id} if is_only_way_back else set[int]()
        return lambda record: (
            _is_named(record, request.first_channels)
            and not (last and last & {record.channel.short_channel_id, record.channel.ready.remote_alias})
        )

    def _public_channels(self, source: bytes) -> Iterable[routes.LocalChannel]:
        topology = copy(self._topology)
        edges = np.flatnonzero(topology.enabled & (topology.source == topology.index.get(source, -1)))
        return (
            routes.LocalChannel(
                topology.node_ids[topology.target[edge]],
                int(topology.short_channel_id[edge]),
                int(min(topology.maximum_msat[edge], topology.capacity_msat[edge])),
                int(topology.minimum_msat[edge]),
            )
            for edge in edges
        )

    def along(
        self,
        nodes: Sequence[NodeId],
        amount_msat: int | None,
        final_expiry_delta: int,
        first: tuple[int, ...],
        last: Bolt11RouteHintHop | None = None,
    ) -> Route | str:
        """A route over these nodes; without an amount, for the least that they forward.

        `first`: the channels that it may leave by, none for all. `last`: the one to come back to us by.
        """
        records = self._channels.of_peer(nodes[0]) if nodes else []
        local = tuple(
            self._local(r, r.channel) for r in records if _is_named(r, first) and self._is_usable(r)
        )
        amount_msat = amount_msat or min_amount_along(self._topology, local, nodes)
        return route_along(self._topology, local, nodes, amount_msat, final_expiry_delta, last)

    def _usable(self, is_wanted: ChannelTest) -> Work[list[routes.LocalChannel]]:
        records = yield from self._select(lambda record: is_wanted(record) and self._is_usable(record))
        return (yield from _read(self._local(record, record.channel) for record in records))

    def _is_usable(self, record: ChannelRecord) -> bool:
        return self._channels.availability(record) is Availability.USABLE

    def _select(self, is_wanted: ChannelTest) -> Work[list[ChannelRecord]]:
        found: list[ChannelRecord] = []
        for batch in batches(list(self._channels.by_id.values()), SCAN_BATCH):
            found += filter(is_wanted, batch)
            yield len(batch)
        return found

    def _local(self, record: ChannelRecord, channel: model.Channel) -> routes.LocalChannel:
        return routes.LocalChannel(
            record.node_id,
            channel.alias,
            spendable_msat(channel, self._channels.policy),
            channel.remote.htlc_minimum_msat,
            (channel.short_channel_id, channel.ready.remote_alias),
        )

    def learn(self, observations: tuple[Lesson, ...]) -> None:
        self._liquidity.learn(self._topology, observations, self._now())

    def track(self, route: Route, *, is_in_flight: bool) -> None:
        """Count an HTLC of ours against its route's liquidity while it is in flight."""
        for before, hop in pairwise(route):
            channel = hop.short_channel_id, direction(before.node_id, hop.node_id)
            busy_msat = self._busy_msat.pop(channel, 0) + (
                hop.amount_msat if is_in_flight else -hop.amount_msat
            )
            if busy_msat > 0:
                self._busy_msat[channel] = busy_msat

    @property
    def liquidity(self) -> LiquidityScorer:
        return self._liquidity

    def believe(self, pair: Pair, result: PairResult) -> None:
        """Import a pair's result as the liquidity estimate of each public channel between the two nodes."""
        most_msat = max(0, result.failure_msat - 1) if result.failure_s else float("inf")
        seen_s = min(self._now(), max(result.success_s, result.failure_s))
        for edge in enabled_edges(self._topology, *pair):
            short_channel_id = int(self._topology.short_channel_id[edge])
            bounds_msat = min(result.success_msat, most_msat), most_msat
            self._liquidity.import_bounds(short_channel_id, direction(*pair), bounds_msat, seen_s)

    def probability(self, pair: Pair, amount_msat: int) -> float | None:
        """The success probability of this amount over the pair's best public channel; None without one."""
        topology, liquidity, now_s = self._topology, self._liquidity, self._now()
        edges = enabled_edges(topology, *pair)
        if not edges:
            return None
        rows = np.array(
            [liquidity.row(int(topology.short_channel_id[edge]), direction(*pair)) for edge in edges]
        )
        capacity_msat = topology.capacity_msat[edges]
        chances = liquidity.chances(rows, capacity_msat, np.zeros(len(edges)), amount_msat, now_s)
        return float((chances * (capacity_msat >= amount_msat)).max()) * liquidity.online(pair[1], now_s)

    def channel_update(self, raw: bytes, node_id: bytes) -> None:
        self._claims.hear(raw, node_id)

    def _hint(
        self, hint: tuple[Bolt11RouteHintHop, ...], destination: bytes
    ) -> tuple[Bolt11RouteHintHop, ...]:
        """The route hint with any newer policies that its nodes have sent in failures."""
        targets = (*(hop.node_id for hop in hint[1:]), destination)
        return tuple(self._newest(hop, target) for hop, target in zip(hint, targets, strict=True))

    def _newest(self, hop: Bolt11RouteHintHop, target: bytes) -> Bolt11RouteHintHop:
        policy = self._claims.policy(hop.short_channel_id, hop.node_id, target)
        if policy is None:
            return hop
        return replace(
            hop,
            fee_base_msat=policy.fee_base_msat,
            fee_proportional_millionths=policy.fee_proportional_millionths,
            cltv_expiry_delta=policy.cltv_expiry_delta,
        )


def _spendable_msat(channels: Iterable[routes.LocalChannel]) -> int:
    return sum(map(attrgetter("spendable_msat"), channels))


def _is_named(record: ChannelRecord, aliases: tuple[int, ...]) -> bool:
    return not aliases or record.channel.alias in aliases


def _is_full(channel: model.Channel) -> bool:
    """A quiescent channel counts as full, so that a payment without another route waits for it."""
    return channel.is_usable and (channel.is_paused or not free_slots(channel))


def _waits_for_peer(channel: model.Channel) -> bool:
    return is_offline(channel) and channel.link is not model.PeerConnectivity.ONLINE


def _once_idle(channel: model.Channel) -> model.Channel:
    """The channel with the slots, and the room below max_htlc_value_in_flight_msat, that our HTLCs now take."""
    local, remote = channel.local_view, replace(channel.remote_view, offered_msat=0)
    if not free_slots(channel):  # the fee for so many HTLCs may be much of the balance
        local, remote = (
            replace(view, offered_count=0, received_count=0, trimmed_count=0) for view in (local, remote)
        )
    return replace(channel, local_view=local, remote_view=remote)


def _read(channels: Iterable[routes.LocalChannel]) -> Work[list[routes.LocalChannel]]:
    found: list[routes.LocalChannel] = []
    for batch in batches(channels, BATCH):
        found += batch
        yield CHANNEL_US * len(batch)
    return found


def _limits(shortfalls: tuple[LiquidityObservation, ...]) -> dict[tuple[int, int], int]:
    limits_msat: dict[tuple[int, int], int] = {}
    for seen in shortfalls:
        key = seen.channel.short_channel_id, seen.channel.direction
        most_msat = seen.amount_msat + seen.held_msat - 1
        limits_msat[key] = min(limits_msat.get(key, most_msat), most_msat)
    return limits_msat
