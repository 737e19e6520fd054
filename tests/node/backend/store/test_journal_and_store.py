"""Nothing leaves before it is durable, and one file has one owner."""

import asyncio
import os
import sqlite3
from functools import partial
from pathlib import Path

import pytest

from node.backend.store import tables
from node.backend.store.journal import VALUES_PER_YIELD, Journal
from node.backend.store.sqlite_store import SqliteStore
from node.backend.store.store import SCHEMA_VERSION, StoreUnavailable
from node.backend.store.tables import META, TABLES
from node.errors import FatalError, Refused


class InlineRuntime:
    """Blocking work happens at once, or, while `gate` is closed, once it opens."""

    def __init__(self) -> None:
        self.gate = asyncio.Event()
        self.gate.set()

    def monotonic(self):
        return 0.0

    async def run_blocking(self, lane, work):
        await self.gate.wait()
        return work()


class Recorder:
    """A store that writes down what it is asked to commit."""

    def __init__(self) -> None:
        self.log: list = []
        self.fail = False
        self.away = 0
        self.leading = [True]
        self.is_lease_in_doubt = False

    def commit(self, statements) -> None:
        if self.fail:
            raise sqlite3.OperationalError("disk I/O error")
        if self.away:
            self.away -= 1
            raise StoreUnavailable("the database is away")
        self.log.append([(sql, list(rows)) for sql, rows in statements])

    def leads(self) -> bool:
        return self.leading.pop(0) if len(self.leading) > 1 else self.leading[0]


class Value:
    def __init__(self, text: str) -> None:
        self.text = text

    def statement(self):
        return partial(self.made, self.text)

    def made(self, text):
        return "PUT", (text,)


@pytest.fixture
async def journal():
    runtime, store = InlineRuntime(), Recorder()
    journal = Journal(runtime, store)
    task = asyncio.create_task(journal.run())
    yield journal, store, runtime
    task.cancel()


async def test_many_values_and_outputs_leave_others_their_turns(journal) -> None:
    """What changes between two turns is in the next transaction, and not in this one."""
    journal, store, _ = journal
    values = [Value("before") for _ in range(3 * VALUES_PER_YIELD)]
    turns, told = [0], []
    for value in values:
        journal.store(value)
        journal.send(lambda: told.append(turns[0]))

    async def others() -> None:
        await asyncio.sleep(0)
        values[-1].text = "after"
        journal.store(values[-1])
        while len(told) < len(values):
            turns[0] += 1
            await asyncio.sleep(0)

    await asyncio.gather(others(), journal.settled())

    assert store.log == [[("PUT", [("before",)] * len(values))], [("PUT", [("after",)])]]
    assert told[0] >= 2
    assert told[-1] > told[0]


async def test_store_then_send_then_publish_then_reply(journal) -> None:
    journal, store, _ = journal
    for name in ("reply", "publish", "send"):
        getattr(journal, name)(lambda name=name: store.log.append(name))
    journal.write("INSERT", 1)

    await journal.settled()

    assert store.log == [[("INSERT", [(1,)])], "send", "publish", "reply"]


async def test_what_is_decided_while_a_commit_runs_shares_the_next_one(journal) -> None:
    journal, store, runtime = journal
    value = Value("first")
    journal.store(value)
    runtime.gate.clear()
    await asyncio.sleep(0)  # the first transaction is on its way to the disk
    for number in range(3):
        value.text = f"change {number}"
        journal.store(value)
        journal.write("INSERT", number)
    runtime.gate.set()

    await journal.settled()

    assert store.log == [[("PUT", [("first",)])], [("INSERT", [(0,), (1,), (2,)]), ("PUT", [("change 2",)])]]


async def test_rows_keep_the_order_in_which_they_were_decided(journal) -> None:
    journal, store, _ = journal
    for sql, number in (("DELETE", 1), ("INSERT", 2), ("DELETE", 2)):
        journal.write(sql, number)

    await journal.settled()

    assert store.log == [[("DELETE", [(1,)]), ("INSERT", [(2,)]), ("DELETE", [(2,)])]]


async def test_a_hook_before_the_commit_is_still_part_of_it(journal) -> None:
    journal, store, _ = journal
    journal.before_commit(lambda: journal.write("SIGNED", 1))
    journal.write("UPDATE", 1)

    await journal.settled()

    assert store.log == [[("UPDATE", [(1,)]), ("SIGNED", [(1,)])]]


async def test_nothing_leaves_when_the_commit_fails() -> None:
    store = Recorder()
    store.fail = True
    journal = Journal(InlineRuntime(), store)
    journal.write("INSERT", 1)
    journal.send(lambda: store.log.append("send"))

    with pytest.raises(sqlite3.OperationalError):
        await journal.run()

    assert store.log == []


@pytest.fixture
def patient(monkeypatch):
    """No pause between two attempts."""
    monkeypatch.setattr("node.backend.store.journal.RETRY_S", 0)


