"""Finds the paths of one payment, and splits its amount among them (MPP).

A search runs backwards from the payee over all edges at once, at the amount to be delivered; the path it proposes is
then walked with exact amounts, since fees compound. An edge that turns out too small is taken out and the search
repeated, which is rare. Where the best route for the whole amount is unlikely to succeed, searches for ever smaller
shares of it collect more paths, and `splitting` divides the amount among them.

A part that arrives keeps one of the payment's few places, however small it is. So once refusals leave no path for the
whole amount, and places are scarce, the widest paths are tried with a little less than they refused: the first part
that arrives then takes nearly all that its path has.
"""

from bisect import bisect
from collections.abc import Collection, Sequence
from itertools import accumulate, pairwise
from math import inf

import numpy as np
from msgspec.structs import replace

from node.pathfinding import splitting
from node.pathfinding.request import MAX_EXPIRY_DELTA, LocalChannel, PathHop, Route, RouteRequest, fee_msat
from node.pathfinding.search import (
    LOWEST_FEE,
    MAX_HOPS,
    SHORTEST_EXPIRY,
    STEP_US,
    CostWeights,
    PathEdge,
    PathSearch,
    attempt_msat,
    profiles,
)
from node.pathfinding.splitting import UNITS
from node.pathfinding.topology import Floats
from node.pathfinding.work import Work
from node.wire.bolt7 import InboundFees

MAX_PARTS = 64
MIN_PART_MSAT = 10_000  # below, a part's fees and slots cost more than it carries
MAX_SEARCHES = 96  # for one request, all parts together: some 0.3 s
SPLITS = (2, 3, 5, 8)  # the amount is divided by each in turn, while more parts could still be cheaper
SHRINK = 0.7  # factor for a part that finds no path
LOCAL_RESERVE = 50  # 1/N of a local channel's balance is left for routing fees
UNUSED_SHARE = 0.09  # of a path's liquidity that may be left when the places are used up: a tenth to spare
SCARCE_PLACES = 3  # for each channel that has refused; with more, halving reaches nearly all its liquidity
WIDTH_STEP = 0.75  # factor between the amounts at which wide paths are looked for

Path = tuple[PathEdge, ...]  # the first is a channel of ours
Plan = list[tuple[Path, int]]  # with the msat that each delivers


