"""Combines single-row SQL statements into multi-row ones.

Each statement costs the store's thread two turns at the interpreter lock, and PostgreSQL a message to parse and answer.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import chain

from node.backend.store.store import Statements
from node.backend.store.tables import TABLES, Parameters

Statement = tuple[str, Parameters]

MAX_ROWS = 16  # in one statement; both databases keep a prepared statement for each number up to it
MAX_KNOWN = 1_024  # statements

_TABLE = re.compile(r"\s*(?:INSERT INTO|DELETE FROM) (\w+)(?!.*\bSELECT\b)", re.DOTALL)
_PUTS = {table.put: table for table in TABLES.values()}
_ADDS = frozenset(table.add for table in TABLES.values())
_DELETES = frozenset(table.delete for table in TABLES.values())


def grouped(statements: Iterable[Statement]) -> Statements:
    """Group equal statements into runs. Each table's rows keep their order; no table refers to another."""
    runs: list[tuple[str, list[Parameters]]] = []
    last: dict[str | None, tuple[str, list[Parameters]]] = {}  # by table
    for sql, row in statements:
        table = _table_of(sql)
        run = last.get(table)
        if run is not None and run[0] == sql:
            run[1].append(row)
            continue
        if table is None or None in last:  # it may read or change any table: nothing moves past it
            last.clear()
        last[table] = run = sql, [row]
        runs.append(run)
    return runs


def combined(statements: Statements) -> Iterator[Statement]:
    """Statements that do the same, each for up to MAX_ROWS rows."""
    for sql, rows in statements:
        if len(rows) == 1 or not (sql in _PUTS or sql in _ADDS or sql in _DELETES):
            yield from ((sql, row) for row in rows)
            continue
        for start in range(0, len(rows), MAX_ROWS):
            some = rows[start : start + MAX_ROWS]
            if _repeats_a_key(sql, some):
                yield from ((sql, row) for row in some)
            else:
                yield _multi_row_sql(sql, len(some)), tuple(chain.from_iterable(some))


def _repeats_a_key(sql: str, rows: Sequence[Parameters]) -> bool:
    """PostgreSQL refuses to update a row twice in one statement."""
    table = _PUTS.get(sql)
    return table is not None and len({row[: table.keys] for row in rows}) < len(rows)


@lru_cache(maxsize=MAX_KNOWN)
def _table_of(sql: str) -> str | None:
    """The one table that it concerns, if that is plain to see."""
    found = _TABLE.match(sql)
    return None if found is None else found[1]


@lru_cache(maxsize=MAX_KNOWN)
def _multi_row_sql(sql: str, count: int) -> str:
    if sql in _DELETES:
        head, key = sql.split(" WHERE ")
        return f"{head} WHERE {' OR '.join([f'({key})'] * count)}"
    head, rest = sql.split(" VALUES ")
    values, conflict = rest.split(" ON CONFLICT ")
    return f"{head} VALUES {', '.join([values] * count)} ON CONFLICT {conflict}"
