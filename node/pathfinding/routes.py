"""Route finding: from our channels to a payee, in one part or several.

A search runs backwards from the payee over all edges at once, at the amount to be delivered; the path it proposes is
then walked with exact amounts, since fees compound. An edge that turns out too small is taken out and the search
repeated, which is rare. What an edge costs is its fee, the time it may lock the money up, and what failed attempts
are expected to cost, by what is believed of its balance.
"""

from collections.abc import Collection, Mapping, Sequence
from itertools import pairwise, takewhile
from typing import Protocol

from msgspec import Struct
from msgspec.structs import replace

from node.pathfinding.liquidity import Liquidity
from node.pathfinding.search import (
    LOWEST_FEE,
    MAX_HOPS,
    SHORTEST_EXPIRY,
    Fault,
    Profile,
    Search,
    Step,
    profiles,
)
from node.pathfinding.topology import Topology

MAX_EXPIRY_DELTA = 2016  # blocks: two weeks of locked money is what others accept too
MAX_PARTS = 64
MIN_PART_MSAT = 10_000  # below, a part's fees and slots cost more than it carries
MAX_SEARCHES = 48  # for one request, all parts together: some 0.3 s
MAX_WAYS_BACK = 8  # channels tried as the last one of a circular route: each takes its own searches
LOCAL_RESERVE = 50  # one part in so many of a channel's balance is left for the fees of the next nodes


class Hop(Struct, frozen=True):
    """An HTLC over one channel, to the node at its far end."""

    node_id: bytes
    short_channel_id: int
    amount_msat: int
    expiry_delta: int  # blocks from the height at which the route is used; the payee's own at the last hop


Route = tuple[Hop, ...]


class LocalChannel(Struct, frozen=True):
    """A channel of ours that could take an HTLC now."""

    node_id: bytes  # of the peer
    short_channel_id: int  # as the first hop of a route is to name it
    spendable_msat: int
    htlc_minimum_msat: int = 0
    other_ids: tuple[int | None, ...] = ()  # by which a route hint may name it


class HintHop(Protocol):
    """A channel of an invoice's route hint, from `node_id` towards the payee."""

    @property
    def node_id(self) -> bytes: ...
    @property
    def short_channel_id(self) -> int: ...
    @property
    def fee_base_msat(self) -> int: ...
    @property
    def fee_proportional_millionths(self) -> int: ...
    @property
    def cltv_expiry_delta(self) -> int: ...


class Request(Struct, frozen=True, kw_only=True):
    """What is to be paid, and within which limits."""

    source: bytes  # our node id
    destination: bytes
    amount_msat: int
    max_fee_msat: int
    final_expiry_delta: int
    channels: tuple[LocalChannel, ...]
    max_parts: int = 1
    max_expiry_delta: int = MAX_EXPIRY_DELTA
    route_hints: Sequence[Sequence[HintHop]] = ()
    excluded_channels: Collection[tuple[int, int]] = frozenset()  # (short_channel_id, direction)
    excluded_nodes: Collection[bytes] = frozenset()
    limits_msat: Mapping[
        tuple[int, int], int
    ] = {}  # what such a channel may carry at most, as attempts showed
    excluded_pairs: Collection[tuple[bytes, bytes]] = frozenset()  # (from, to)
    last_hop: bytes | None = None  # the node before the payee
    time_preference: float = 0.0
    by_fee_alone: bool = False  # however unlikely the route is to succeed


def find_routes(
    topology: Topology, liquidity: Liquidity, request: Request, now_s: float
) -> tuple[Route, ...]:
    """Routes whose parts add up to the amount, all limits kept; none where there is no such set.

    To ourselves, one that comes back by the channel of a route hint.
    """
    if request.amount_msat <= 0:
        return ()
    if request.destination == request.source:
        return _find_circle(topology, liquidity, request, now_s)
    finder = _Finder(topology, liquidity, request, now_s)
    if (whole := finder.find(request.amount_msat, request.max_fee_msat)) is not None:
        return (whole,)
    return finder.split() if request.max_parts > 1 else ()


def _find_circle(
    topology: Topology, liquidity: Liquidity, request: Request, now_s: float
) -> tuple[Route, ...]:
    """A route to the peer that a last channel is with, and then that channel; of several, the cheapest."""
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
        back = Hop(request.source, last.short_channel_id, amount_msat, request.final_expiry_delta)
        if found := find_routes(topology, liquidity, there, now_s):
            circles.append((*found[0], back))
    return tuple(sorted(circles, key=fee_msat)[:1])


def fee_msat(route: Route) -> int:
    return route[0].amount_msat - route[-1].amount_msat


