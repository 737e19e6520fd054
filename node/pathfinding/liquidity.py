"""The probabilistic scorer: estimates from past payments the chance that a channel can forward an HTLC.

A balance has a prior that favours the two ends of a channel, and is narrowed by observations: an HTLC that
passed gives a lower bound, one that failed an upper bound, and one that settled has moved the balance. All
observations decay over time.
"""

from collections.abc import Iterable, Sequence
from math import inf
from typing import NamedTuple, assert_never

import numpy as np

from node.pathfinding.observations import (
    ChannelOutage,
    HoldTime,
    Lesson,
    LiquidityObservation,
    NodeFailure,
    SettledAmount,
)
from node.pathfinding.score_table import ScoreTable
from node.pathfinding.topology import MAX_ID, Floats, Ints, RoutingGraph

HALF_LIFE_S = 3600.0
MAX_ENTRIES = 20_000  # directions of channels
MAX_NODES = 5_000

UNIFORM_SHARE = 0.5  # of the prior; the rest is bimodal
STUCK_SHARE = 0.01  # of channels, which fail for any amount
TRUST = 0.995  # confidence in a fresh upper bound
MIN_CHANCE = 1e-4  # no observation rules a channel out, since it may be the only route

OFFLINE = 0.05  # the chance for a node of which nothing is known
OFFLINE_IF_SEEN = 0.002
OFFLINE_AT_MOST = 0.99  # its neighbours may lie
BROKEN = 0.01  # the chance of unknown_next_peer for a channel to a node that is online
MAX_HOLD_S = 600.0  # whatever a node reports
HOLD_WEIGHT = 0.3  # of the newest hold time in a node's average

_KEY = np.dtype([("id", ">u8"), ("direction", "u1")])


class _BalanceBounds(NamedTuple):
    lower_msat: float = 0.0
    moved_msat: float = 0.0  # sent by our payments from this side; the prior applies to the balance before
    seen_s: float = 0.0  # time of the two fields above
    upper_msat: float = inf
    failed_s: float = 0.0  # time of the upper bound


class _NodeScore(NamedTuple):
    offline: float = OFFLINE
    hold_s: float = 0.0
    seen_s: float = 0.0


