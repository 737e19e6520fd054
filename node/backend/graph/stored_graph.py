"""Builds the graph from its rows. A standby does that in advance, and then reads only what has changed."""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from functools import partial

from node.backend.store.gossip_changes import GossipChanges, GossipMark, keys_unless_counted, read_changes
from node.backend.store.store import StoreUnavailable
from node.backend.store.tables import GOSSIP_IN_ORDER, GossipRow, RowReader
from node.gossip import raw as gossip
from node.gossip.graph import ChannelAdded, ChannelUpdated, NetworkGraph, NodeAnnounced
from node.gossip.validation import MAX_FUTURE_S
from node.runtime.runtime import Runtime

CHANNEL, UPDATE, NODE = 0, 1, 2  # the kinds of rows
REFRESH_S = 30.0
ROWS_PER_YIELD = 1_000
LANE = "stored graph"


class StoredGraph:
    def __init__(self, chain_hash: bytes, node_id: bytes) -> None:
        self.graph = NetworkGraph(chain_hash)
        self._node_id = node_id
        self._mark: GossipMark | None = None  # up to which every row has been applied

    def load(self, store: RowReader, now_s: float) -> None:
        """As the leader, so nothing changes meanwhile."""
        if self._mark is None:
            self.graph = NetworkGraph(self.graph.chain_hash)
            self._apply(GOSSIP_IN_ORDER.read(store), now_s)
            return
        self._apply(self._begin(read_changes(store, self._mark)), now_s)
        self._keep_only(keys_unless_counted(store, CHANNEL, len(self.graph.channels)))

    async def follow(self, runtime: Runtime, reader: RowReader) -> None:
        """On PostgreSQL. It may be cancelled anywhere, since applying a row twice changes nothing."""
        while True:
            with suppress(StoreUnavailable):
                changes = await runtime.run_blocking(LANE, partial(read_changes, reader, self._mark))
                rows = self._begin(changes)
                for start in range(0, len(rows), ROWS_PER_YIELD):
                    self._apply(rows[start : start + ROWS_PER_YIELD], runtime.now())
                    await asyncio.sleep(0)
                self._mark = changes.mark
                rows.clear()
                read_keys = partial(keys_unless_counted, reader, CHANNEL, len(self.graph.channels))
                self._keep_only(await runtime.run_blocking(LANE, read_keys))
            await asyncio.sleep(REFRESH_S)

    def _begin(self, changes: GossipChanges) -> list[GossipRow]:
        if changes.is_whole:
            self.graph, self._mark = NetworkGraph(self.graph.chain_hash), None
        return changes.rows

    def _keep_only(self, keys: list[bytes] | None) -> None:
        if keys is not None:
            for short_channel_id in self.graph.channels.keys() - map(int.from_bytes, keys):
                self.graph.remove_channel(short_channel_id)

    def _apply(self, rows: Iterable[GossipRow], now_s: float) -> None:
        """Channels first, then their updates, then nodes."""
        latest_s = now_s + MAX_FUTURE_S
        for kind, _, number, raw in rows:
            if kind == CHANNEL:
                self.graph.apply(ChannelAdded(raw, number))
            elif kind <= NODE and not self._is_ours_from_the_future(raw, latest_s, is_update=kind == UPDATE):
                self.graph.apply(ChannelUpdated(raw) if kind == UPDATE else NodeAnnounced(raw))

    def _is_ours_from_the_future(self, raw: bytes, latest_s: float, *, is_update: bool) -> bool:
        """Signed under a wrong clock. Peers refuse it and every later one, so the announcer must begin again."""
        if not is_update:
            return gossip.node_timestamp(raw) > latest_s and gossip.node_id(raw) == self._node_id
        if gossip.update_timestamp(raw) <= latest_s:
            return False
        channel = self.graph.channels.get(int.from_bytes(gossip.update_channel(raw)))
        ends = () if channel is None else (channel.node_id_1, channel.node_id_2)
        return bool(ends) and ends[gossip.update_direction(raw)] == self._node_id
