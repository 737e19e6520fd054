"""Dijkstra's search backwards from the payee, in SciPy, over arrays of edge costs."""

from collections.abc import Collection, Mapping, Sequence
from copy import copy
from itertools import islice
from typing import NamedTuple

import numpy as np
from msgspec import Struct
from scipy.sparse import csr_array
from scipy.sparse.csgraph import dijkstra

from node.pathfinding.liquidity import MIN_CHANCE, LiquidityScorer, prior
from node.pathfinding.topology import Floats, Ints, RoutingGraph
from node.pathfinding.work import Work
from node.wire.bolt7 import InboundFees

MAX_HOPS = 20  # BOLT 4: an onion of 1,300 bytes has room for some twenty
RISK_PER_BLOCK = 2e-9  # cost per msat and block of being locked up, since a few payments get stuck
ATTEMPT_MSAT, ATTEMPT_SHARE = 50_000, 0.0005  # what a failed attempt costs us
PROMPT_HOLD_S = 1.0  # hold time without a penalty
HOLD_PER_ATTEMPT_S = 10.0  # extra hold time that costs as much as a failed attempt
HINT_CAPACITY = 10  # assumed, times our amount: route hints give no capacity
MAX_BUSY = 1_000  # channels with HTLCs of other payments that a search considers, the most recently used
STEP_US = 100  # the fixed cost of a few dozen NumPy calls

Channel = tuple[int, int]  # short_channel_id, direction


class CostWeights(Struct, frozen=True):
    """The cost of a failed attempt, of a block of CLTV delta and of a hop, in msat, for one amount."""

    attempt_msat: float  # what a failed attempt costs us
    block_msat: float  # the cost of one more block of CLTV delta
    hop_msat: float


def attempt_msat(amount_msat: int, time_preference: float) -> float:
    """`time_preference`, from -1 to 1, makes a failed attempt cost up to 19 times less or more."""
    impatience = (1 + 0.9 * time_preference) / (1 - 0.9 * time_preference)
    fixed_msat = min(ATTEMPT_MSAT, ATTEMPT_MSAT / 10 + amount_msat / 100)  # in proportion to small amounts
    return (fixed_msat + amount_msat * ATTEMPT_SHARE) * impatience


def profiles(
    amount_msat: int, max_fee_msat: int, max_expiry_delta: int, attempt_msat: float
) -> tuple[CostWeights, ...]:
    """The cost weights to try in order: balanced, two that favour low fees, and one that weighs all limits.

    The last scales blocks and hops so that using up either limit costs as much as using up the fee limit. Its
    path has the best chance of meeting them all.
    """
    risk_msat = amount_msat * RISK_PER_BLOCK
    return (
        CostWeights(attempt_msat, risk_msat, 1),
        CostWeights(min(attempt_msat, max_fee_msat) / 10, risk_msat, 1),
        CostWeights(max_fee_msat * MIN_CHANCE / 10, risk_msat / 100, 1),
        CostWeights(0, max_fee_msat / max(max_expiry_delta, 1), max_fee_msat / MAX_HOPS + 1),
    )


SHORTEST_EXPIRY = CostWeights(0, 1e15, 1)  # blocks outweigh any fee
LOWEST_FEE = CostWeights(0, 1e-6, 1e-3)  # ignores liquidity; blocks and hops only break ties