class _Finder:
    """One request at work: what its parts so far have used up of balances and of the fee."""

    def __init__(self, topology: Topology, liquidity: Liquidity, request: Request, now_s: float) -> None:
        topology.refresh(now_s)
        self._request = request
        self._spendable = {c.short_channel_id: c.spendable_msat for c in _usable_channels(request)}
        self._channels = {c.short_channel_id: c for c in _usable_channels(request)}
        tails = _tails(topology, request)
        self._search = Search(topology, liquidity.bounds(topology, now_s), request.destination, tails)
        self._search.exclude(request.source, request.excluded_nodes, request.excluded_channels)
        self._search.exclude_pairs(request.excluded_pairs, request.last_hop)
        self._search.limit(request.limits_msat)
        self._searches = 0

    def find(self, amount_msat: int, max_fee_msat: int) -> Route | None:
        """One route for this amount, by the first profile whose best route keeps the limits."""
        for profile in self._profiles(amount_msat, max_fee_msat):
            banned: set[int] = set()
            while self._searches < MAX_SEARCHES:
                self._searches += 1
                starts = self._starts(amount_msat, banned)
                steps = self._search.best(amount_msat, profile, starts, banned)
                if steps is None:
                    return None
                route = _route(steps, amount_msat, self._request.final_expiry_delta)
                fault = self._check(steps, route, max_fee_msat)
                if fault is None:
                    self._search.reserve(steps, [hop.amount_msat for hop in route])  # bolt4.parts.ways
                    self._spendable[route[0].short_channel_id] -= route[0].amount_msat
                    return route
                if fault.edge is None:
                    break
                banned.add(fault.edge)
        return None

    def _profiles(self, amount_msat: int, max_fee_msat: int) -> tuple[Profile, ...]:
        request = self._request
        usual = profiles(amount_msat, max_fee_msat, request.max_expiry_delta, request.time_preference)
        first = (LOWEST_FEE,) if request.by_fee_alone else ()
        last = (SHORTEST_EXPIRY,) if request.max_expiry_delta < MAX_EXPIRY_DELTA else ()
        return (*first, *usual, *last)

    def split(self) -> tuple[Route, ...]:
        """Part by part: halve what does not fit, go on with what is left."""
        request = self._request
        parts: list[Route] = []
        missing_msat, fee_left_msat = request.amount_msat, request.max_fee_msat
        size_msat = missing_msat // 2
        most = min(request.max_parts, MAX_PARTS)
        while missing_msat and len(parts) < most and self._searches < MAX_SEARCHES:
            if len(parts) == most - 1:
                size_msat = missing_msat
            part_msat = min(size_msat, missing_msat, self._largest_start())
            if part_msat < min(MIN_PART_MSAT, missing_msat):
                return ()
            share_msat = fee_left_msat * part_msat // missing_msat
            route = self.find(part_msat, share_msat)
            if route is None:
                if len(parts) == most - 1:
                    return ()
                size_msat = part_msat // 2
                continue
            parts.append(route)
            missing_msat -= part_msat
            fee_left_msat -= fee_msat(route)
        return tuple(parts) if not missing_msat else ()

    def _largest_start(self) -> int:
        largest = max(self._spendable.values(), default=0)
        return largest - largest // LOCAL_RESERVE

    def _starts(self, amount_msat: int, banned: Collection[int]) -> list[Step]:
        """Our channels that could carry the amount, fees not counted."""
        return [
            Step(channel.node_id, short_channel_id, edge=-short_channel_id - 1)
            for short_channel_id, channel in self._channels.items()
            if channel.htlc_minimum_msat <= amount_msat <= self._spendable[short_channel_id]
            and -short_channel_id - 1 not in banned
        ]

    def _check(self, steps: Sequence[Step], route: Route, max_fee_msat: int) -> Fault | None:
        first = route[0]
        if len(route) > MAX_HOPS:
            return Fault("hops")
        if first.amount_msat > self._spendable[first.short_channel_id]:
            return Fault("our channel", steps[0].edge)
        for step, hop in zip(steps[1:], route[1:], strict=True):
            if not self._search.fits(step, hop.amount_msat):
                return Fault("amount", step.edge)
        if fee_msat(route) > max_fee_msat:
            return Fault("fee")
        if first.expiry_delta > self._request.max_expiry_delta:
            return Fault("expiry")
        return None


def _route(steps: Sequence[Step], amount_msat: int, expiry_delta: int) -> Route:
    """Walk back from the payee: each node but the first asks its fee for what it sends on."""
    hops: list[Hop] = []
    for step in reversed(steps):
        hops.append(Hop(step.node_id, step.short_channel_id, amount_msat, expiry_delta))
        amount_msat += step.fee_msat(amount_msat)
        expiry_delta += step.expiry_delta
    return tuple(reversed(hops))


def _usable_channels(request: Request) -> list[LocalChannel]:
    return [
        channel
        for channel in request.channels
        if (channel.short_channel_id, int(request.source > channel.node_id)) not in request.excluded_channels
        and (channel.node_id not in request.excluded_nodes or channel.node_id == request.destination)
        and request.source not in request.excluded_nodes
        and _is_allowed(request, request.source, channel.node_id)
    ]


def _is_allowed(request: Request, source: bytes, target: bytes) -> bool:
    is_wrong_last = target == request.destination and request.last_hop not in (None, source)
    return not is_wrong_last and (source, target) not in request.excluded_pairs


def _tails(topology: Topology, request: Request) -> tuple[tuple[bytes, tuple[Step, ...]], ...]:
    """Route hints as (node where the hint begins, steps to the payee), those that exclusions leave.

    A hint begins where the public graph ends: of a channel in it the graph knows newer terms, its size and its failures.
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
            Step(
                target,
                hop.short_channel_id,
                hop.fee_base_msat,
                hop.fee_proportional_millionths,
                hop.cltv_expiry_delta,
            )
            for hop, target in pairs
        )
        tails.append((hint[0].node_id, steps))
    return tuple(tails)


def _is_public(topology: Topology, hop: HintHop, target: bytes) -> bool:
    return topology.knows(hop.short_channel_id, hop.node_id, target)