async def test_a_database_that_is_away_gets_the_same_rows_again_and_nothing_leaves_meanwhile(
    journal, patient
) -> None:
    journal, store, _ = journal
    store.away = 3
    journal.write("INSERT", 1)
    journal.send(lambda: store.log.append("send"))
    while store.away:
        assert store.log == []
        await asyncio.sleep(0)

    await journal.settled()

    assert store.log == [[("INSERT", [(1,)])], "send"]


async def test_a_database_that_stays_away_ends_the_backend(patient, monkeypatch) -> None:
    monkeypatch.setattr("node.backend.store.journal.MAX_UNREACHABLE_S", 0)
    store = Recorder()
    store.away = 1_000
    journal = Journal(InlineRuntime(), store)
    journal.write("INSERT", 1)
    with pytest.raises(FatalError, match="nothing is lost"):
        await journal.run()


async def test_what_is_stored_is_not_said_while_we_do_not_lead(journal, patient) -> None:
    """Also what needed no rows: the term is looked at before anything leaves."""
    journal, store, _ = journal
    store.leading = [False, False, False, True]
    journal.send(lambda: store.log.append(("send", len(store.leading))))

    await journal.settled()

    assert store.log == [("send", 1)]


async def test_a_discarded_value_is_not_written_again(journal) -> None:
    journal, store, _ = journal
    value = Value("gone")
    journal.store(value)
    journal.discard(value)
    journal.write("DELETE", 1)

    await journal.settled()

    assert store.log == [[("DELETE", [(1,)])]]


def test_a_transaction_is_whole_or_not_there(place) -> None:
    store = place.open()
    with pytest.raises(Exception, match="nowhere"):
        store.commit([(META.put, [("a", b"1")]), ("INSERT INTO nowhere VALUES (?)", [(1,)])])

    assert store.meta("a") is None
    store.commit([(META.put, [("a", b"1"), ("b", b"2")])])
    store.close()
    store = place.open()
    assert store.meta("b") == b"2"
    store.close()


def test_every_opening_is_a_new_term_and_transactions_are_counted_over_all(place) -> None:
    first = place.open()
    for number in range(3):
        first.commit([(META.put, [("epoch", first.epoch.to_bytes(8, "big")), ("x", bytes([number]))])])
    first.close()
    second = place.open()

    assert (first.epoch, first.found) == (1, (0, 0))
    assert (second.epoch, second.found) == (2, (1, 3))
    second.commit([(META.put, [("x", b"")])])
    assert second.position == (2, 4)
    second.close()


ROWS = {
    "meta": ("name", b"\0value"),
    "channels": (b"id", 1, b"\xffdata", 0),
    "revoked": (b"id", 1 << 47, b"data"),
    "gone_htlcs": (b"id", 1 << 47, 3, b"data"),
    "forwards": (b"out", 1, b"in", (1 << 63) - 1, b"data"),
    "forwarded": (1_760_000_000_000_000, 900_000 << 40, 0, 1_001, 1_000, 70, "", 5, -1, 8),
    "not_forwarded": (
        999_999,
        1_760_000_000_000_000,
        900_000 << 40,
        0,
        1_001,
        1_000,
        70,
        "beyond",
        5,
        2,
        -1,
        0,
    ),
    "forward_segments": (1_760_000_000_000_009, 0, 1_760_000_000_000_000, 1_760_000_000_000_009),
    "segment_sums": (1_760_000_000_000_009, 900_000 << 40, *range(7), 1 << 60),
    "rebalances": (b"hash", 0, 1_760_000_000_000_000, b"\xffchannel", 1 << 40, 7),
    "short_channel_ids": (900_000 << 40, b"id", b"node"),
    "peer_uptime": (b"node", b"\xffdata"),
    "channel_uptime": (1 << 62, 0, b"\xffdata"),
    "balance_samples": (1 << 62, 9_000, 1 << 35, 1 << 40, 1 << 60),
    "days": (20_000, *range(14)),
    "asked": ("a key", 1_760_000_000, "open", b"{}"),
    "invoices": (b"hash", 1_760_000_000, b"data", 1_760_000_000_000_000, 0, 1 << 62, 1_760_000_001),
    "payments": (b"hash", 1, b"data", 7, 6, 0),
    "towers": (b"key", b"data"),
    "tower_sessions": (3, b"data"),
    "tower_channels": (4, b"script"),
    "tower_queue": (1 << 40, 4, 10_000, b"hint", b"sealed"),
    "payment_parts": (b"out", 0, b"hash", 3),
    "publishes": (b"txid", b"tx", "commitment"),
    "peers": (b"node", "[2001:db8::1]:9735"),
    "gossip": (1, b"key", 21_000_000 * 100_000_000, b"raw"),
    "sessions": (b"node", "f1", 1_760_000_000 << 24, 1 << 62, 3),
    "peer_terms": (b"id", b"\xffterms"),
    "fees": (b"", b"\xffsetting"),
    "own_terms": (b"id", b"\xffhistory"),
    "public_fundings": (900_000 << 40 | 3_000 << 16 | 1, b"\xfftxid"),
    "peer_storage": (b"node", 800_000, b"\0sealed"),
    "wallet_transactions": (b"txid", b"\2\0tx", 1_760_000_000, 900_000, b"block", 1),
    "learned": (2, b"key", b"\xffdata"),
    "offers": (b"id", 1_760_000_000_000_000, (1 << 63) - 1, b"\xffdata"),
    "refunds": (b"id", 1_760_000_000_000_000, 1_760_003_600, b"\xffdata"),
    "closed_channels": (b"c" * 32, b"n" * 33),
    "labels": (b"txid", "rent"),
    "lsp_orders": (0x7FFFFE << 40, b"\xffdata"),
    "lsp_purchases": (b"hash", b"node", 1 << 40, 1_760_000_000),
    "members": (
        "fe1",
        "frontend",
        1,
        1_760_000_000,
        "fe1.test",
        "::1",
        "{}",
        "0a",
        "ca",
        1,
        2,
        0,
        0,
        3,
        "id",
        "0b",
        300,
        0,
    ),
    "join_tokens": (b"hash", "tor", 1_760_000_000, 1_760_003_600, 0, "", "", b"key", 4, "10.0.0.0/24", 300),
    "revocations": ("0a", 1_760_000_000),
    "seen_onions": (800_000, 7, -(1 << 63), (1 << 32) - 1),
}