class PathEdge(Struct, frozen=True):
    """One channel of a path; `edge` is its position in the topology, negative where it is not part of that."""

    node_id: bytes
    short_channel_id: int
    base_msat: int = 0
    ppm: int = 0
    expiry_delta: int = 0
    edge: int = -1
    direction: int = 0
    htlc_range_msat: tuple[float, float] = (0.0, np.inf)  # of a channel outside the topology
    inbound: InboundFees | None = None  # what its source adds for the path's previous channel

    @property
    def channel(self) -> Channel:
        return self.short_channel_id, self.direction

    def fee_msat(self, amount_msat: int) -> int:
        """BOLT 7, HTLC fees; and bLIP 18, rounded in the relay's favour."""
        fee_msat = self.base_msat + amount_msat * self.ppm // 1_000_000
        if self.inbound is None:
            return fee_msat
        share_msat = -(-(amount_msat + fee_msat) * self.inbound.proportional_millionths // 1_000_000)
        return max(0, fee_msat + self.inbound.base_msat + share_msat)


Tail = tuple[bytes, tuple[PathEdge, ...]]
Ends = dict[bytes, tuple[float, tuple[PathEdge, ...]]]


class _CostMatrix(NamedTuple):
    """The costs of the edges that can carry an amount, as a sparse matrix."""

    amount_msat: int
    profile: CostWeights
    edges: Ints
    costs: Floats
    sources: Ints
    row_starts: Ints


class PathSearch:
    """All searches for one payee. It keeps the topology that it began with, even if that is rebuilt meanwhile."""

    def __init__(
        self,
        topology: RoutingGraph,
        liquidity: LiquidityScorer,
        now_s: float,
        payment: tuple[bytes, int],
        tails: Sequence[Tail],
    ) -> None:
        """`payment`: the payee and the amount."""
        self.topology = topology = copy(topology)
        self._liquidity, self._now_s = liquidity, now_s
        self._destination, self._amount_msat = payment
        self._tails = tails
        self._online, hold_s = liquidity.node_estimates(topology, now_s)
        self._delay = np.maximum(hold_s - PROMPT_HOLD_S, 0.0) / HOLD_PER_ATTEMPT_S
        if (payee := topology.index.get(self._destination)) is not None:
            self._online[payee], self._delay[payee] = 1.0, 0.0  # the same for every route
        self._usable = topology.enabled
        self._limits_msat: Mapping[Channel, int] = {}
        self._reserved_msat: dict[Channel, int] = {}  # by this payment's parts
        self._busy_msat: Mapping[Channel, int] = {}  # by all our payments
        self._in_use: dict[Channel, int] = {}  # edge positions of the public channels in the three above
        self._priced: _CostMatrix | None = None

    def exclude(
        self, peers: Collection[bytes], nodes: Collection[bytes], channels: Collection[Channel]
    ) -> None:
        """Leave out these nodes and channels, and nodes with a single neighbour unless they are our peers."""
        topology, index = self.topology, self.topology.index
        may_forward = np.diff(topology.indptr) > 1
        may_forward[[index[node_id] for node_id in peers if node_id in index]] = True
        may_forward[[index[node_id] for node_id in nodes if node_id in index]] = False
        self._usable = topology.enabled & may_forward[topology.source]
        for short_channel_id, direction in channels:
            if edges := topology.edges_of(short_channel_id):
                self._usable[edges[direction]] = False

    def exclude_pairs(self, pairs: Collection[tuple[bytes, bytes]], last_hop: bytes | None) -> Work[None]:
        """Exclude these node pairs, and all channels to the payee except from `last_hop`. Call it after `exclude`."""
        topology, index = self.topology, self.topology.index
        for source, target in pairs:
            if source in index and target in index:
                self._usable[list(topology.pair(index[source], index[target]))] = False
            yield 10
        if last_hop is not None and self._destination in index:
            is_last = topology.target == index[self._destination]
            self._usable &= ~is_last | (topology.source == index.get(last_hop, -1))

    def limit(self, limits_msat: Mapping[Channel, int], busy_msat: dict[Channel, int]) -> Work[None]:
        """Set the most that channels may carry of this payment, and the amounts that our HTLCs hold in them."""
        self._limits_msat, self._busy_msat = limits_msat, busy_msat
        for channel in (*limits_msat, *islice(reversed(busy_msat), MAX_BUSY)):
            self._note(channel)
            yield 5

    def narrowed(self, share: float) -> "PathSearch":
        """A search in which each channel with a limit has only this share of its room."""
        search = copy(self)
        search._reserved_msat, search._in_use = dict(self._reserved_msat), dict(self._in_use)  # noqa: SLF001 - a copy of this one
        search._limits_msat = {  # noqa: SLF001 - likewise
            channel: most_msat - int((1 - share) * max(0, most_msat - self._reserved_msat.get(channel, 0)))
            for channel, most_msat in self._limits_msat.items()
        }
        return search

    def reserve(self, channel: Channel, amount_msat: int) -> None:
        """Reserve liquidity in a channel for one part. A negative amount releases it."""
        self._reserved_msat[channel] = self._reserved_msat.get(channel, 0) + amount_msat
        self._note(channel)

    def _note(self, channel: Channel) -> None:
        if channel not in self._in_use and (edges := self.topology.edges_of(channel[0])):
            self._in_use[channel] = edges[channel[1]]

    def room_msat(self, step: PathEdge) -> float:
        """The total that further parts may send over a channel."""
        return self._room_msat(step.channel, step.edge)

    def _room_msat(self, channel: Channel, edge: int) -> float:
        capacity_msat = float(self.topology.capacity_msat[edge]) if edge >= 0 else np.inf
        limit_msat = min(capacity_msat, self._limits_msat.get(channel, capacity_msat))
        return limit_msat - self._reserved_msat.get(channel, 0)

    def _held_msat(self, channel: Channel) -> int:
        return max(self._reserved_msat.get(channel, 0), self._busy_msat.get(channel, 0))

    def htlc_range_msat(self, step: PathEdge) -> tuple[float, float]:
        if step.edge < 0:
            return step.htlc_range_msat
        # bolt7.channel_update.route
        return float(self.topology.minimum_msat[step.edge]), float(self.topology.maximum_msat[step.edge])

    def chances(self, steps: Sequence[PathEdge], amounts_msat: Floats) -> Floats:
        """For each remote channel and each amount in its row, the probability of enough liquidity and an
        online far end.
        """
        topology, liquidity, columns = self.topology, self._liquidity, []
        for step in steps:
            row, held_msat = liquidity.row(*step.channel), self._held_msat(step.channel)
            if step.edge >= 0:
                capacity_msat = topology.capacity_msat[step.edge]
            else:
                capacity_msat = HINT_CAPACITY * (self._amount_msat + held_msat + liquidity.carried_msat(row))
            online = 1.0 if step.node_id == self._destination else liquidity.online(step.node_id, self._now_s)
            columns.append((row, capacity_msat, held_msat, online))
        rows, capacities, held, onlines = np.array(columns, np.float64).reshape(-1, 4).T[..., None]
        chances = liquidity.chances(rows.astype(np.int64), capacities, held, amounts_msat, self._now_s)
        chances *= onlines
        return chances

    def best(
        self, amount_msat: int, profile: CostWeights, starts: Sequence[PathEdge], banned: Collection[int]
    ) -> Work[list[PathEdge] | None]:
        """The cheapest path that begins with one of `starts`, costs being taken at `amount_msat`."""
        priced = self._priced
        if priced is None or (priced.amount_msat, priced.profile) != (amount_msat, profile):
            priced = self._priced = yield from self._price(amount_msat, profile)
        costs, ends = self._costs_now(priced, banned), self._ends(amount_msat, profile)
        yield STEP_US + 10 * len(self._in_use) + STEP_US * len(self._tails) + len(costs) // 200
        yield len(costs) // 10  # the longest step gets a slice to itself
        distances, following = self._distances(priced, costs, ends)
        yield STEP_US + len(costs) // 10
        nearest, first, first_tail = float("inf"), None, None
        for start in starts:
            index = self.topology.index.get(start.node_id)
            distance = float("inf") if index is None else float(distances[index])
            tail = ends.get(start.node_id)
            if tail is not None and tail[0] < distance:
                distance = tail[0]
            else:
                tail = None
            if index is not None:
                distance += self._delay[index] * profile.attempt_msat
            if distance < nearest:
                nearest, first, first_tail = distance, start, tail
        if first is None:
            return None
        if first_tail is not None:
            return [first, *first_tail[1]]
        return self._path(first, priced, costs, following, ends)

    def _price(self, amount_msat: int, profile: CostWeights) -> Work[_CostMatrix]:
        topology, amount = self.topology, float(amount_msat)
        takes = self._usable & (topology.minimum_msat <= amount)
        takes &= (topology.maximum_msat >= amount) & (topology.capacity_msat >= amount)
        edges = np.flatnonzero(takes)
        capacity_msat = topology.capacity_msat[edges]
        chances = np.maximum(prior(amount / capacity_msat), MIN_CHANCE)
        yield STEP_US // 2 + len(takes) // 60
        rows = self._liquidity.edge_rows(topology)[edges]
        known = np.flatnonzero(rows)
        yield len(self._liquidity) // 10 + len(edges) // 100
        if len(known):
            free = np.zeros(len(known))
            chances[known] = self._liquidity.chances(
                rows[known], capacity_msat[known], free, amount, self._now_s
            )
            yield STEP_US // 2 + len(known) // 10
        costs = self._costs(edges, chances, amount, profile)
        yield len(edges) // 40
        row_starts = np.searchsorted(topology.target[edges], np.arange(len(topology.node_ids) + 1))
        yield STEP_US // 2 + len(edges) // 50
        return _CostMatrix(amount_msat, profile, edges, costs, topology.source[edges], row_starts)

    def _costs(self, edges: Ints, chances: Floats, amount_msat: float, profile: CostWeights) -> Floats:
        """In msat: the fee, the time lock, and the 1 / chance - 1 attempts that are expected to fail."""
        topology = self.topology
        targets = topology.target[edges]
        failures = 1 / (chances * self._online[targets]) - 1 + self._delay[targets]
        costs = topology.ppm[edges] * (amount_msat / 1e6) + topology.base_msat[edges]
        costs += (
            topology.delta[edges] * profile.block_msat + failures * profile.attempt_msat + profile.hop_msat
        )
        return costs

    def _costs_now(self, priced: _CostMatrix, banned: Collection[int]) -> Floats:
        """The edge costs, adjusted for liquidity reserved since they were computed. Unusable edges cost inf."""
        if not len(priced.edges) or not (self._in_use or banned):
            return priced.costs
        topology, amount_msat = self.topology, priced.amount_msat
        edges = np.array([*self._in_use.values(), *(edge for edge in banned if edge >= 0)], np.int64)
        held_msat, is_full = np.zeros(len(edges)), np.ones(len(edges), np.bool_)
        for at, (channel, edge) in enumerate(self._in_use.items()):
            held_msat[at] = self._held_msat(channel)
            is_full[at] = edge in banned or self._room_msat(channel, edge) < amount_msat
        rows = self._liquidity.edge_rows(topology)[edges]
        chances = self._liquidity.chances(
            rows, topology.capacity_msat[edges], held_msat, amount_msat, self._now_s
        )
        changed = np.where(is_full, np.inf, self._costs(edges, chances, amount_msat, priced.profile))
        places = np.minimum(np.searchsorted(priced.edges, edges), len(priced.edges) - 1)
        is_priced = priced.edges[places] == edges
        costs = priced.costs.copy()
        costs[places[is_priced]] = changed[is_priced]
        return costs

    def _ends(self, amount_msat: int, profile: CostWeights) -> Ends:
        """Where the search starts: the payee, and the beginnings of route hints with the cost of what follows."""
        ends: Ends = {self._destination: (0.0, ())}
        for node_id, steps in self._tails:
            amount, cost, amounts = amount_msat, 0.0, []
            for step in reversed(steps):
                least_msat, most_msat = step.htlc_range_msat
                if not least_msat <= amount <= min(most_msat, self.room_msat(step)):
                    cost = float("inf")
                amounts.append([float(amount)])
                cost += profile.hop_msat + profile.block_msat * step.expiry_delta
                amount += step.fee_msat(amount)
            failures = float((1 / self.chances(steps[::-1], np.array(amounts)) - 1).sum())
            cost += amount - amount_msat + failures * profile.attempt_msat
            if node_id not in ends or cost < ends[node_id][0]:
                ends[node_id] = (cost, steps)
        return ends

    def _distances(self, priced: _CostMatrix, costs: Floats, ends: Ends) -> tuple[Floats, Ints]:
        """Each node's distance to the payee and its next hop. Dijkstra starts at a virtual node behind all ends."""
        index, count = self.topology.index, len(self.topology.node_ids)
        last = sorted((index[node], cost) for node, (cost, _) in ends.items() if node in index)
        matrix = csr_array(
            (
                np.concatenate((costs, [cost for _, cost in last])),
                np.concatenate((priced.sources, np.array([at for at, _ in last], np.int32)), dtype=np.int32),
                np.concatenate((priced.row_starts, [len(costs) + len(last)]), dtype=np.int32),
            ),
            shape=(count + 1, count + 1),
        )
        found: tuple[Floats, Ints] = dijkstra(matrix, directed=True, indices=count, return_predecessors=True)  # type: ignore[call-overload]  # the stubs do not know that csr_array is sparse
        return found

    def _path(
        self, first: PathEdge, priced: _CostMatrix, costs: Floats, following: Ints, ends: Ends
    ) -> list[PathEdge]:
        topology, steps = self.topology, [first]
        node = topology.index[first.node_id]
        behind = len(topology.node_ids)
        while (after := int(following[node])) != behind:
            start, end = priced.row_starts[after : after + 2]
            low, high = start + np.searchsorted(priced.sources[start:end], (node, node + 1))
            steps.append(self._step(int(priced.edges[low + costs[low:high].argmin()])))
            node = after
        steps.extend(ends[topology.node_ids[node]][1])
        return steps

    def _step(self, edge: int) -> PathEdge:
        topology = self.topology
        source, target = topology.node_ids[topology.source[edge]], topology.node_ids[topology.target[edge]]
        return PathEdge(
            target,
            int(topology.short_channel_id[edge]),
            int(topology.base_msat[edge]),
            int(topology.ppm[edge]),
            int(topology.delta[edge]),
            edge,
            int(source > target),
        )
