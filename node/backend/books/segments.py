"""Sums up the forwarding history by channel, in segments of a fixed number of forwards (decision 82).

A segment is written once, when it is full, so a forward costs nothing extra. A period's sums are those of the
segments within it, and of the single forwards at its two ends.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from node.backend.books.totals import DailyTotals
from node.backend.store.bulk import Statement
from node.backend.store.journal import Journal
from node.backend.store.report_queries import (
    DELETE_LATER_SUMS,
    FORWARD_SUMS,
    FORWARD_TIMES,
    NEWEST_SEGMENT,
    NTH_FORWARD_AFTER,
    SEGMENTS_OF_PERIOD,
    SUMS_OF_SEGMENTS,
    ForwardSums,
)
from node.backend.store.store import Store, StoreUnavailable
from node.backend.store.tables import FORWARD_SEGMENTS, LAST, SEGMENT_SUMS, RowReader, SegmentRow, only
from node.runtime.batched_iteration import CHUNK_SIZE, in_batches
from node.runtime.runtime import Runtime

# Other reports wait for each query, so these keep one within some 20 ms.
SEGMENT_FORWARDS = 10_000  # settled or failed, whichever are more
SEGMENTS_AT_ONCE = 20


class Period(NamedTuple):
    """Microseconds since 1970, from `since_us` to just before `until_us`."""

    since_us: int = 0
    until_us: int = LAST


def segment_end(after: int, store: RowReader) -> int | None:
    """The last number of the segment that follows `after`; None if that is not full."""
    rows = (row for query in NTH_FORWARD_AFTER for row in query.read(store, after, SEGMENT_FORWARDS - 1))
    return min((row.number for row in rows), default=None)


def next_segment(after: int, store: RowReader) -> tuple[int, list[Statement]] | None:
    """Its last number and its rows, which may take several transactions; None if it is not full."""
    if (last := segment_end(after, store)) is None:
        return None
    ranges = [row for query in FORWARD_TIMES for row in query.read(store, after, last)]
    times_us = [time_us for row in ranges for time_us in row if time_us is not None]
    sums = _add_rows({}, _scan(after, last, Period(), store))
    return last, [
        (DELETE_LATER_SUMS, (after,)),  # of a segment that a crash cut short
        *((SEGMENT_SUMS.put, (last, *row)) for row in sums.values()),
        (FORWARD_SEGMENTS.put, SegmentRow(last, after, min(times_us), max(times_us))),
    ]


class ForwardSegments:
    def __init__(self, runtime: Runtime, journal: Journal, totals: DailyTotals) -> None:
        self._runtime = runtime
        self._journal = journal
        self._totals = totals
        self._last_number = 0  # of the newest segment
        self._due_count = 0  # look for a full segment once so many forwards have ended
        self._task: asyncio.Task[None] | None = None

    def load(self, store: Store) -> None:
        """After the daily totals."""
        newest = only(NEWEST_SEGMENT.read(store))
        self._last_number = 0 if newest is None else newest.last_number
        if segment_end(self._last_number, store) is None:
            self._wait_for_more()

    def on_tick(self) -> None:
        if self._ended_count >= self._due_count and (self._task is None or self._task.done()):
            self._task = self._runtime.spawn(self._catch_up(), "forward segments")

    def stop(self) -> None:
        self._due_count = LAST
        if self._task is not None:
            self._task.cancel()

    @property
    def _ended_count(self) -> int:
        totals = self._totals.sum
        return totals.forwarded + totals.not_forwarded

    def _wait_for_more(self) -> None:
        self._due_count = self._ended_count + max(1, SEGMENT_FORWARDS // 4)

    async def _catch_up(self) -> None:
        with suppress(StoreUnavailable):  # the next tick tries again
            while segment := await self._journal.read(partial(next_segment, self._last_number)):
                last, statements = segment
                async for batch in in_batches(statements, CHUNK_SIZE):
                    for sql, row in batch:
                        self._journal.write(sql, *row)
                    await self._journal.stored()
                self._last_number = last
            self._wait_for_more()

    async def sums(self, period: Period) -> dict[int, ForwardSums]:
        """By short channel id. Raises what `Store.rows` raises."""
        after, sums = self._last_number, dict[int, ForwardSums]()

        async def add(query: Callable[[RowReader], list[ForwardSums]]) -> None:
            async for rows in in_batches(await self._journal.read(query), CHUNK_SIZE):
                _add_rows(sums, rows)

        segments = await self._journal.read(lambda store: SEGMENTS_OF_PERIOD.read(store, after, *period))
        for query in _queries(segments, period):
            await add(query)
        while after < LAST:  # one round, unless the segments of an older database are still being written
            last = await self._journal.read(partial(segment_end, after)) or LAST
            await add(partial(_scan, after, last, period))
            after = last
        return sums


def _queries(
    segments: Sequence[SegmentRow], period: Period
) -> Iterator[Callable[[RowReader], list[ForwardSums]]]:
    """One for each segment that the period cuts, and for each group of adjacent ones within it."""
    groups: list[list[SegmentRow]] = []
    for segment in segments:
        if segment.first_us < period.since_us or segment.last_us >= period.until_us:
            yield partial(_scan, segment.after_number, segment.last_number, period)
        elif (
            groups
            and len(groups[-1]) < SEGMENTS_AT_ONCE
            and groups[-1][-1].last_number == segment.after_number
        ):
            groups[-1].append(segment)
        else:
            groups.append([segment])
    yield from (partial(_stored_sums, group[0].after_number, group[-1].last_number) for group in groups)


def _stored_sums(after: int, last: int, store: RowReader) -> list[ForwardSums]:
    return SUMS_OF_SEGMENTS.read(store, after, last)


def _scan(after: int, last: int, period: Period, store: RowReader) -> list[ForwardSums]:
    return [row for query in FORWARD_SUMS for row in query.read(store, after, last, *period)]


def _add_rows(sums: dict[int, ForwardSums], rows: Iterable[ForwardSums]) -> dict[int, ForwardSums]:
    for row in rows:
        channel = row.short_channel_id
        known = sums.get(channel)
        sums[channel] = row if known is None else ForwardSums(channel, *map(int.__add__, known[1:], row[1:]))
    return sums
