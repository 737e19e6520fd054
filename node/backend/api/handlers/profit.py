"""API handlers: what each channel earns and costs, recent activity, and the aliases of nodes."""

import math
from collections import Counter
from collections.abc import Sequence
from functools import partial

from msgspec import msgpack

from node.accounting.observation import Span
from node.backend.api import arguments
from node.backend.api.chunked import CHUNK_SIZE, collect
from node.backend.api.handlers.accounting import LedgerReader
from node.backend.api.handlers.graph import alias_of
from node.backend.api.profit_report import Observations, ProfitReportBuilder
from node.backend.books import capital
from node.backend.books.profit import ProfitTally
from node.backend.books.segments import Period
from node.backend.books.sequence_numbers import PER_S
from node.backend.books.totals import DAY_S
from node.backend.link.traffic import KEPT_SAMPLES
from node.backend.peers.uptime import ChannelSpan
from node.backend.store.report_queries import (
    BALANCES_BEFORE,
    CHANNEL_OF_SHORT_ID,
    CLOSED_CHANNEL_UPTIME,
    FAILED_PER_SECOND,
    REBALANCE_SUMS,
    SETTLED_PER_SECOND,
    SHORT_IDS_AFTER,
    SecondCount,
)
from node.backend.store.store import StoreUnavailable
from node.backend.store.tables import LAST, BalanceSampleRow, RowQuery, RowReader
from node.errors import Invalid, Refused
from node.runtime.batched_iteration import in_batches, one_by_one
from node.schema.profit import MAX_NAMES, Names, NodeName, ProfitReport, RecentActivity
from node.wire.ids import NodeId

DEFAULT_PERIOD_S = 30 * DAY_S


class ProfitHandlers(LedgerReader):
    async def profit(self, *, since_s: float | None, until_s: float | None) -> ProfitReport:
        node, end_s = self._node, math.inf if until_s is None else until_s
        if since_s is None:
            since_s = max(0.0, min(end_s, node.runtime.now()) - DEFAULT_PERIOD_S)
        if not since_s < end_s:
            raise Invalid(f"until_s: {end_s:.0f} is not after since_s, {since_s:.0f}; give a later time")
        observations = await self._observations(since_s, end_s)
        live = self._live_channels()
        channels = await self._read_closed_channels() | live
        tally, states = ProfitTally(), [channel async for channel, _ in one_by_one(channels.values())]
        await tally.add_channels(states, await self._all(SHORT_IDS_AFTER))
        period = Period(*(math.ceil(min(time_s * PER_S, LAST)) for time_s in (since_s, end_s)))
        await tally.add_forwards((await node.segments.sums(period)).values())
        await tally.add_rebalances(await self._read(lambda store: REBALANCE_SUMS.read(store, *period)))
        ledger_error = None
        try:
            _, entries = await self._on_chain(channels, of_channels=True)
        except StoreUnavailable:
            raise
        except Refused as error:  # bitcoind is away, and the other figures do not need it
            ledger_error = str(error)
        else:
            await tally.add_ledger(entries, since_s, end_s)
        builder = ProfitReportBuilder(node, since_s, end_s, tally, observations)
        async for batch in in_batches(channels.values(), CHUNK_SIZE):
            for channel, key_index in batch:
                builder.add(channel, key_index)
        return await builder.report(until_s, ledger_error)

    async def _observations(self, since_s: float, until_s: float) -> Observations:
        recorder = self._node.uptime
        channels = dict(recorder.open_channels)  # first, so that one which closes meanwhile is not missed
        await recorder.stored()
        spans, observed_s = recorder.clock.spans(since_s, until_s), recorder.read()
        rows = await self._all(CLOSED_CHANNEL_UPTIME)
        channels |= await collect((row.key_index, msgpack.decode(row.data, type=ChannelSpan)) for row in rows)
        if not spans:
            return Observations(observed_s, spans, Span(0.0, 0.0), channels, {}, {})
        first, end = capital.whole_hours(Span(spans[0].start_s, spans[-1].end_s), observed_s)
        hours = Span(first * capital.HOUR_S, min(end * capital.HOUR_S, observed_s))
        before, last = [await self._read(partial(_balances_before, hour)) for hour in (first, end)]
        return Observations(observed_s, spans, hours, channels, before, last)

    async def recent(self) -> RecentActivity:
        time_s = self._node.runtime.now()
        seconds = range(int(time_s) - KEPT_SAMPLES + 1, int(time_s) + 1)
        settled = await self._read(partial(_per_second, SETTLED_PER_SECOND, seconds))
        failed = await self._read(partial(_per_second, FAILED_PER_SECOND, seconds))
        traffic = self._node.traffic.bytes_per_s
        return {
            "time_s": time_s,
            "settled": settled,
            "failed": failed,
            "frontends": [{"id": name, "bytes_per_s": list(samples)} for name, samples in traffic.items()],
        }

    async def names(self, *, node_ids: Sequence[str], short_channel_ids: Sequence[str]) -> Names:
        for field, given in (("node_ids", node_ids), ("short_channel_ids", short_channel_ids)):
            if len(given) > MAX_NAMES:
                raise Invalid(f"{field}: has {len(given)} entries; give at most {MAX_NAMES}")
        nodes = await collect(self._name(arguments.node_id(text)) for text in dict.fromkeys(node_ids))
        short_ids = {
            text: arguments.short_channel_id(text, "short_channel_ids") for text in short_channel_ids
        }
        live = self._node.channels.summary.by_short_id
        peers = {short_id: live[short_id].node_id for short_id in short_ids.values() if short_id in live}
        async for batch in in_batches(sorted(set(short_ids.values()) - peers.keys()), CHUNK_SIZE):
            peers |= await self._read(partial(_former_peers, batch))
        channels = [(text, peers[short_id]) for text, short_id in short_ids.items() if short_id in peers]
        return {
            "nodes": nodes,
            "channels": [{"short_channel_id": text, **self._name(peer)} for text, peer in channels],
        }

    def _name(self, node_id: NodeId) -> NodeName:
        return {"node_id": node_id.hex(), "alias": alias_of(self._node.graph.nodes.get(node_id))}


def _balances_before(hour: int, store: RowReader) -> dict[int, BalanceSampleRow]:
    return {row.key_index: row for row in BALANCES_BEFORE.read(store, hour)}


def _former_peers(short_ids: Sequence[int], store: RowReader) -> dict[int, NodeId]:
    rows = (row for short_id in short_ids for row in CHANNEL_OF_SHORT_ID.read(store, short_id))
    return {row.short_channel_id: row.node_id for row in rows}


def _per_second(queries: Sequence[RowQuery[SecondCount]], seconds: range, store: RowReader) -> list[int]:
    counts = Counter[int]()
    for query in queries:
        counts.update(dict(query.read(store, seconds.start * PER_S - 1)))
    return [counts[second] for second in seconds]
