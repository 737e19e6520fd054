"""Calls about the way that a payment takes: to ask for one, to choose it, and to come back to ourselves."""

from functools import partial
from itertools import pairwise
from typing import Annotated

from msgspec import Meta, Struct

from node.backend.api import given, views
from node.backend.api.calls.calls import Calls
from node.backend.api.views import View
from node.channel.limits import MAX_CLTV_EXPIRY, receivable_msat, spendable_msat
from node.errors import ErrorCode, Invalid, Missing, Refused
from node.gossip.search import MAX_HOPS
from node.payment import order
from node.payment.invoice import MAX_AMOUNT_MSAT
from node.payment.order import BLOCK_MARGIN, KEYSEND_EXPIRY_DELTA
from node.payment.route import Hop, Route, fee_msat
from node.payment.send import FindRoutes, Payment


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
    ) -> list[View]:
        """Find routes for a payment of at most `max_parts` parts, without sending it. `sendtoroute` accepts each.

        A route to this node itself requires `in_channel`, the last hop.
        """
        node, destination = self._node, given.node_id(node_id)
        if (destination == node.node_id) != (in_channel is not None):
            raise Invalid("in_channel: is required for a route to this node, and allowed for no other")
        last = () if in_channel is None else ((self._way_in(in_channel).hop,),)
        request = FindRoutes(
            destination=destination,
            amount_msat=amount_msat,
            max_fee_msat=given.fee_limit(amount_msat) if max_fee_msat is None else max_fee_msat,
            max_parts=max_parts,
            final_expiry_delta=final_expiry_delta + BLOCK_MARGIN,
            route_hints=last,
            excluded_channels=(),
            excluded_nodes=(),
            first_channels=self._first(out_channel),
        )
        found = node.pathfinding.find(request)
        if isinstance(found, str):
            raise Refused(found, error_code=node.pathfinding.failure_code(request))
        return [self._route(route) for route in found]

    async def buildroute(
        self,
        *,
        node_ids: list[str],
        amount_msat: int,
        final_expiry_delta: int = KEYSEND_EXPIRY_DELTA,
        out_channel: str | None = None,
    ) -> View:
        """Build a route through these nodes, the last being the payee, without sending a payment."""
        if not 0 < len(node_ids) <= MAX_HOPS:
            raise Invalid(f"node_ids: {len(node_ids)} entries given; use 1 to {MAX_HOPS}")
        if not 0 < amount_msat <= MAX_AMOUNT_MSAT:
            raise Invalid(f"amount_msat: {amount_msat} is out of range; use 1 to {MAX_AMOUNT_MSAT}")
        found = self._node.pathfinding.along(
            [given.node_id(each) for each in node_ids],
            amount_msat,
            final_expiry_delta + BLOCK_MARGIN,
            self._first(out_channel),
        )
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
            return await self._run(self._along(wanted, hops, payment_secret, total_msat, timeout_s))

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
        if node.announcer.channel_of(route[0].short_channel_id) is None:
            raise Refused(
                f"hops: the first hop, {hops[0].short_channel_id}, is not a channel of this node; see `channels`",
                error_code=ErrorCode.CHANNEL_NOT_FOUND,
            )
        if total_msat is not None and total_msat < route[-1].amount_msat:
            raise Invalid(
                f"total_msat: {total_msat} is less than the route delivers; use at least {route[-1].amount_msat}"
            )
        return order.along(
            route,
            source=node.node_id,
            payment_hash=payment_hash,
            payment_secret=None if payment_secret is None else given.hexed(payment_secret, "payment_secret"),
            whole_msat=total_msat or 0,
            now_s=now_s,
            deadline_s=now_s + timeout_s,
        )

    def _route(self, route: Route) -> View:
        height = self._node.chain.height
        after_msat = [*(hop.amount_msat for hop in route[1:]), route[-1].amount_msat]
        return {
            "amount_msat": route[-1].amount_msat,
            "fee_msat": fee_msat(route),
            "hops": [
                {
                    "node_id": hop.node_id.hex(),
                    "short_channel_id": views.short_channel_id(self._shown(hop.short_channel_id)),
                    "amount_msat": hop.amount_msat,
                    "cltv_expiry": height + hop.expiry_delta,
                    "fee_msat": hop.amount_msat - next_msat,
                }
                for hop, next_msat in zip(route, after_msat, strict=True)
            ],
        }

    def _shown(self, short_channel_id: int) -> int:
        """Of a channel of ours, the id that `channels` shows first."""
        channel_id = self._node.announcer.channel_of(short_channel_id)
        if channel_id is None:
            return short_channel_id
        channel = self._node.channels.by_id[channel_id].channel
        return short_channel_id if channel.type.scid_alias else channel.short_channel_id or short_channel_id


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
