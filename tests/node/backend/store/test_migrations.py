"""A database of an older release becomes one of this release in one transaction, or stays what it was."""

import pytest
from databases import PostgresPlace

from node.backend.store import migrations, sqlite_store, store
from node.backend.store.store import SCHEMA_VERSION
from node.backend.store.tables import TABLES
from node.errors import Refused

PEER = (b"\2" * 33, "127.0.0.1:9735")


def shout(run):
    """A step that reads rows and writes them anew."""
    for node_id, address in run("SELECT node_id, address FROM peers"):
        run("UPDATE peers SET address = ? WHERE node_id = ?", (address.upper(), node_id))


def fail(run):
    run("SELECT * FROM no_such_table")


STEPS = (
    "ALTER TABLE peers ADD COLUMN seen_s INTEGER NOT NULL DEFAULT 0",
    "UPDATE peers SET seen_s = 7",
    shout,
)


@pytest.fixture
def tomorrow(monkeypatch):
    """From here on this is the next release, which has these steps."""

    from node.backend.store import postgres_store

    def begin(steps):
        for module in (migrations, sqlite_store, postgres_store):
            monkeypatch.setattr(module, "SCHEMA_VERSION", SCHEMA_VERSION + 1)
        turn = f"SELECT {postgres_store.turn_of(SCHEMA_VERSION + 1)}(%s, %s, %s)".encode()
        monkeypatch.setattr(postgres_store, "TURN", turn)
        monkeypatch.setitem(migrations.MIGRATIONS, SCHEMA_VERSION, steps)

    return begin


@pytest.fixture
def older(place):
    """A database of today with a row in it, and where it is."""
    opened = place.open()
    opened.commit([(TABLES["peers"].put, [(PEER[0], "an.example:9735")])])
    opened.close()
    return place


def test_an_older_database_is_brought_up_to_date_once(older, tomorrow):
    tomorrow(STEPS)
    for _ in range(2):
        opened = older.open()
        assert opened.rows("SELECT address, seen_s FROM peers") == [("AN.EXAMPLE:9735", 7)]
        opened.commit([(TABLES["peers"].put, [PEER])])
        opened.commit([("UPDATE peers SET address = ?", [("an.example:9735".upper(),)])])
        opened.close()


def test_steps_that_fail_leave_it_as_it_was(older, tomorrow, monkeypatch):
    tomorrow((*STEPS, fail))
    with pytest.raises(Exception, match="no_such_table"):
        older.open()
    monkeypatch.undo()
    opened = older.open()
    assert opened.rows("SELECT * FROM peers") == [(PEER[0], "an.example:9735")]
    opened.close()


def test_the_database_of_a_newer_release_is_refused(older, tomorrow, monkeypatch):
    tomorrow(STEPS)
    older.open().close()
    monkeypatch.undo()
    with pytest.raises(Refused, match=f"has schema {store.SCHEMA_VERSION + 1}, .*start the newer release"):
        older.open()


def test_an_older_release_that_waited_for_its_turn_can_not_write_any_more(postgres, tomorrow):
    """The first release looks at the schema only before it waits."""
    import psycopg

    from node.backend.store.lease import turn_of

    place = PostgresPlace(postgres.database())
    place.open().close()
    with psycopg.connect(place.url) as waiting:
        turn = f"SELECT {turn_of(SCHEMA_VERSION)}(9, 0)"
        tomorrow(STEPS)
        place.open().close()
        with pytest.raises(psycopg.errors.UndefinedFunction):
            waiting.execute(turn)
