"""A query with a condition never reads or sorts a whole table that grows with the node's history."""

import re

import pytest

from node.backend.store import tables
from node.backend.store.sqlite_store import SqliteStore

HISTORY = ("invoices", "payments", "forwarded", "not_forwarded", "offers", "refunds", "labels")


def queries():
    for name, value in vars(tables).items():
        parts = vars(value).values() if isinstance(value, tables.PagedQuery) else [value]
        for query in parts:
            if isinstance(query, tables.RowQuery) and any(
                f"FROM {each} WHERE" in query.sql for each in HISTORY
            ):
                yield pytest.param(query.sql, id=name)


@pytest.mark.parametrize("sql", list(queries()))
def test_a_query_searches_an_index(sql, tmp_path):
    store = SqliteStore(tmp_path / "node.sqlite")
    plan = [row[-1] for row in store.rows(f"EXPLAIN QUERY PLAN {sql}", (1,) * sql.count("?"))]
    store.close()
    assert [step.split()[0] for step in plan] == ["SEARCH"], plan
    if re.search(r"WHERE (?!made|number)\w+ [=>] [01?] AND", sql):
        assert not re.search(r"INDEX \w+_made |PRIMARY KEY", plan[0]), "a filter has an index of its own"


def test_the_closed_channels_of_a_peer_are_found_by_an_index(tmp_path):
    store = SqliteStore(tmp_path / "node.sqlite")
    plan = [row[-1] for row in store.rows(f"EXPLAIN QUERY PLAN {tables.CLOSED_WITH_PEER.sql}", (1, 1, 1))]
    store.close()
    assert any("closed_channels_peer" in step for step in plan), plan
    assert not any(step.startswith("SCAN") for step in plan), plan
