"""The graph as NumPy arrays for pathfinding: two directed edges per channel, sorted by target node.

Edges are grouped by the node they lead to and then by where they come from, so parallel channels lie side by side.
A changed channel_update is written in place; new channels wait for the next rebuild, which takes some 0.1 s in
slices and is done at most every few seconds. A rebuild replaces the arrays, so a shallow copy stays consistent.
"""

from copy import copy
from functools import lru_cache
from itertools import chain

import numpy as np
from numpy.typing import NDArray

from node.errors import MalformedMessage
from node.gossip import raw as gossip
from node.gossip.graph import (
    UNKNOWN_CAPACITY_SAT,
    AnnouncedChannel,
    AnnouncedNode,
    ChannelAdded,
    ChannelRemoved,
    ChannelSpent,
    ChannelUpdated,
    Delta,
    NetworkGraph,
    NodeAnnounced,
)
from node.pathfinding.work import Work, batches, finish
from node.wire.bolt7 import InboundFees, OwnChannelUpdate
from node.wire.codec import decode_as
from node.wire.features import Feature, Features

REBUILD_INTERVAL_S = 10.0
CHANNELS_PER_S = 5_000  # so a small graph follows every change at once, the public one every ten seconds
BATCH = 500  # channels or nodes that a rebuild reads in about a millisecond

Floats = NDArray[np.float64]
Ints = NDArray[np.int64]
Bools = NDArray[np.bool_]

MAX_ID = (1 << 63) - 1  # the arrays' limit; only an alias can exceed it

_KNOWN = Features.of(optional=tuple(Feature))
# channel_flags, then the policy, as they lie in a channel_update from byte 111 on
_POLICY = np.dtype(
    [
        ("flags", "u1"),
        ("delta", ">u2"),
        ("minimum", ">u8"),
        ("base", ">u4"),
        ("ppm", ">u4"),
        ("maximum", ">u8"),
    ]
)
_POLICY_START, _POLICY_END = 111, 138
_NO_POLICY = bytes((gossip.DISABLE,)) + bytes(26)


