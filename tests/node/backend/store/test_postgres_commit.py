"""A commit on PostgreSQL is one round trip, so the server alone has to refuse one that must not happen."""

from contextlib import closing

import psycopg
import pytest
from lease_steps import expire, led, put, stop_renewing
from postgres_rig import Relay

from node.backend.store import lease as leases
from node.backend.store import postgres_store
from node.backend.store.postgres_pipeline import PostgresPipeline
from node.backend.store.store import StoreUnavailable
from node.backend.store.tables import META
from node.errors import FatalError

VALUE = "SELECT value FROM meta WHERE key = 'key'"


@pytest.fixture
def url(postgres):
    url = postgres.database()
    postgres_store.prepare(url)
    return url


def test_a_commit_is_one_round_trip_and_only_its_repeat_takes_two(postgres, url):
    with closing(Relay(postgres, url, tells_client=True)) as relay, closing(led(relay.url)) as store:
        stop_renewing(store)

        def round_trips():
            before = relay.round_trips
            put(store)
            return relay.round_trips - before

        assert round_trips() == 1
        postgres.execute("UPDATE lease SET commits = commits + 1", url)  # as after an answer that was lost
        with pytest.raises(StoreUnavailable):
            put(store)
        with store._session.use():
            pass  # connects again
        assert [round_trips(), round_trips()] == [2, 1]


def test_a_deposed_leader_commits_nothing_over_a_connection_that_is_still_open(postgres, url):
    with closing(led(url)) as old:
        put(old, b"before")
        stop_renewing(old)
        with old._session.use() as db:
            db.execute("SET application_name = 'not ended by the successor'")
        expire(postgres, url)
        with closing(led(url)), pytest.raises(FatalError, match="another backend took over"):
            put(old, b"after")
    assert postgres.execute(VALUE, url) == [(b"before",)]


def test_an_expired_lease_commits_nothing(postgres, url):
    with closing(led(url)) as store:
        stop_renewing(store)
        expire(postgres, url)
        with pytest.raises(StoreUnavailable, match="ran out"):
            put(store)
    assert postgres.execute(VALUE, url) == []


def test_a_transaction_that_arrives_after_it_was_given_up_overwrites_nothing(postgres, url):
    with closing(led(url)) as store, closing(leases.connect(url, "given up")) as db:
        late = [(postgres_store.TURN.decode(), (*store.position, True)), (META.put, ("key", b"revoked"))]
        put(store, b"revoked")
        put(store, b"newest")
        with pytest.raises(psycopg.errors.SerializationFailure):
            PostgresPipeline(db).commit(late, at_once=True)
        assert store.meta("key") == b"newest"
        put(store)


def test_busy_tables_get_storage_parameters_and_the_operators_stay(postgres, url):
    options = "SELECT unnest(reloptions) FROM pg_class WHERE relname = 'channels'"
    assert ("fillfactor=50",) in postgres.execute(options, url)
    postgres.execute("ALTER TABLE channels SET (fillfactor = 70), RESET (vacuum_truncate)", url)
    with closing(leases.connect(url, "upgrade")) as db:
        postgres_store._set_storage(db)
    assert {("fillfactor=70",), ("vacuum_truncate=false",)} <= set(postgres.execute(options, url))
