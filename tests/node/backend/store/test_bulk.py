"""Rows that are regrouped and combined leave a database as they would one by one."""

import random

from node.backend.store.bulk import MAX_ROWS, combined, grouped
from node.backend.store.tables import DELETE_EXPIRED_ONIONS, META, PARTS, SEEN_ONIONS


def test_rows_of_one_table_come_together_and_keep_their_order():
    rows = [(META.put, ("a", b"")), (PARTS.delete, (b"", 1)), (META.put, ("b", b"")), (META.delete, ("a",))]
    rows += [(PARTS.delete, (b"", 2)), (META.put, ("a", b"again"))]

    assert grouped(rows) == [
        (META.put, [("a", b""), ("b", b"")]),
        (PARTS.delete, [(b"", 1), (b"", 2)]),
        (META.delete, [("a",)]),
        (META.put, [("a", b"again")]),
    ]


def test_nothing_moves_past_a_statement_that_may_read_other_tables():
    reading = "DELETE FROM labels WHERE label IN (SELECT key FROM meta)"
    rows = [(META.put, ("a", b"")), (reading, ()), (META.put, ("b", b"")), (reading, ())]

    assert grouped(rows) == [(sql, [row]) for sql, row in rows]


def test_many_rows_take_few_statements():
    rows = [(b"channel", number) for number in range(2 * MAX_ROWS + 1)]

    assert len(list(combined([(PARTS.delete, rows)]))) == 3


def test_both_databases_end_up_as_after_one_row_at_a_time(place):
    draw, parts, onions, rows = random.Random(1), {}, {}, []
    for value in range(600):
        key = bytes([draw.randrange(3)]), draw.randrange(40)
        if value // 50 % 3 == 2:
            rows.append((PARTS.delete, key))
            parts.pop(key, None)
        else:
            parts[key] = (*key, b"hash", value)
            rows.append((PARTS.put, parts[key]))
        onion = draw.randrange(9), draw.randrange(9), -value, value
        rows.append((SEEN_ONIONS.add, onion))
        onions.setdefault(onion[:2], onion)
        if value % 190 == 0:
            rows.append((DELETE_EXPIRED_ONIONS, (5,)))
            onions = {key: onion for key, onion in onions.items() if key[0] >= 5}
    rows += [(PARTS.put, parts.setdefault((b"last", 0), (b"last", 0, b"", 0)))]
    store = place.open()
    try:
        store.commit(grouped(rows))

        assert sorted(PARTS.all.read(store)) == sorted(parts.values())
        assert sorted(SEEN_ONIONS.all.read(store)) == sorted(onions.values())
    finally:
        store.close()
