"""Reports read on a connection and a thread of their own."""

import asyncio
import sqlite3
import subprocess
import sys
import threading
from contextlib import closing

import psycopg
import pytest
from databases import PostgresPlace
from lease_steps import put, stop_renewing
from waiting import TIMEOUT_S, until

from node.backend.store.journal import Journal
from node.backend.store.sqlite_store import SqliteStore
from node.backend.store.store import StoreUnavailable
from node.backend.store.tables import META, META_OF_KEY
from node.errors import Refused
from node.runtime.runtime import SystemRuntime


def value(reader):
    return META_OF_KEY.read(reader, "key")[0].value


async def test_commits_pass_while_a_report_reads(place):
    is_reading, may_end = threading.Event(), threading.Event()

    def report(reader):
        first = value(reader)
        is_reading.set()
        assert may_end.wait(TIMEOUT_S)
        return first, value(reader)

    with closing(place.open()) as store:
        journal = Journal(SystemRuntime(lambda *_: None), store)
        running = asyncio.create_task(journal.run())
        journal.write(META.put, "key", b"decided before")
        reading = asyncio.create_task(journal.read(report))
        await until(is_reading.is_set)
        journal.write(META.put, "key", b"meanwhile")
        await journal.stored()
        may_end.set()
        assert await reading == (b"decided before", b"meanwhile")
        running.cancel()


def test_the_reader_cannot_write_and_ends_with_the_store(place):
    with closing(place.open()) as store:
        put(store)
        with pytest.raises((Refused, sqlite3.Error, psycopg.Error), match=r"read-?only"):
            store.reader.rows("DELETE FROM meta")
        assert value(store.reader) == b"x"
    with pytest.raises(StoreUnavailable):
        value(store.reader)


def test_a_read_under_way_holds_up_no_commit_and_other_processes_stay_locked_out(tmp_path):
    path = tmp_path / "a name?with#signs%20.sqlite"
    script = "import sqlite3, sys; sqlite3.connect(sys.argv[1], timeout=0).execute('SELECT * FROM meta')"
    with closing(SqliteStore(path)) as store:
        put(store, b"old")
        store.reader.rows("BEGIN")
        assert value(store.reader) == b"old"
        put(store, b"new")
        assert value(store.reader) == b"old"
        with pytest.raises(Refused, match="another backend"):
            SqliteStore(path)
        store.reader.close()
        other = subprocess.run(
            [sys.executable, "-c", script, path], capture_output=True, text=True, check=False
        )
        assert "database is locked" in other.stderr


def test_a_server_without_our_commits_fails_the_report_alone(postgres):
    url = postgres.database()
    with closing(PostgresPlace(url).open()) as store:
        stop_renewing(store)
        put(store)
        postgres.execute("UPDATE lease SET commits = commits - 1", url)
        with pytest.raises(StoreUnavailable, match="latest commit"):
            value(store.reader)
        assert store.leads()
