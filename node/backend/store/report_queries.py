"""The queries of `profit` and `recent`, which add rows up in the database. They work on both engines."""
# ruff: noqa: S608 - the statements are made of constants

from typing import NamedTuple

from node.backend.store.tables import (
    BALANCE_SAMPLES,
    CHANNEL_UPTIME,
    FORWARD_SEGMENTS,
    SHORT_CHANNEL_IDS,
    BalanceSampleRow,
    RowQuery,
)


class ForwardSums(NamedTuple):
    """As `SegmentSumsRow`, without the segment."""

    short_channel_id: int
    forwards_in: int = 0
    in_msat: int = 0
    assisted_msat: int = 0
    forwards_out: int = 0
    out_msat: int = 0
    earned_msat: int = 0
    liquidity_failures: int = 0
    liquidity_failed_msat: int = 0


class RebalanceSums(NamedTuple):
    channel: bytes
    amount_msat: int
    fee_msat: int


class TimeRange(NamedTuple):
    first_us: int | None
    last_us: int | None


class NumberRow(NamedTuple):
    number: int


class SecondCount(NamedTuple):
    time_s: int
    entries: int


def _sum(term: str) -> str:
    return f"CAST(SUM({term}) AS BIGINT)"  # PostgreSQL's would be a decimal


_ENDED_US = "(CASE WHEN ended_us > 0 THEN ended_us ELSE number END)"
_OF_NUMBERS = "number > ? AND number <= ?"
_OF_PERIOD = f"{_OF_NUMBERS} AND {_ENDED_US} >= ? AND {_ENDED_US} < ?"
_FEES = _sum("in_msat - out_msat")
_FORWARD_TABLES = ("forwarded", "not_forwarded")

# Of a range of numbers and of times. `+ 0` keeps SQLite from scanning a channel's whole index to save a sort.
FORWARD_SUMS = tuple(
    RowQuery(ForwardSums, f"SELECT {channel} + 0, {sums} FROM {table} WHERE {_OF_PERIOD}{more} GROUP BY 1")
    for channel, sums, table, more in (
        ("in_channel", f"COUNT(*), {_sum('in_msat')}, {_FEES}, 0, 0, 0, 0, 0", "forwarded", ""),
        ("out_channel", f"0, 0, 0, COUNT(*), {_sum('out_msat')}, {_FEES}, 0, 0", "forwarded", ""),
        (
            "out_channel",
            f"0, 0, 0, 0, 0, 0, COUNT(*), {_sum('out_msat')}",
            "not_forwarded",
            " AND lacks_liquidity = 1",
        ),
    )
)
FORWARD_TIMES = tuple(
    RowQuery(TimeRange, f"SELECT MIN({_ENDED_US}), MAX({_ENDED_US}) FROM {table} WHERE {_OF_NUMBERS}")
    for table in _FORWARD_TABLES
)
NTH_FORWARD_AFTER = tuple(
    RowQuery(NumberRow, f"SELECT number FROM {table} WHERE number > ? ORDER BY number LIMIT 1 OFFSET ?")
    for table in _FORWARD_TABLES
)
NEWEST_SEGMENT = FORWARD_SEGMENTS.query("ORDER BY last_number DESC LIMIT 1")
SEGMENTS_OF_PERIOD = FORWARD_SEGMENTS.query(
    "WHERE last_number <= ? AND last_us >= ? AND first_us < ? ORDER BY last_number"
)
SUMS_OF_SEGMENTS = RowQuery(
    ForwardSums,
    f"SELECT short_channel_id, {', '.join(map(_sum, ForwardSums._fields[1:]))} FROM segment_sums "
    "WHERE last_number > ? AND last_number <= ? GROUP BY short_channel_id",
)
DELETE_LATER_SUMS = "DELETE FROM segment_sums WHERE last_number > ?"
REBALANCE_SUMS = RowQuery(
    RebalanceSums,
    f"SELECT channel, {_sum('amount_msat')}, {_sum('fee_msat')} FROM rebalances "
    "WHERE ended_us >= ? AND ended_us < ? GROUP BY channel",
)

OPEN_CHANNEL_UPTIME = CHANNEL_UPTIME.query("WHERE closed = 0")
CLOSED_CHANNEL_UPTIME = CHANNEL_UPTIME.query("WHERE closed = 1 AND key_index > ? ORDER BY key_index LIMIT ?")
CHANNEL_OF_SHORT_ID = SHORT_CHANNEL_IDS.query("WHERE short_channel_id = ?")
SHORT_IDS_AFTER = SHORT_CHANNEL_IDS.query("WHERE short_channel_id > ? ORDER BY short_channel_id LIMIT ?")
# Each channel's last sample before an hour: one lookup a channel, however many samples there are.
BALANCES_BEFORE = RowQuery(
    BalanceSampleRow,
    f"SELECT {', '.join(f'sample.{column}' for column in BALANCE_SAMPLES.columns)} FROM ("
    "SELECT key_index, (SELECT MAX(hour) FROM balance_samples WHERE key_index = channel_uptime.key_index AND hour < ?) "
    "AS hour FROM channel_uptime ORDER BY key_index LIMIT 1000000000"  # neither engine merges it into the join
    ") AS newest JOIN balance_samples AS sample ON sample.key_index = newest.key_index AND sample.hour = newest.hour",
)
DELETE_BALANCE_SAMPLES = "DELETE FROM balance_samples WHERE key_index = ?"


def _per_second(table: str, number: str, time_us: str, condition: str = "") -> RowQuery[SecondCount]:
    where = f"{number} > ? AND {number} > 0{condition}"
    return RowQuery(
        SecondCount, f"SELECT {time_us} / 1000000, COUNT(*) FROM {table} WHERE {where} GROUP BY 1"
    )


SETTLED_PER_SECOND = (
    _per_second("forwarded", "number", _ENDED_US),
    _per_second("payments", "turn", "turn", " AND running + 0 = 0 AND settled + 0 = 1 AND made + 0 > 0"),
    _per_second("invoices", "paid", "paid"),
)
FAILED_PER_SECOND = (
    _per_second("not_forwarded", "number", _ENDED_US),
    _per_second("payments", "turn", "turn", " AND running + 0 = 0 AND settled + 0 = 0 AND made + 0 > 0"),
)
