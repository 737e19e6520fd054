"""Calls about the way that a payment takes: to ask for one, to choose it, and to come back to ourselves."""

import math
from functools import partial
from itertools import pairwise
from typing import Annotated

from msgspec import Meta, Struct
from msgspec.structs import replace

from node.backend.api import given, given_routes, htlc_views
from node.backend.api.calls.calls import Calls
from node.backend.api.given_routes import GivenConstraints
from node.backend.api.views import View
from node.channel.limits import MAX_CLTV_EXPIRY, receivable_msat, spendable_msat
from node.errors import Already, ErrorCode, Invalid, Missing, Refused
from node.pathfinding.search import MAX_HOPS
from node.payment import order
from node.payment.invoice import MAX_AMOUNT_MSAT
from node.payment.order import BLOCK_MARGIN, KEYSEND_EXPIRY_DELTA
from node.payment.route import Hop, Route
from node.payment.send import FindRoutes, Payment

PARTS_TIMEOUT_S = 3_600.0  # after its last part, a payment along given routes takes no more


class GivenHop(Struct, frozen=True, forbid_unknown_fields=True):
    """The HTLC over one channel, as `routes` shows it."""

    node_id: str  # at its far end
    short_channel_id: str
    amount_msat: Annotated[int, Meta(ge=1, le=MAX_AMOUNT_MSAT)]
    cltv_expiry: Annotated[int, Meta(ge=0, lt=MAX_CLTV_EXPIRY)]
    fee_msat: int = 0  # for reading alone