@pytest.mark.parametrize("table", TABLES)
def test_a_row_comes_back_and_the_next_of_its_key_replaces_it(place, table) -> None:
    store, row = place.open(), ROWS[table]
    columns, keys = TABLES[table].columns, TABLES[table].keys
    last = row[-1]
    newer = (*row[:-1], last + 1 if isinstance(last, int) else last + last)
    names = " AND ".join(f"{column} = ?" for column in columns[:keys])
    query = f"SELECT {', '.join(columns)} FROM {table} WHERE {names}"

    store.commit([(TABLES[table].add, [row]), (TABLES[table].add, [newer])])
    assert store.rows(query, row[:keys]) == [row]
    store.commit([(TABLES[table].put, [row, newer])])
    assert store.rows(query, row[:keys]) == [newer]
    store.close()


def test_the_same_batch_again_changes_nothing(place) -> None:
    """What a broken connection leaves open is settled by saying it again."""
    store = place.open()
    store.commit([(TABLES["peers"].put, [(b"old", "x")])])
    batch = [
        ("DELETE FROM peers WHERE node_id = ?", [(b"old",)]),
        (TABLES["peers"].put, [(b"a", "1"), (b"b", "2"), (b"a", "3")]),
        ("DELETE FROM peers WHERE node_id = ?", [(b"b",)]),
    ]
    for _ in range(2):
        store.commit(batch)
        assert store.rows("SELECT node_id, address FROM peers") == [(b"a", "3")]
    store.close()


def test_durability_is_on(tmp_path: Path) -> None:
    store = SqliteStore(tmp_path / "x.sqlite")

    assert store.rows("PRAGMA journal_mode") == [("wal",)]
    assert store.rows("PRAGMA synchronous") == [(2,)]  # FULL


def test_a_second_owner_is_refused(tmp_path: Path) -> None:
    first = SqliteStore(tmp_path / "x.sqlite")
    with pytest.raises(
        Refused, match=rf"x\.sqlite: another backend is running on it \(process {os.getpid()}\)"
    ):
        SqliteStore(tmp_path / "x.sqlite")
    first.commit([(META.put, [("it", b"still stores")])])
    first.close()
    SqliteStore(tmp_path / "x.sqlite").close()


def test_a_foreign_file_and_a_newer_schema_are_refused(tmp_path: Path) -> None:
    foreign = tmp_path / "foreign"
    foreign.write_bytes(b"no database at all, but long enough to be read as one" * 20)
    with pytest.raises(Refused, match="is it no database"):
        SqliteStore(foreign)
    assert foreign.read_bytes().startswith(b"no database")

    newer = tmp_path / "newer.sqlite"
    with sqlite3.connect(newer) as db:
        db.execute(f"PRAGMA user_version={SCHEMA_VERSION + 1}")
    db.close()
    with pytest.raises(Refused, match="start the newer release"):
        SqliteStore(newer)


def test_labels_and_a_peers_closed_channels_are_read_by_their_keys(place) -> None:
    store, ids = place.open(), [bytes([number]) * 32 for number in range(120)]
    store.commit(
        [
            (tables.LABELS.put, [(each, each.hex()) for each in ids[::2]]),
            (tables.CHANNELS.put, [(each, each[0], b"data", 1) for each in ids]),
            (tables.CLOSED.add, [(each, b"odd" if each[0] % 2 else b"even") for each in ids]),
        ]
    )
    assert tables.labels_of(ids[3:], store) == {each: each.hex() for each in ids[4::2]}
    page = tables.CLOSED_WITH_PEER.read(store, b"odd", ids[1], 3)
    assert [row.channel_id for row in page] == ids[3:9:2]
    store.close()