class RoutingGraph:
    """One array per edge attribute. Amounts are floats, which are exact up to 2^53 msat."""

    def __init__(self, graph: NetworkGraph) -> None:
        self._graph = graph
        self._rebuilt_s = float("-inf")
        self._is_stale = True
        self.version = 0  # of the edges' positions
        self._rebuild: Work[None] | None = None  # the rebuild in progress
        self._missed: list[Delta] = []  # deltas since it began
        finish(self._rebuilding())

    def apply(self, delta: Delta) -> None:
        """Mirror a delta that was just applied to the graph."""
        if self._rebuild is not None:
            self._missed.append(delta)
        match delta:
            case ChannelUpdated(update):
                self.update(update)
            case ChannelSpent(may_be_splice=True):
                pass  # BOLT 7: it forwards under its old id until the new one is announced
            case ChannelRemoved(short_channel_id) | ChannelSpent(short_channel_id):
                self.enabled[list(self.edges_of(short_channel_id))] = False
                self._is_stale = True
            case ChannelAdded() | NodeAnnounced():
                self._is_stale = True

    def expire(self) -> None:
        """Force a rebuild before the next search, because the whole graph has changed."""
        self._is_stale, self._rebuilt_s = True, float("-inf")

    def update(self, raw: bytes) -> None:
        """Write a channel_update's policy into its edge, also if it came from an onion failure."""
        edges = self.edges_of(int.from_bytes(gossip.update_channel(raw), "big"))
        if not edges or len(raw) < _POLICY_END:
            return
        self._write(np.array([edges[gossip.update_direction(raw)]]), raw[_POLICY_START:_POLICY_END])

    def refresh(self, now_s: float) -> None:
        finish(self.refreshing(now_s))

    def refreshing(self, now_s: float) -> Work[None]:
        """Rebuild if channels were added or removed. The larger the graph, the longer changes are batched."""
        interval_s = min(REBUILD_INTERVAL_S, len(self._graph.channels) / CHANNELS_PER_S)
        if self._rebuild is None and self._is_stale and now_s - self._rebuilt_s >= interval_s:
            self._rebuild, self._rebuilt_s = self._rebuilding(), now_s
        while self._rebuild is not None:  # every caller helps to finish the rebuild
            yield next(self._rebuild, 0)

    def edges_of(self, short_channel_id: int) -> tuple[int, int] | tuple[()]:
        """The positions of a channel's two edges, direction 0 first; an alias has none."""
        if short_channel_id > MAX_ID:
            return ()
        at = int(np.searchsorted(self._ids, short_channel_id))
        if at == len(self._ids) or self._ids[at] != short_channel_id:
            return ()
        return int(self._position[2 * at]), int(self._position[2 * at + 1])

    def knows(self, short_channel_id: int, source: bytes, target: bytes) -> bool:
        """Whether this is a public channel from one node to the other, and its policy is known."""
        edges = self.edges_of(short_channel_id)
        if not edges:
            return False
        edge = edges[int(source > target)]
        ends = self.node_ids[self.source[edge]], self.node_ids[self.target[edge]]
        return ends == (source, target) and bool(self.maximum_msat[edge])

    def inbound_fees(self, short_channel_id: int, node_id: bytes) -> InboundFees | None:
        """What the node announces for HTLCs that reach it over this channel (bLIP 18)."""
        channel = self._graph.channels.get(short_channel_id)
        if channel is None or node_id not in (channel.node_id_1, channel.node_id_2):
            return None
        raw = channel.update(int(node_id == channel.node_id_2))
        if raw is None or len(raw) <= _POLICY_END:
            return None
        try:
            return decode_as(OwnChannelUpdate, raw).inbound_fees
        except MalformedMessage:
            return None

    def positions(self, short_channel_ids: Ints, directions: Ints) -> Ints:
        """The positions of many edges, -1 where the channel is not here."""
        if not len(self._ids):
            return np.full(len(short_channel_ids), -1, np.int64)
        at = np.minimum(np.searchsorted(self._ids, short_channel_ids), len(self._ids) - 1)
        found = self._position[2 * at + directions]
        return np.where(self._ids[at] == short_channel_ids, found, -1)

    def pair(self, source: int, target: int) -> range:
        """The positions of the edges from one node to another."""
        start, end = self.indptr[target], self.indptr[target + 1]
        group = int(start + np.searchsorted(self.indices[start:end], source))
        if group == end or self.indices[group] != source:
            return range(0)
        last = self.group_start[group + 1] if group + 1 < len(self.group_start) else len(self.source)
        return range(int(self.group_start[group]), int(last))

    def substitutes(self, edge: int, amount_msat: int) -> list[int]:
        """The parallel edges whose policy an HTLC for this edge also meets (non-strict forwarding)."""

        def fee_msat(edge: int) -> float:
            return float(self.base_msat[edge] + amount_msat * self.ppm[edge] // 1_000_000)

        return [
            other
            for other in self.pair(int(self.source[edge]), int(self.target[edge]))
            if other != edge
            and self.enabled[other]
            and self.minimum_msat[other] <= amount_msat <= self.maximum_msat[other]
            and fee_msat(other) <= fee_msat(edge)
            and self.delta[other] <= self.delta[edge]
        ]

    def _rebuilding(self) -> Work[None]:
        """Rebuild the arrays. The old ones stay in use until the last step."""
        self._is_stale = False
        graph, built = self._graph, copy(self)
        channels, nodes = list(graph.channels.values()), list(graph.nodes.values())
        spent = graph.spent.keys() - graph.splicing
        yield len(channels) // 20
        yield from built._build(channels, nodes, spent)  # noqa: SLF001 - a copy of this one
        missed, is_stale, rebuilt_s = self._missed, self._is_stale, self._rebuilt_s
        vars(self).update(vars(built))
        self._rebuild, self._missed, self._is_stale, self._rebuilt_s = None, [], is_stale, rebuilt_s
        self.version += 1
        for delta in missed:
            self.apply(delta)

    def _build(
        self, channels: list[AnnouncedChannel], nodes: list[AnnouncedNode], spent: set[int]
    ) -> Work[None]:
        """BOLT 7: channels and nodes with compulsory features that we do not know are barred."""
        is_unknown = lru_cache(maxsize=None)(needs_unknown)
        self.node_ids: list[bytes] = []
        self.index: dict[bytes, int] = {}
        barred_nodes = []
        for some in batches(nodes, BATCH):
            for node in some:
                self.index[node.node_id] = len(self.node_ids)
                self.node_ids.append(node.node_id)
                raw = node.announcement
                barred_nodes.append(raw is not None and is_unknown(gossip.node_features(raw)))
            yield 2 * len(some)
        fields, policies, count = np.empty((5, len(channels)), np.int64), bytearray(), 0
        for batch in batches((c for c in channels if c.short_channel_id not in spent), BATCH):
            fields[:, count : count + len(batch)] = (
                [c.short_channel_id for c in batch],
                [self.index[c.node_id_1] for c in batch],
                [self.index[c.node_id_2] for c in batch],
                [c.capacity_sat for c in batch],
                [is_unknown(gossip.channel_features(c.announcement)) for c in batch],
            )
            updates = chain.from_iterable((c.update_1, c.update_2) for c in batch)
            policies += b"".join(
                [_NO_POLICY if raw is None else raw[_POLICY_START:_POLICY_END] for raw in updates]
            )
            count += len(batch)
            yield 3 * len(batch)
        yield from self._arrange(fields[:, :count], np.array(barred_nodes, np.bool_), policies)

    def _arrange(self, fields: Ints, barred_nodes: Bools, policies: bytearray) -> Work[None]:
        """Direction 0 of channel i is row 2i, direction 1 row 2i + 1, until the rows are sorted."""
        ids, one, two, capacity_sat, is_barred = fields
        count, step_us = 2 * len(ids), len(ids) // 20
        source, target = _interleave(one, two), _interleave(two, one)
        by_id = np.argsort(ids)
        rows = _interleave(2 * by_id, 2 * by_id + 1)
        yield step_us
        order = rows
        for column in (source, target):
            # a stable sort; with the rank packed into the key it is several times faster than argsort
            order = order[np.sort(column[order] << 32 | np.arange(count)) & 0xFFFFFFFF]
            yield step_us
        position = np.empty(count, np.int64)
        position[order] = np.arange(count)
        self._ids, self._position = ids[by_id], position[rows]
        self.source, self.target = source[order], target[order]
        yield step_us
        self.short_channel_id = ids[order >> 1]
        self.capacity_msat = capacity_sat[order >> 1] * 1000.0
        self._is_assumed = self.capacity_msat >= UNKNOWN_CAPACITY_SAT * 1000
        # bolt7.channel_announcement.features, bolt7.node_announcement.route
        self._barred = barred_nodes[self.source] | (is_barred[order >> 1] > 0)
        for name in ("delta", "minimum_msat", "maximum_msat", "base_msat", "ppm"):
            yield step_us // 2
            setattr(self, name, np.full(count, 0.0))
        self.enabled = np.zeros(count, np.bool_)
        for start in range(0, count, 10 * BATCH):
            edges = position[start : start + 10 * BATCH]
            self._write(edges, policies[start * _POLICY.itemsize : (start + len(edges)) * _POLICY.itemsize])
            yield len(edges) // 10
        self._group()
        yield step_us

    delta: Floats
    minimum_msat: Floats
    maximum_msat: Floats
    base_msat: Floats
    ppm: Floats

    def _write(self, edges: Ints, policies: bytes | bytearray) -> None:
        rows = np.frombuffer(policies, _POLICY)
        self.delta[edges] = rows["delta"]
        self.minimum_msat[edges] = rows["minimum"]
        self.maximum_msat[edges] = rows["maximum"]
        # if the capacity was not looked up, htlc_maximum_msat is the best estimate
        self.capacity_msat[edges] = np.where(
            self._is_assumed[edges], rows["maximum"], self.capacity_msat[edges]
        )
        self.base_msat[edges] = rows["base"]
        self.ppm[edges] = rows["ppm"]
        self.enabled[edges] = (rows["flags"] & gossip.DISABLE == 0) & ~self._barred[edges]

    def _group(self) -> None:
        """Rows of a sparse matrix: for each target its sources, parallel edges taken together."""
        source, target = self.source, self.target
        first = np.ones(len(source), np.bool_)
        first[1:] = (source[1:] != source[:-1]) | (target[1:] != target[:-1])
        self.group_start = np.flatnonzero(first)
        self.indices = source[self.group_start].astype(np.int32)
        rows = np.bincount(target[self.group_start], minlength=len(self.node_ids))
        self.indptr = np.concatenate([[0], np.cumsum(rows)]).astype(np.int32)


def needs_unknown(features: bytes) -> bool:
    """Whether these feature bits require a feature that we do not know."""
    return bool(Features.from_bytes(features).unknown_even(_KNOWN))


def _interleave(even: Ints, odd: Ints) -> Ints:
    return np.column_stack((even, odd)).ravel()