class RouteCalls(Calls):
    async def rebalance(
        self,
        *,
        out_channel: str,
        in_channel: str,
        amount_msat: int,
        max_fee_msat: int | None = None,
        timeout_s: float = 60.0,
        key: str = "",
    ) -> View:
        """Move balance between two channels, named by `channel_id`, with a circular payment.

        `key` is an idempotency key.
        """
        work = partial(self._rebalance, out_channel, in_channel, amount_msat, max_fee_msat, timeout_s)
        return await self._node.once.run(key, "rebalance", (out_channel, in_channel, amount_msat), work)

    async def _rebalance(
        self, out_channel: str, in_channel: str, amount_msat: int, max_fee_msat: int | None, timeout_s: float
    ) -> View:
        node, now_s = self._node, self._node.runtime.now()
        leaving, coming = self._record(out_channel, "out_channel"), self._record(in_channel, "in_channel")
        if leaving is coming:
            raise Invalid("in_channel: is the same as out_channel; name two different channels")
        for name, record in (("out_channel", leaving), ("in_channel", coming)):
            if not record.channel.is_usable:
                raise Refused(
                    f"{name}: the channel is {record.channel.phase.value} and its peer {record.channel.link.value}; "
                    "use an open channel with a connected peer",
                    error_code=ErrorCode.CHANNEL_UNAVAILABLE,
                )
        room_msat = {
            "out_channel: can send": spendable_msat(leaving.channel, node.channels.policy),
            "in_channel: can receive": receivable_msat(coming.channel),
        }
        for what, most_msat in room_msat.items():
            if amount_msat > most_msat:
                raise Refused(
                    f"{what} {most_msat} msat now, and amount_msat is {amount_msat}; lower the amount",
                    error_code=ErrorCode.INSUFFICIENT_BALANCE,
                )
        payment = order.rebalance(
            leaving.channel.alias,
            self._way_in(in_channel),
            source=node.node_id,
            amount_msat=amount_msat,
            preimage=node.runtime.entropy(32),
            max_fee_msat=given.fee_limit(amount_msat) if max_fee_msat is None else max_fee_msat,
            now_s=now_s,
            deadline_s=now_s + timeout_s,
        )
        result = await self._run(payment)
        if result["failure_code"] == ErrorCode.INCORRECT_PAYMENT_DETAILS:  # the payee is us
            result["reason"] = "the peer brought it by another of its channels with us, so it went back"
        return result

    async def routes(
        self,
        *,
        node_id: str,
        amount_msat: int,
        max_fee_msat: int | None = None,
        max_parts: int = 1,
        final_expiry_delta: int = KEYSEND_EXPIRY_DELTA,
        out_channel: str | None = None,
        in_channel: str | None = None,
        constraints: GivenConstraints | None = None,
        source: str | None = None,
        padding: int = BLOCK_MARGIN,
        by_fee_alone: bool = False,
        avoid_failed: bool = False,
    ) -> list[View]:
        """Find routes for a payment of at most `max_parts` parts, without sending it. `sendtoroute` accepts each.

        A route to this node itself requires `in_channel`, the last hop, or `constraints`. Of these, `out_channels`
        are the short channel ids allowed as first hop, `last_hop` is the node before the payee, `excluded_pairs`
        are `[from, to]` node ids, `max_expiry_delta` limits the CLTV blocks, and `time_preference` runs from -1
        (cheap) to 1 (likely to succeed).

        `source` starts at another node. `padding` is added to `final_expiry_delta`, for blocks that arrive
        meanwhile. `by_fee_alone` disregards balances, and `avoid_failed` leaves out `pairs` that failed for the
        amount in the last five minutes.
        """
        node, destination, asked = self._node, given.node_id(node_id), constraints or GivenConstraints()
        start = None if source is None or given.node_id(source) == node.node_id else given.node_id(source)
        if out_channel is not None and asked.out_channels:
            raise Invalid("out_channel: excludes constraints.out_channels; use one of them")
        if start is not None and (out_channel or asked.out_channels or in_channel or start == destination):
            raise Invalid("source: excludes out_channel, in_channel and a circular route; leave it out")
        hints = given_routes.route_hints(asked.route_hints)
        if destination == node.node_id and start is None and (in_channel or constraints):
            hints = self._ways_back(amount_msat) if in_channel is None else ((self._way_in(in_channel).hop,),)
        elif in_channel is not None or (destination == node.node_id and start is None):
            raise Invalid("in_channel: is required for a route to this node, and allowed for no other")
        wanted = given_routes.constraints(asked)
        failed = node.sending.history.just_failed(amount_msat, node.runtime.now()) if avoid_failed else ()
        request = FindRoutes(
            destination=destination,
            amount_msat=amount_msat,
            max_fee_msat=given.fee_limit(amount_msat) if max_fee_msat is None else max_fee_msat,
            max_parts=max_parts,
            final_expiry_delta=final_expiry_delta + padding,
            route_hints=hints,
            excluded_channels=(),
            excluded_nodes=given_routes.excluded_nodes(asked),
            first_channels=self._first(out_channel) or self._aliases(asked.out_channels),
            constraints=replace(wanted, excluded_pairs=(*wanted.excluded_pairs, *failed)),
        )
        search = node.pathfinding.search(request, source=start, by_fee_alone=by_fee_alone)
        found = await node.sending.searches.result(search)
        if isinstance(found, str):
            code = ErrorCode.NO_ROUTE
            if start is None:
                code = await node.sending.searches.result(node.pathfinding.failure_code(request))
            raise Refused(found, error_code=code)
        return [{**self._route(route), "probability": self._chance(route)} for route in found]

    def _chance(self, route: Route) -> float:
        """The first hop is ours and known to fit; of a hinted channel nothing is known."""
        chances = (self._probability((a.node_id, b.node_id), b.amount_msat) for a, b in pairwise(route))
        return math.prod((chance for chance in chances if chance is not None), start=1.0)

    async def buildroute(
        self,
        *,
        node_ids: list[str],
        amount_msat: int | None,
        final_expiry_delta: int = KEYSEND_EXPIRY_DELTA,
        out_channel: str | None = None,
        padding: int = BLOCK_MARGIN,
    ) -> View:
        """Build a route through these nodes, the last being the payee, without sending a payment.

        With a null `amount_msat`, the route is for the least amount that they all forward. `padding` is as for `routes`.
        """
        if not 0 < len(node_ids) <= MAX_HOPS:
            raise Invalid(f"node_ids: {len(node_ids)} entries given; use 1 to {MAX_HOPS}")
        if amount_msat is not None and not 0 < amount_msat <= MAX_AMOUNT_MSAT:
            raise Invalid(f"amount_msat: {amount_msat} is out of range; use 1 to {MAX_AMOUNT_MSAT}")
        nodes = [given.node_id(each) for each in node_ids]
        await self._refresh_topology()
        along = partial(
            self._node.pathfinding.along,
            nodes,
            amount_msat,
            final_expiry_delta + padding,
            self._first(out_channel),
        )
        found = along()
        if isinstance(found, str) and len(nodes) > 1 and nodes[-1] == self._node.node_id:
            # the channel back to us may be unannounced
            ways_back = (
                hint[0] for hint in self._ways_back(amount_msat or 1) if hint[0].node_id == nodes[-2]
            )
            found = along(next(ways_back, None))
        if isinstance(found, str):
            raise Missing(found, error_code=ErrorCode.NO_ROUTE)
        return self._route(found)

    async def sendtoroute(
        self,
        *,
        payment_hash: str,
        hops: list[GivenHop],
        payment_secret: str | None = None,
        total_msat: int | None = None,
        timeout_s: float = 60.0,
    ) -> View:
        """Make one payment attempt over this route. With `total_msat`, it is one MPP part of that total."""
        wanted = given.hexed(payment_hash, "payment_hash")
        async with self._paying(wanted):
            payment = self._along(wanted, hops, payment_secret, total_msat, timeout_s)
            if self._node.announcer.channel_of(payment.route[0].short_channel_id) is None:
                raise Refused(
                    f"hops: the first hop, {hops[0].short_channel_id}, is not a channel of this node; see `channels`",
                    error_code=ErrorCode.CHANNEL_NOT_FOUND,
                )
            return await self._run(payment)

    async def startpart(
        self,
        *,
        payment_hash: str,
        hops: list[GivenHop],
        payment_secret: str | None = None,
        total_msat: int | None = None,
        payment_metadata: str | None = None,
        preimage: str | None = None,
        custom_records: dict[str, str] | None = None,
        replaceable: bool = False,
    ) -> View:
        """Send one HTLC over this route, and return its `attempt_number` once it is stored. `attempt` events tell the rest.

        Calls with the same hash, `payment_secret` and `total_msat` are the MPP parts of one payment, and never
        add up to more than that total. After a part has failed, no other is accepted while any is pending,
        unless the last call set `replaceable`. With `preimage`, it is a keysend.
        """
        wanted = given.hexed(payment_hash, "payment_hash")
        async with self._paying(wanted):
            if total_msat is not None and payment_secret is None:
                raise Invalid(
                    "total_msat: requires payment_secret, by which the payee puts the parts together"
                )
            payment = replace(
                self._along(wanted, hops, payment_secret, total_msat, PARTS_TIMEOUT_S),
                payment_metadata=None if payment_metadata is None else _metadata(payment_metadata),
                keysend_preimage=None
                if preimage is None
                else given_routes.keysend_preimage(preimage, wanted),
                custom_records=given_routes.custom_records(custom_records),
                takes_replacements=replaceable,
            )
            self._node.chain.outlook.check_htlcs()
            begun, part_id = await self._node.sending.add_part(payment) or await self._first_part(payment)
        await self._node.journal.stored()
        return {"index": begun.index, "attempt_number": begun.attempt_number(part_id)}

    async def _first_part(self, payment: Payment) -> tuple[Payment, int]:
        try:
            return await self._start(payment), 0
        except Already:  # a call in the same turn of the loop may have begun the payment first
            if (added := await self._node.sending.add_part(payment)) is None:
                raise
            return added

    def _along(
        self,
        payment_hash: bytes,
        hops: list[GivenHop],
        payment_secret: str | None,
        total_msat: int | None,
        timeout_s: float,
    ) -> Payment:
        node, now_s = self._node, self._node.runtime.now()
        route = _given_route(hops, node.chain.height)
        (alias,) = self._aliases([hops[0].short_channel_id])
        if total_msat is not None and total_msat < route[-1].amount_msat:
            raise Invalid(
                f"total_msat: {total_msat} is less than the route delivers; use at least {route[-1].amount_msat}"
            )
        return order.along(
            (replace(route[0], short_channel_id=alias), *route[1:]),
            source=node.node_id,
            payment_hash=payment_hash,
            payment_secret=None if payment_secret is None else given.hexed(payment_secret, "payment_secret"),
            whole_msat=total_msat or 0,
            now_s=now_s,
            deadline_s=now_s + timeout_s,
        )

    def _route(self, route: Route) -> View:
        """The first hop by the id that `channels` shows first."""
        first = replace(
            route[0], short_channel_id=self._node.announcer.short_channel_id(route[0].short_channel_id)
        )
        return htlc_views.route((first, *route[1:]), self._node.chain.height)


def _metadata(text: str) -> bytes:
    return given.hexed(text, "payment_metadata", len(text) // 2)


def _given_route(hops: list[GivenHop], height: int) -> Route:
    """Raises Refused for what is no route."""
    if not 0 < len(hops) <= MAX_HOPS:
        raise Invalid(f"hops: {len(hops)} entries given; use 1 to {MAX_HOPS}")
    route = tuple(
        Hop(
            given.node_id(hop.node_id),
            given.short_channel_id(hop.short_channel_id, "hops"),
            hop.amount_msat,
            hop.cltv_expiry - height,
        )
        for hop in hops
    )
    falls = all(
        one.amount_msat >= next_.amount_msat and one.expiry_delta >= next_.expiry_delta
        for one, next_ in pairwise(route)
    )
    if not falls or route[-1].expiry_delta < 0:
        raise Invalid(
            "hops: amount_msat and cltv_expiry must not rise from one hop to the next, and no cltv_expiry "
            f"may be below the height {height}; get a route from `routes` or `buildroute`"
        )
    return route
