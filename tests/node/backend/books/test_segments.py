"""Sums of forwards by channel equal those of the single rows, for any period and on both databases."""

import random
from collections import Counter, defaultdict

import pytest
from backend_bench import START_S, Bench

from node.backend.books import books, segments
from node.backend.books.segments import Period
from node.backend.store import report_queries
from node.backend.store.sqlite_store import SqliteStore
from node.backend.store.tables import FORWARD_SEGMENTS, RowQuery

CHANNELS = [(900_000 << 40) + number for number in range(4)]


def counted(forwards, period):
    sums = defaultdict(Counter)
    for time_s, incoming, outgoing, msat, fee_msat, outcome in forwards:
        if not period.since_us <= time_s * 1_000_000 < period.until_us:
            continue
        if outcome == "settled":
            sums[incoming].update(forwards_in=1, in_msat=msat + fee_msat, assisted_msat=fee_msat)
            sums[outgoing].update(forwards_out=1, out_msat=msat, earned_msat=fee_msat)
        elif outcome == "no liquidity":
            sums[outgoing].update(liquidity_failures=1, liquidity_failed_msat=msat)
    return sums


async def summed(bench, period):
    rows = await bench.backend.segments.sums(period)
    return {key: Counter(row._asdict()) - Counter(short_channel_id=key) for key, row in rows.items()}


async def add_forwards(bench, draw, count):
    forwards, accounts = [], bench.backend.books
    for number in range(count):
        bench.runtime.time_s += (
            -5_000 if number == count // 2 else draw.randrange(100)
        )  # the clock is set back
        time_s, ends = bench.runtime.time_s, draw.sample(CHANNELS, 2)
        msat, fee_msat = draw.randrange(1, 10**12), draw.randrange(1, 10**6)
        outcome = draw.choice(("settled", "settled", "no liquidity", "other"))
        if outcome == "settled":
            accounts.forwarded(*ends, msat + fee_msat, msat, time_s)
        else:
            accounts.forward_failed(
                *ends, msat + fee_msat, msat, time_s, "x", lacks_liquidity=outcome != "other"
            )
        forwards.append((time_s, *ends, msat, fee_msat, outcome))
    await bench.settle()
    return forwards


async def written(bench):
    bench.backend.segments.on_tick()
    await bench.until(bench.backend.segments._task.done)
    return len(FORWARD_SEGMENTS.all.read(bench.backend.store))


async def test_any_period_has_the_sums_of_its_forwards(chain, place, tmp_path, monkeypatch):
    monkeypatch.setattr(segments, "SEGMENT_FORWARDS", 10)
    monkeypatch.setattr(segments, "SEGMENTS_AT_ONCE", 3)
    bench, draw = await Bench(tmp_path / "node", chain).start(place.open()), random.Random(2)
    forwards = await add_forwards(bench, draw, 300)
    bounds_us = [
        [int(draw.choice(forwards)[0] * 1_000_000) + draw.randrange(2) for _ in "ab"] for _ in range(8)
    ]
    periods = [Period(), Period(0, int(START_S - 10**6)), *(Period(*sorted(pair)) for pair in bounds_us)]
    for is_summed in (False, True):  # first as in a database that has just been upgraded
        for period in periods:
            assert await summed(bench, period) == counted(forwards, period), is_summed
        if not is_summed:
            assert await written(bench) >= 15
            await bench.drop()
            await bench.start(place.open())
            forwards += await add_forwards(bench, draw, 25)
    await bench.drop()


async def test_failures_still_count_when_their_rows_are_overwritten(chain, tmp_path, monkeypatch):
    monkeypatch.setattr(segments, "SEGMENT_FORWARDS", 4)
    monkeypatch.setattr(books, "MAX_FAILED_FORWARDS", 20)
    bench, draw, forwards = await Bench(tmp_path / "node", chain).start(), random.Random(3), []
    for _ in range(10):
        forwards += await add_forwards(bench, draw, 12)
        await written(bench)
    assert await summed(bench, Period()) == counted(forwards, Period())
    await bench.drop()


def queries():
    for name, value in vars(report_queries).items():
        for query in value if isinstance(value, tuple) else [value]:
            if isinstance(query, RowQuery):
                yield pytest.param(query.sql, id=name)


@pytest.mark.parametrize("sql", list(queries()))
def test_no_query_scans_a_table_that_grows_with_payments(sql, tmp_path):
    store = SqliteStore(tmp_path / "node.sqlite")
    plan = [row[-1].split() for row in store.rows(f"EXPLAIN QUERY PLAN {sql}", (1,) * sql.count("?"))]
    store.close()
    scanned = {words[1] for words in plan if words[0] == "SCAN"}
    assert scanned <= {"channel_uptime", "newest", "forward_segments"}, plan