class LiquidityScorer:
    """Liquidity bounds per channel and reliability per node. `balances` and `nodes` are its whole state."""

    def __init__(self) -> None:
        self.balances = ScoreTable(_BalanceBounds(), MAX_ENTRIES, _edges)
        self.nodes = ScoreTable(_NodeScore(), MAX_NODES, _nodes)

    def __len__(self) -> int:
        return len(self.balances)

    def learn(self, topology: RoutingGraph, lessons: Iterable[Lesson], now_s: float) -> None:
        for lesson in lessons:
            match lesson:
                case LiquidityObservation(channel, amount_msat, True):
                    self._record_success(
                        topology, channel.short_channel_id, channel.direction, amount_msat, now_s
                    )
                case LiquidityObservation():
                    self._record_liquidity_failure(topology, lesson, now_s)
                case SettledAmount(channel, amount_msat):
                    self._record_success(
                        topology, channel.short_channel_id, channel.direction, amount_msat, now_s
                    )
                    self._move(channel.short_channel_id, channel.direction, amount_msat, now_s)
                    self._move(channel.short_channel_id, 1 - channel.direction, -amount_msat, now_s)
                case ChannelOutage(channel, unreachable):
                    self.observe(channel.short_channel_id, channel.direction, 1, now_s, succeeded=False)
                    if unreachable is not None:
                        self._record_unreachable_node(unreachable, now_s)
                case NodeFailure(node_id):
                    self.nodes.put(node_id, self._node(node_id, now_s)._replace(offline=OFFLINE_AT_MOST))
                case HoldTime(node_id, hold_s):
                    node = self._node(node_id, now_s)
                    self.nodes.put(
                        node_id,
                        node._replace(
                            hold_s=node.hold_s + HOLD_WEIGHT * (min(hold_s, MAX_HOLD_S) - node.hold_s)
                        ),
                    )
                case _:
                    assert_never(lesson)

    def observe(
        self, short_channel_id: int, direction: int, amount_msat: int, now_s: float, *, succeeded: bool
    ) -> None:
        """An HTLC of this amount went through this channel, or failed there for lack of balance."""
        key = _key(short_channel_id, direction)
        lower, moved, _, upper, failed_s = self._balance(key, now_s)
        if succeeded:
            lower = max(lower, amount_msat)
            upper = upper if upper >= lower else inf
        else:
            if amount_msat <= upper or _weight(now_s - failed_s) < 0.5:
                upper, failed_s = amount_msat - 1, now_s
            lower = lower if lower <= upper else 0.0  # others have used the channel since
        self.balances.put(key, (lower, moved, now_s, upper, failed_s))

    def import_bounds(
        self, short_channel_id: int, direction: int, bounds_msat: tuple[float, float], at_s: float
    ) -> None:
        """Replace the bounds with those that another source observed at that time."""
        self.balances.put(
            _key(short_channel_id, direction), (bounds_msat[0], 0.0, at_s, bounds_msat[1], at_s)
        )

    def edge_rows(self, topology: RoutingGraph) -> Ints:
        """The score table's row for each edge, for `chances`; 0 for an edge without observations."""
        return self.balances.rows_in(topology, len(topology.source))

    def row(self, short_channel_id: int, direction: int) -> int:
        return self.balances.row(_key(short_channel_id, direction))

    def carried_msat(self, row: int) -> float:
        """The amount that a channel is known to have carried: a lower bound of its capacity."""
        lower, moved, *_ = self.balances.values[row].tolist()
        return float(lower + abs(moved))

    def chances(
        self, rows: Ints, capacity_msat: Floats, held_msat: Floats, amount_msat: Floats | float, now_s: float
    ) -> Floats:
        """The probability that channels can carry an amount besides their HTLCs in flight. Arguments broadcast."""
        values = self.balances.values[rows]
        lower, moved, seen_s, upper, failed_s = (
            values[..., column] for column in range(len(_BalanceBounds._fields))
        )
        weight = 0.5 ** (np.maximum(now_s - seen_s, 0.0) / HALF_LIFE_S)  # bolt4.blame.restored
        trust = TRUST * 0.5 ** (np.maximum(now_s - failed_s, 0.0) / HALF_LIFE_S)
        moved, capacity = moved * weight, np.maximum(capacity_msat, 1.0)
        lower, needed = np.maximum(lower * weight, held_msat), held_msat + amount_msat
        above_lower = prior((lower + moved) / capacity) + STUCK_SHARE * (lower + moved == 0)
        above_needed, above_upper = prior((needed + moved) / capacity), prior((upper + moved) / capacity)
        bounded = np.maximum(above_needed - above_upper, 0.0) / np.maximum(above_lower - above_upper, 1e-12)
        unbounded = above_needed / np.maximum(above_lower, 1e-12)
        chances = np.where(needed <= lower, 1.0, trust * bounded + (1 - trust) * unbounded)
        found: Floats = np.minimum(np.maximum(chances, MIN_CHANCE), 1.0)
        return found

    def node_estimates(self, topology: RoutingGraph, now_s: float) -> tuple[Floats, Floats]:
        """For each node the chance that it is online, and the seconds that it is expected to hold an HTLC."""
        rows = self.nodes.rows_in(topology, len(topology.node_ids))
        offline, hold_s, seen_s = self.nodes.values[: len(self.nodes) + 1].T
        weight = 0.5 ** (np.maximum(now_s - seen_s, 0.0) / HALF_LIFE_S)
        return (1 - OFFLINE - (offline - OFFLINE) * weight)[rows], (hold_s * weight)[rows]

    def online(self, node_id: bytes, now_s: float) -> float:
        return 1 - self._node(node_id, now_s).offline

    def _record_success(
        self, topology: RoutingGraph, short_channel_id: int, direction: int, amount_msat: int, now_s: float
    ) -> None:
        self.observe(short_channel_id, direction, amount_msat, now_s, succeeded=True)
        if edges := topology.edges_of(short_channel_id):
            edge, key = edges[direction], _key(short_channel_id, direction)
            node_id = topology.node_ids[topology.target[edge]]
            self.nodes.put(node_id, self._node(node_id, now_s)._replace(offline=OFFLINE_IF_SEEN))
            known = self._balance(key, now_s)
            if known.moved_msat + amount_msat > topology.capacity_msat[edge]:  # it was refilled
                self.balances.put(key, known._replace(moved_msat=0.0))

    def _record_liquidity_failure(
        self, topology: RoutingGraph, seen: LiquidityObservation, now_s: float
    ) -> None:
        """Record a liquidity failure, also for parallel channels that are no dearer (BOLT 4, non-strict forwarding)."""
        short_channel_id, direction = seen.channel.short_channel_id, seen.channel.direction
        self.observe(short_channel_id, direction, seen.amount_msat + seen.held_msat, now_s, succeeded=False)
        if edges := topology.edges_of(short_channel_id):
            for edge in topology.substitutes(edges[direction], seen.amount_msat):
                other = int(topology.short_channel_id[edge])
                self.observe(other, direction, seen.amount_msat + seen.parallel_msat, now_s, succeeded=False)

    def _move(self, short_channel_id: int, direction: int, amount_msat: int, now_s: float) -> None:
        key = _key(short_channel_id, direction)
        lower, moved, _, upper, failed_s = self._balance(key, now_s)
        self.balances.put(
            key, (lower - amount_msat, moved + amount_msat, now_s, upper - amount_msat, failed_s)
        )

    def _record_unreachable_node(self, node_id: bytes, now_s: float) -> None:
        """Bayes: the node is offline, or this one channel is broken."""
        node = self._node(node_id, now_s)
        offline = node.offline / (node.offline + (1 - node.offline) * BROKEN)
        self.nodes.put(node_id, node._replace(offline=min(offline, OFFLINE_AT_MOST)))

    def _balance(self, key: bytes, now_s: float) -> _BalanceBounds:
        lower, moved, seen_s, upper, failed_s = self.balances.get(key)
        weight = _weight(now_s - seen_s)
        return _BalanceBounds(lower * weight, moved * weight, now_s, upper, failed_s)

    def _node(self, node_id: bytes, now_s: float) -> _NodeScore:
        offline, hold_s, seen_s = self.nodes.get(node_id)
        weight = _weight(now_s - seen_s)
        return _NodeScore(OFFLINE + (offline - OFFLINE) * weight, hold_s * weight, now_s)


def prior(share: Floats) -> Floats:
    """The chance that a channel of which nothing is known has more than this share of its capacity on one side."""
    centred = np.minimum(np.maximum(2 * share - 1, -1.0), 1.0)
    square = centred * centred
    above: Floats = (1 - centred * (UNIFORM_SHARE + (1 - UNIFORM_SHARE) * square * square)) / 2
    return (1 - STUCK_SHARE) * above


def _weight(age_s: float) -> float:
    return float(0.5 ** (max(age_s, 0.0) / HALF_LIFE_S))


def _key(short_channel_id: int, direction: int) -> bytes:
    return (short_channel_id << 8 | direction).to_bytes(_KEY.itemsize, "big")


def _edges(topology: RoutingGraph, keys: Sequence[bytes]) -> Ints:
    fields = np.frombuffer(b"".join(keys), _KEY)
    # an alias may be larger than what the arrays hold; it is in no topology anyway
    ids = np.minimum(fields["id"], MAX_ID).astype(np.int64)
    return topology.positions(ids, fields["direction"].astype(np.int64))


def _nodes(topology: RoutingGraph, keys: Sequence[bytes]) -> Ints:
    return np.array([topology.index.get(key, -1) for key in keys], np.int64)
