"""Routes for our own payments: our channels as they stand now, the graph, and what past attempts taught."""

from collections.abc import Callable, Sequence

import numpy as np
from msgspec.structs import replace

from node.backend.channels.channels import Channels
from node.channel.limits import free_slots, spendable_msat
from node.errors import ErrorCode
from node.gossip.graph import Delta, Graph
from node.pathfinding import routes
from node.pathfinding.along import enabled_edges, least_along, route_along
from node.pathfinding.failure_updates import Claims
from node.pathfinding.liquidity import Liquidity
from node.pathfinding.pair_history import Pair, PairResult
from node.pathfinding.topology import Topology
from node.payment import send
from node.payment.blame import Observation
from node.payment.invoice_fields import HintHop
from node.payment.route import Route, direction
from node.wire.ids import NodeId


class Pathfinding:
    """Implements `sending.Pathfinder` and `graph_keeper.Follower`."""

    def __init__(self, graph: Graph, channels: Channels, node_id: NodeId, now: Callable[[], float]) -> None:
        self._graph = graph
        self._topology = Topology(graph)
        self._claims = Claims(graph, self._topology)
        self._liquidity = Liquidity()
        self._channels = channels
        self._node_id = node_id
        self._now = now

    def apply(self, delta: Delta) -> None:
        self._topology.apply(delta)

    def loaded(self) -> None:
        """The graph was taken from the store."""
        self._topology.expire()

    def topology(self) -> Topology:
        self._topology.refresh(self._now())
        return self._topology

    def free_slots(self) -> list[int]:
        """How many HTLCs more each usable channel of ours takes."""
        return [free_slots(r.channel) for r in self._channels.by_id.values() if r.channel.is_usable]

    def find(
        self, request: send.FindRoutes, *, source: bytes | None = None, by_fee_alone: bool = False
    ) -> tuple[Route, ...] | str:
        """`source`: another node to start from, by its public channels."""
        if request.route:
            return (request.route,)
        local = self._first_hops(request) if source is None else self._public_channels(source)
        if not local:
            return "no usable channel"
        self._claims.refresh(self._now())
        found = routes.find_routes(
            self._topology,
            self._liquidity,
            routes.Request(
                source=source or self._node_id,
                destination=request.destination,
                amount_msat=request.amount_msat,
                max_fee_msat=request.max_fee_msat,
                final_expiry_delta=request.final_expiry_delta,
                channels=local,
                max_parts=request.max_parts,
                route_hints=[self._hint(hint, request.destination) for hint in request.route_hints],
                excluded_channels=frozenset(
                    (c.short_channel_id, c.direction) for c in request.excluded_channels
                ),
                excluded_nodes=frozenset(request.excluded_nodes),
                limits_msat=_limits(request.shortfalls),
                max_expiry_delta=request.constraints.max_expiry_delta,
                excluded_pairs=frozenset(request.constraints.excluded_pairs),
                last_hop=request.constraints.last_hop,
                time_preference=request.constraints.time_preference,
                by_fee_alone=by_fee_alone,
            ),
            self._now(),
        )
        if not found:
            most_msat = sum(channel.spendable_msat for channel in local)
            if source is None and request.amount_msat > most_msat:
                return f"our channels can send {most_msat} msat now, reserves kept back"
            return "no route"
        return found

    def failure_code(self, request: send.FindRoutes) -> ErrorCode:
        """Why `find` found nothing."""
        most_msat = sum(each.spendable_msat for each in self._local_channels(request.first_channels, set()))
        return ErrorCode.INSUFFICIENT_BALANCE if request.amount_msat > most_msat else ErrorCode.NO_ROUTE

    def _first_hops(self, request: send.FindRoutes) -> tuple[routes.LocalChannel, ...]:
        is_only_way_back = request.destination == self._node_id and len(request.route_hints) == 1
        last = {request.route_hints[0][0].short_channel_id} if is_only_way_back else set[int]()
        return self._local_channels(request.first_channels, last)

    def _public_channels(self, source: bytes) -> tuple[routes.LocalChannel, ...]:
        topology = self._topology
        topology.refresh(self._now())
        edges = np.flatnonzero(topology.enabled & (topology.source == topology.index.get(source, -1)))
        return tuple(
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
        last: HintHop | None = None,
    ) -> Route | str:
        """A route over these nodes; without an amount, for the least that they forward.

        `first`: the channels that it may leave by, none for all. `last`: the one to come back to us by.
        """
        local = self._local_channels(first, set())
        self._topology.refresh(self._now())
        self._claims.refresh(self._now())
        amount_msat = amount_msat or least_along(self._topology, local, nodes)
        return route_along(self._topology, local, nodes, amount_msat, final_expiry_delta, last)

    def _local_channels(self, wanted: tuple[int, ...], last: set[int]) -> tuple[routes.LocalChannel, ...]:
        """Those that may be used, by their aliases; none named: all but the `last`, by which a payment is to come back."""
        policy = self._channels.policy
        return tuple(
            routes.LocalChannel(
                record.node_id,
                record.channel.alias,
                spendable_msat(record.channel, policy),
                record.channel.remote.htlc_minimum_msat,
                (record.channel.short_channel_id, record.channel.remote_alias),
            )
            for record in self._channels.by_id.values()
            if record.channel.is_usable
            and (not wanted or record.channel.alias in wanted)
            and last.isdisjoint((record.channel.short_channel_id, record.channel.remote_alias))
        )

    def learn(self, observations: tuple[Observation, ...]) -> None:
        now_s = self._now()
        for seen in observations:
            channel = seen.channel
            self._liquidity.observe(
                channel.short_channel_id, channel.direction, seen.amount_msat, now_s, succeeded=seen.succeeded
            )

    def forget(self) -> None:
        """All that was learned about balances."""
        self._liquidity = Liquidity()

    def believe(self, pair: Pair, result: PairResult) -> None:
        """Take this for the balance of each public channel from one node to the other."""
        self._topology.refresh(self._now())
        most_msat = max(0, result.failure_msat - 1) if result.failure_s else float("inf")
        seen_s = min(self._now(), max(result.success_s, result.failure_s))
        for edge in enabled_edges(self._topology, *pair):
            short_channel_id = int(self._topology.short_channel_id[edge])
            bounds_msat = min(result.success_msat, most_msat), most_msat
            self._liquidity.believe(short_channel_id, direction(*pair), bounds_msat, seen_s)

    def probability(self, pair: Pair, amount_msat: int) -> float | None:
        """That the best public channel from one node to the other passes this amount; None without such a channel."""
        self._topology.refresh(self._now())
        lower, upper = self._liquidity.bounds(self._topology, self._now())
        # a balance is as likely anywhere between its bounds
        chances = (
            float((upper[edge] + 1 - amount_msat) / (upper[edge] + 1 - lower[edge]))
            for edge in enabled_edges(self._topology, *pair)
        )
        return max((min(1.0, max(0.0, chance)) for chance in chances), default=None)

    def channel_update(self, raw: bytes, node_id: bytes) -> None:
        self._claims.hear(raw, node_id)

    def _hint(self, hint: tuple[HintHop, ...], destination: bytes) -> tuple[HintHop, ...]:
        """A route hint with the terms that its nodes have named since the invoice was made."""
        targets = (*(hop.node_id for hop in hint[1:]), destination)
        return tuple(self._newest(hop, target) for hop, target in zip(hint, targets, strict=True))

    def _newest(self, hop: HintHop, target: bytes) -> HintHop:
        terms = self._claims.terms(hop.short_channel_id, hop.node_id, target)
        if terms is None:
            return hop
        return replace(
            hop,
            fee_base_msat=terms.fee_base_msat,
            fee_proportional_millionths=terms.fee_proportional_millionths,
            cltv_expiry_delta=terms.cltv_expiry_delta,
        )


def _limits(shortfalls: tuple[Observation, ...]) -> dict[tuple[int, int], int]:
    limits_msat: dict[tuple[int, int], int] = {}
    for seen in shortfalls:
        key = seen.channel.short_channel_id, seen.channel.direction
        limits_msat[key] = min(limits_msat.get(key, seen.amount_msat), seen.amount_msat - 1)
    return limits_msat