class RoutePlanner:
    """Plans one request, and tracks the liquidity that its parts have used."""

    def __init__(self, search: PathSearch, request: RouteRequest, channels: Sequence[LocalChannel]) -> None:
        self._search, self._request = search, request
        self._first_hops = channels
        self._channels = {c.short_channel_id: c for c in channels}
        self._spendable = {c.short_channel_id: c.spendable_msat for c in channels}
        self._attempt_msat = attempt_msat(request.amount_msat, request.time_preference)
        self._max_parts = min(request.max_parts, MAX_PARTS)
        self._searches = 0

    def plan(self) -> Work[Plan]:
        """Plan the whole amount on one path, or its best split. Empty if there is no route."""
        request = self._request
        whole = yield from self._find(request.amount_msat, request.max_fee_msat)
        best: Plan = [] if whole is None else [(whole, request.amount_msat)]
        if self._max_parts <= 1 or (best and request.by_fee_alone):
            return best
        if whole is None and (descent := (yield from self._below_refusals())):
            return descent
        least = inf if whole is None else self._attempts(whole)
        paths = [path for path, _ in best]
        for count in SPLITS:
            if least <= splitting.least_attempts(min(count, self._max_parts), self._max_parts):
                break
            pieces = yield from self._pieces(count, shares_fee=False)
            if self._fee_msat(pieces) > request.max_fee_msat:
                paths += [path for path, _ in pieces if path not in paths]
                pieces = (yield from self._pieces(count, shares_fee=True)) or pieces
            if not pieces:
                break
            attempts, divided = yield from self._divide(pieces, paths)
            if attempts < least and self._fits(divided):
                least, best = attempts, divided
            elif not best and self._fits(pieces):  # so tight that only exact amounts fit
                best = pieces
        return best

    def _below_refusals(self) -> Work[Plan]:
        """The fewest parts that stay a step below the refused amounts. Empty unless places are scarce."""
        refusals = len(self._request.limits_msat)
        if not refusals or self._max_parts >= SCARCE_PLACES * refusals:
            return []
        step = UNUSED_SHARE ** min(1.0, refusals / self._max_parts)
        for share in (1 - step, 1 - step / 2, 1 - step / 4):
            planner = RoutePlanner(self._search.narrowed(share), self._request, self._first_hops)
            plan = yield from planner._widest()
            if plan and self._fits(plan):
                return plan
        return []

    def _widest(self) -> Work[Plan]:
        """Divide the amount among the fewest paths, in proportion to their room. It leaves them reserved."""
        request, rooms = self._request, Plan()
        amount_msat = missing_msat = size_msat = request.amount_msat
        while missing_msat > 0:
            places = self._max_parts - len(rooms)
            if (
                size_msat * places < missing_msat * WIDTH_STEP
                or size_msat < MIN_PART_MSAT
                or self._searches >= MAX_SEARCHES // 3
            ):
                return []
            path = yield from self._find(size_msat, request.max_fee_msat * size_msat // amount_msat)
            if path is None:
                size_msat = int(size_msat * WIDTH_STEP)
                continue
            room_msat = self._most_msat(path, size_msat)
            self._reserve(path, room_msat, 1)
            rooms.append((path, room_msat))
            missing_msat -= room_msat
            yield STEP_US
        totals_msat = list(accumulate((room_msat for _, room_msat in rooms), initial=0))
        ends_msat = [amount_msat * total_msat // totals_msat[-1] for total_msat in totals_msat]
        return [
            (path, end - start) for (path, _), (start, end) in zip(rooms, pairwise(ends_msat), strict=True)
        ]

    def _most_msat(self, path: Path, fits_msat: int) -> int:
        """The most of the amount that a path can deliver, given that it can deliver `fits_msat`."""
        amounts_msat = range(fits_msat, self._request.amount_msat + 1)
        count = bisect(
            amounts_msat, False, key=lambda msat: self._unfit(path, route_of(path, msat, 0)) is not None
        )
        return amounts_msat[count - 1]

    def _attempts(self, path: Path) -> float:
        """The expected cost of sending everything this way, as `splitting` rates it."""
        if len(path) == 1:
            return 1.0
        route = route_of(path, self._request.amount_msat, 0)
        amounts_msat = np.array([[hop.amount_msat] for hop in route[1:]], np.float64)
        chance = float(self._search.chances(path[1:], amounts_msat).prod())
        return splitting.whole_attempts(chance, fee_msat(route) / self._attempt_msat, self._max_parts)

    def _find(self, amount_msat: int, max_fee_msat: int) -> Work[Path | None]:
        """One path for this amount, by the first profile whose best path keeps the limits."""
        banned: set[int] = set()
        for profile in self._profiles(amount_msat, max_fee_msat):
            while self._searches < MAX_SEARCHES:
                self._searches += 1
                starts = self._starts(amount_msat, banned)
                steps = (
                    (yield from self._search.best(amount_msat, profile, starts, banned)) if starts else None
                )
                if steps is None:
                    return None
                steps = self._with_inbound_fees(steps)
                route = route_of(steps, amount_msat, self._request.final_expiry_delta)
                is_cheap = fee_msat(route) <= max_fee_msat
                if (
                    not is_cheap
                    or len(route) > MAX_HOPS
                    or route[0].expiry_delta > self._request.max_expiry_delta
                ):
                    break
                if (unfit := self._unfit(steps, route)) is None:
                    return tuple(steps)
                banned.add(unfit.edge)
            banned.clear()
        return None

    def _with_inbound_fees(self, steps: Sequence[PathEdge]) -> list[PathEdge]:
        """They depend on two channels, so the search does not see them. Amounts and the fee limit do."""
        priced, topology = [steps[0]], self._search.topology
        for before, step in pairwise(steps):
            own_ids = self._channels[before.short_channel_id].other_ids if before is steps[0] else ()
            known = (
                topology.inbound_fees(each, before.node_id)
                for each in (before.short_channel_id, *own_ids)
                if each
            )
            fees = next(filter(None, known), None)
            if fees is not None and not self._request.takes_discounts:
                fees = InboundFees(max(0, fees.base_msat), max(0, fees.proportional_millionths))
            # a blinded path's fee is a sum, from which each of its nodes takes a fixed share
            is_blinded = step.short_channel_id in self._request.htlc_ranges_msat
            priced.append(step if fees is None or is_blinded else replace(step, inbound=fees))
        return priced

    def _profiles(self, amount_msat: int, max_fee_msat: int) -> tuple[CostWeights, ...]:
        request = self._request
        usual = profiles(amount_msat, max_fee_msat, request.max_expiry_delta, self._attempt_msat)
        first = (LOWEST_FEE,) if request.by_fee_alone else ()
        last = (SHORTEST_EXPIRY,) if request.max_expiry_delta < MAX_EXPIRY_DELTA else ()
        return (*first, *usual, *last)

    def _pieces(self, count: int, *, shares_fee: bool) -> Work[Plan]:
        """Route the amount in `count` parts, shrinking those that do not fit. Parts on one path merge if possible.

        With `shares_fee`, each piece may spend only its share of the fee limit.
        """
        request = self._request
        pieces: Plan = []
        missing_msat, size_msat = request.amount_msat, -(-request.amount_msat // count)
        smallest_msat = max(MIN_PART_MSAT, request.amount_msat // (8 * self._max_parts))
        while missing_msat and self._searches < MAX_SEARCHES:
            largest_msat = max(self._spendable.values(), default=0)
            part_msat = min(size_msat, missing_msat, largest_msat - largest_msat // LOCAL_RESERVE)
            if part_msat < min(MIN_PART_MSAT, missing_msat) or size_msat < smallest_msat:
                break
            share_msat = (request.max_fee_msat - self._fee_msat(pieces)) * part_msat // missing_msat
            path = yield from self._find(part_msat, share_msat if shares_fee else request.max_fee_msat)
            if path is None:
                size_msat = int(part_msat * SHRINK)
                continue
            missing_msat -= part_msat
            self._reserve(path, part_msat, 1)  # bolt4.parts.ways
            pieces.append((path, part_msat))
        for path, part_msat in pieces:
            self._reserve(path, part_msat, -1)
        return [] if missing_msat else self._merge_equal_paths(pieces)

    def _merge_equal_paths(self, pieces: Plan) -> Plan:
        parts: Plan = []
        for path, amount_msat in pieces:
            for at, (other, other_msat) in enumerate(parts):
                if other == path and self._fits([(path, other_msat + amount_msat)]):
                    parts[at] = path, other_msat + amount_msat
                    break
            else:
                parts.append((path, amount_msat))
        return parts

    def _divide(self, pieces: Plan, paths: list[Path]) -> Work[tuple[float, Plan]]:
        """The expected cost and the best split near `pieces`. It adds their paths to `paths`, and may use all."""
        request, places = self._request, []
        for path, _ in pieces:
            place = next(
                (at for at, other in enumerate(paths) if other == path and at not in places), len(paths)
            )
            paths[place : place + 1] = [path]
            places.append(place)
        units = np.zeros(len(paths), np.int64)
        shares = np.cumsum([0, *(amount_msat / request.amount_msat for _, amount_msat in pieces)])
        units[places] = np.diff(np.rint(shares * UNITS))
        tables = yield from self._tables(paths)
        splitter = splitting.MppSplitter(tables, self._max_parts, request.max_fee_msat, self._attempt_msat)
        attempts, units = yield from splitter.improve(units)
        ends_msat = [request.amount_msat * end // UNITS for end in (0, *units.cumsum().tolist())]
        amounts_msat = (end - start for start, end in pairwise(ends_msat))
        return attempts, [part for part in zip(paths, amounts_msat, strict=True) if part[1]]

    def _tables(self, paths: Sequence[Path]) -> Work[splitting.PathCosts]:
        delivered_msat = np.linspace(0, self._request.amount_msat, UNITS + 1)
        carried_msat: dict[PathEdge, Floats] = {}
        fees_msat, allowed = [], []
        for path in paths:
            amounts_msat, is_allowed = delivered_msat, delivered_msat >= MIN_PART_MSAT
            for step in reversed(path):
                least_msat, most_msat = self._htlc_range_msat(step, is_ours=step is path[0])
                is_allowed &= (least_msat <= amounts_msat) & (amounts_msat <= most_msat)
                carried_msat[step] = np.maximum(carried_msat.get(step, amounts_msat), amounts_msat)
                amounts_msat = amounts_msat * (1 + step.ppm / 1e6) + step.base_msat
            fees_msat.append(np.where(delivered_msat > 0, amounts_msat - delivered_msat, 0.0))
            allowed.append(is_allowed | (delivered_msat == 0))
            yield 60 * len(path)
        steps, ours = list(carried_msat), {path[0] for path in paths}
        carried = np.array(list(carried_msat.values()))
        logs = np.log(self._search.chances(steps, carried))
        logs[[step in ours for step in steps]] = 0.0
        rooms_msat = [[self._room_msat(step, is_ours=step in ours)] for step in steps]
        logs[carried > np.array(rooms_msat, np.float64)] = splitting.IMPOSSIBLE
        logs[:, 0] = 0.0
        yield STEP_US + 20 * len(steps)
        rows = {step: row for row, step in enumerate(steps)}
        channels = [[rows[step] for step in path] for path in paths]
        return splitting.PathCosts(channels, logs, np.array(fees_msat), np.array(allowed))

    def _fits(self, plan: Plan) -> bool:
        """Whether the parts keep every limit together, with exact amounts."""
        if len(plan) > self._max_parts or self._fee_msat(plan) > self._request.max_fee_msat:
            return False
        fits = True
        for path, amount_msat in plan:
            fits = fits and self._unfit(path, route_of(path, amount_msat, 0)) is None
            self._reserve(path, amount_msat, 1)
        for path, amount_msat in plan:
            self._reserve(path, amount_msat, -1)
        return fits

    def _unfit(self, steps: Sequence[PathEdge], route: Route) -> PathEdge | None:
        """The first channel that cannot carry its exact amount, if any."""
        for at, (step, hop) in enumerate(zip(steps, route, strict=True)):
            least_msat, most_msat = self._htlc_range_msat(step, is_ours=not at)
            if not least_msat <= hop.amount_msat <= min(most_msat, self._room_msat(step, is_ours=not at)):
                return step
        return None

    def _htlc_range_msat(self, step: PathEdge, *, is_ours: bool) -> tuple[float, float]:
        if is_ours:
            return self._channels[step.short_channel_id].htlc_minimum_msat, inf
        return self._search.htlc_range_msat(step)

    def _room_msat(self, step: PathEdge, *, is_ours: bool) -> float:
        return self._spendable[step.short_channel_id] if is_ours else self._search.room_msat(step)

    def _reserve(self, path: Path, amount_msat: int, sign: int) -> None:
        first, *others = route_of(path, amount_msat, 0)
        self._spendable[first.short_channel_id] -= sign * first.amount_msat
        for step, hop in zip(path[1:], others, strict=True):
            self._search.reserve(step.channel, sign * hop.amount_msat)

    @staticmethod
    def _fee_msat(plan: Plan) -> int:
        return sum(fee_msat(route_of(path, amount_msat, 0)) for path, amount_msat in plan)

    def _starts(self, amount_msat: int, banned: Collection[int]) -> list[PathEdge]:
        """Our channels that could carry the amount, fees not counted."""
        return [
            PathEdge(channel.node_id, short_channel_id, edge=-short_channel_id - 2)
            for short_channel_id, channel in self._channels.items()
            if channel.htlc_minimum_msat <= amount_msat <= self._spendable[short_channel_id]
            and -short_channel_id - 2 not in banned
        ]


def route_of(steps: Sequence[PathEdge], amount_msat: int, expiry_delta: int) -> Route:
    """Compute amounts and CLTV deltas backwards from the payee, adding each forwarding node's fee."""
    hops: list[PathHop] = []
    for step in reversed(steps):
        hops.append(PathHop(step.node_id, step.short_channel_id, amount_msat, expiry_delta))
        amount_msat += step.fee_msat(amount_msat)
        expiry_delta += step.expiry_delta
    return tuple(reversed(hops))
