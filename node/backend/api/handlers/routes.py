"""API handlers: pathfinding, and what it has learned from past payments."""

import math
from collections.abc import Sequence
from functools import partial
from itertools import pairwise

from msgspec.structs import replace

from node.backend.api import arguments, route_arguments
from node.backend.api.chunked import collect
from node.backend.api.formats import format_scid
from node.backend.api.handlers.base import Handlers
from node.errors import DoesNotExist, ErrorCode, Invalid, Refused
from node.pathfinding.liquidity import HALF_LIFE_S, MAX_ENTRIES
from node.pathfinding.pair_history import MAX_PAIRS, Pair, PairResult
from node.pathfinding.search import MAX_HOPS
from node.payment.invoice import MAX_AMOUNT_MSAT
from node.payment.route import Route, fee_msat
from node.payment.send import FindRoutes
from node.schema.call import Empty
from node.schema.routes import (
    EstimatorInfo,
    FoundRoute,
    ImportedPair,
    PairInfo,
    PairProbability,
    RouteConstraints,
    RouteInfo,
)


class RouteHandlers(Handlers):
    async def _refresh_topology(self) -> None:
        await self._node.sending.searches.result(self._node.pathfinding.refreshing())

    def _probability(self, pair: Pair, amount_msat: int) -> float | None:
        """None for nodes without a public channel."""
        if self._node.sending.history.get(pair).has_just_failed(amount_msat, self._node.runtime.now()):
            return 0.0
        return self._node.pathfinding.probability(pair, amount_msat)

    async def pairs(self) -> list[PairInfo]:
        return await collect(_pair_info(*each) for each in tuple(self._node.sending.history.results.items()))

    async def importpairs(self, *, pairs: Sequence[ImportedPair], force: bool) -> Empty:
        if len(pairs) > MAX_PAIRS:
            raise Invalid(f"pairs: {len(pairs)} entries given; use at most {MAX_PAIRS}")
        results = [(route_arguments.pair(each.source, each.target, "pairs"), _result(each)) for each in pairs]
        await self._refresh_topology()
        await collect(self._import(pair, result, force=force) for pair, result in results)
        return {}

    def _import(self, pair: Pair, result: PairResult, *, force: bool) -> Pair:
        history = self._node.sending.history
        (history.put if force else history.merge)(pair, result)
        self._node.pathfinding.believe(pair, history.get(pair))
        return pair  # for `collect`, which spreads the work over turns of the loop

    async def estimator(self) -> EstimatorInfo:
        return {"half_life_s": HALF_LIFE_S, "max_channel_directions": MAX_ENTRIES}

    async def resetpairs(self) -> Empty:
        self._node.mission_control.forget()
        return {}

    async def probability(self, *, source: str, target: str, amount_msat: int) -> PairProbability:
        pair = route_arguments.pair(source, target, "source and target")
        await self._refresh_topology()
        return {
            "probability": self._probability(pair, amount_msat) or 0.0,
            **_pair_info(pair, self._node.sending.history.get(pair)),
        }

    async def routes(
        self,
        *,
        node_id: str,
        amount_msat: int,
        max_fee_msat: int | None,
        max_parts: int,
        final_expiry_delta: int,
        out_channel: str | None,
        in_channel: str | None,
        constraints: RouteConstraints | None,
        source: str | None,
        padding: int,
        by_fee_alone: bool,
        avoid_failed: bool,
    ) -> list[FoundRoute]:
        node, destination, asked = self._node, arguments.node_id(node_id), constraints or RouteConstraints()
        start = (
            None if source is None or arguments.node_id(source) == node.node_id else arguments.node_id(source)
        )
        if out_channel is not None and asked.out_channels:
            raise Invalid("out_channel: excludes constraints.out_channels; use one of them")
        if start is not None and (out_channel or asked.out_channels or in_channel or start == destination):
            raise Invalid("source: excludes out_channel, in_channel and a circular route; leave it out")
        hints = route_arguments.route_hints(asked.route_hints)
        if destination == node.node_id and start is None and (in_channel or constraints):
            hints = (
                self._circular_hints(amount_msat)
                if in_channel is None
                else ((self._last_hop(in_channel).hop,),)
            )
        elif in_channel is not None or (destination == node.node_id and start is None):
            raise Invalid("in_channel: is required for a route to this node, and allowed for no other")
        wanted = route_arguments.constraints(asked)
        failed = node.sending.history.just_failed(amount_msat, node.runtime.now()) if avoid_failed else ()
        request = FindRoutes(
            destination=destination,
            amount_msat=amount_msat,
            max_fee_msat=arguments.fee_limit(amount_msat) if max_fee_msat is None else max_fee_msat,
            max_parts=max_parts,
            final_expiry_delta=final_expiry_delta + padding,
            route_hints=hints,
            excluded_channels=(),
            excluded_nodes=route_arguments.excluded_nodes(asked),
            first_channels=self._first_channels(out_channel) or self._aliases(asked.out_channels),
            constraints=replace(wanted, excluded_pairs=(*wanted.excluded_pairs, *failed)),
        )
        search = node.pathfinding.search(request, source=start, by_fee_alone=by_fee_alone)
        found = await node.sending.searches.result(search)
        if isinstance(found, str):
            code = ErrorCode.NO_ROUTE
            if start is None:
                code = await node.sending.searches.result(node.pathfinding.failure_code(request))
            raise Refused(found, error_code=code)
        return [{**self._route(route), "probability": self._route_probability(route)} for route in found]

    def _route_probability(self, route: Route) -> float:
        """The first hop is ours and known to fit; of a hinted channel nothing is known."""
        chances = (self._probability((a.node_id, b.node_id), b.amount_msat) for a, b in pairwise(route))
        return math.prod((chance for chance in chances if chance is not None), start=1.0)

    async def buildroute(
        self,
        *,
        node_ids: Sequence[str],
        amount_msat: int | None,
        final_expiry_delta: int,
        out_channel: str | None,
        padding: int,
    ) -> RouteInfo:
        if not 0 < len(node_ids) <= MAX_HOPS:
            raise Invalid(f"node_ids: {len(node_ids)} entries given; use 1 to {MAX_HOPS}")
        if amount_msat is not None and not 0 < amount_msat <= MAX_AMOUNT_MSAT:
            raise Invalid(f"amount_msat: {amount_msat} is out of range; use 1 to {MAX_AMOUNT_MSAT}")
        nodes = [arguments.node_id(each) for each in node_ids]
        await self._refresh_topology()
        along = partial(
            self._node.pathfinding.along,
            nodes,
            amount_msat,
            final_expiry_delta + padding,
            self._first_channels(out_channel),
        )
        found = along()
        if isinstance(found, str) and len(nodes) > 1 and nodes[-1] == self._node.node_id:
            # the channel back to us may be unannounced
            ways_back = (
                hint[0] for hint in self._circular_hints(amount_msat or 1) if hint[0].node_id == nodes[-2]
            )
            found = along(next(ways_back, None))
        if isinstance(found, str):
            raise DoesNotExist(found, error_code=ErrorCode.NO_ROUTE)
        return self._route(found)

    def _route(self, route: Route) -> RouteInfo:
        """A route whose first hop has the channel's real short channel id, if it has one."""
        first = replace(
            route[0], short_channel_id=self._node.announcer.short_channel_id(route[0].short_channel_id)
        )
        return route_info((first, *route[1:]), self._node.chain.height)


def route_info(value: Route, height: int) -> RouteInfo:
    after_msat = [*(hop.amount_msat for hop in value[1:]), value[-1].amount_msat]
    return {
        "amount_msat": value[-1].amount_msat,
        "fee_msat": fee_msat(value),
        "hops": [
            {
                "node_id": hop.node_id.hex(),
                "short_channel_id": format_scid(hop.short_channel_id or None),
                "amount_msat": hop.amount_msat,
                "cltv_expiry": height + hop.expiry_delta,
                "fee_msat": hop.amount_msat - next_msat,
            }
            for hop, next_msat in zip(value, after_msat, strict=True)
        ],
    }


def _result(pair: ImportedPair) -> PairResult:
    return PairResult(
        success_msat=pair.success_msat,
        success_s=pair.success_s,
        failure_msat=pair.failure_msat,
        failure_s=pair.failure_s,
    )


def _pair_info(pair: Pair, result: PairResult) -> PairInfo:
    return {
        "source": pair[0].hex(),
        "target": pair[1].hex(),
        "success_msat": result.success_msat,
        "success_s": result.success_s,
        "failure_msat": result.failure_msat,
        "failure_s": result.failure_s,
    }
