"""One PostgreSQL server that hangs, loses a connection, lacks its replica or turns a backend away."""

import asyncio
import gc
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial

import psycopg
import pytest
from backend_bench import Bench
from lease_steps import LONG_S, led, put, stop_renewing
from planting import planted
from postgres_doctor import complaints
from postgres_rig import (
    PATIENCE_S,
    Relay,
    configured,
    dismiss,
    put_until_durable,
    shorten_deadlines,
    standing_by,
)
from postgres_server import Server
from waiting import block_until

from node.backend.store import lease as leases
from node.backend.store import postgres_store
from node.backend.store.postgres_session import NOT_UTF8, POOLED, database_problems
from node.backend.store.postgres_store import prepare
from node.backend.store.store import SCHEMA_VERSION, StoreUnavailable
from node.config.model import BackendConfig
from node.doctor import database as doctor_database
from node.doctor.finding import Severity
from node.errors import Invalid, Refused
from node.runtime import postgres as connections
from node.runtime.postgres_url import hosts_of

WAITING = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'"


@pytest.fixture(scope="module")
def server():
    made = Server()
    yield made
    made.end()


@pytest.fixture
def url(server):
    url = server.database()
    prepare(url)
    return url


@pytest.fixture
def threads():
    with ThreadPoolExecutor() as pool:
        yield pool


@contextmanager
def without_replica(server):
    """Every commit waits for a synchronous replica that is not there."""

    def commits_wait():  # the checkpointer has to read the setting first
        with closing(leases.connect(server.url("postgres"), "probe")) as db:
            db.silence_s = 0.2
            try:
                db.execute("COMMENT ON SCHEMA public IS 'probe'")
            except connections.PostgresStalled:
                return bool(
                    server.execute(
                        f"SELECT pg_terminate_backend(pid) {WAITING} AND application_name = 'probe'"
                    )
                )
        return False

    with configured(server, "synchronous_standby_names", "gone"):
        block_until(commits_wait)
        yield


def interrupt_wait(server, function, name):
    block_until(lambda: server.execute(f"SELECT {function}(pid) {WAITING} AND application_name = '{name}'"))


@pytest.mark.parametrize("function", ["pg_cancel_backend", "pg_terminate_backend"])
def test_a_commit_that_no_replica_confirmed_is_neither_durable_nor_read_back(server, url, threads, function):
    server.execute("ALTER DATABASE " + hosts_of(url)[0]["dbname"] + " SET client_min_messages = error")
    with closing(led(url)) as store:
        stop_renewing(store)
        with without_replica(server):
            commit = threads.submit(put, store, b"a revocation")
            interrupt_wait(server, function, leases.STORE_NAME)
            assert isinstance(commit.exception(PATIENCE_S), StoreUnavailable)
            assert server.execute("SELECT value FROM meta WHERE key = 'key'", url) == [(b"a revocation",)]
            assert store.position.commits == 0

            read = threads.submit(store.meta, "key")
            interrupt_wait(server, function, leases.STORE_NAME)
            assert isinstance(read.exception(PATIENCE_S), StoreUnavailable)

        assert store.meta("key") == b"a revocation"
        assert [(store.position.commits,)] == server.execute("SELECT commits FROM lease", url)


def test_a_lease_that_no_replica_confirmed_is_not_held(server, url, threads):
    lease = leases.LeaderLease(url, LONG_S)
    with without_replica(server):
        attempt = threads.submit(lease.attempt)
        interrupt_wait(server, "pg_cancel_backend", leases.LEASE_NAME)
        assert isinstance(attempt.exception(PATIENCE_S), connections.PostgresStalled)
    assert not lease.holds()
    lease.release()


def test_a_commit_that_waits_for_the_replica_stays_invisible_while_it_is_retried(server, url, monkeypatch):
    """A standby that saw it would refuse the replica after a failover, although nothing confirmed is lost."""
    shorten_deadlines(monkeypatch)
    monkeypatch.setattr(leases, "MAX_WRITE_TIMEOUT_S", 0.5)
    with closing(led(url)) as store:
        stop_renewing(store)
        with without_replica(server):
            for _ in range(2):
                with pytest.raises(StoreUnavailable):
                    put(store)
            assert server.execute("SELECT commits FROM lease", url) == [(0,)]
        put_until_durable(store)


@pytest.mark.parametrize("tells_client", [True, False], ids=["reset", "silent"])
def test_a_half_open_connection_does_not_lock_the_leader_out(server, url, monkeypatch, tells_client):
    monkeypatch.setattr(leases, "MAX_WRITE_TIMEOUT_S", 10.0 if tells_client else 1.5)
    with closing(Relay(server, url, tells_client=tells_client)) as relay, closing(led(relay.url)) as store:
        relay.loses = b"COMMIT"
        with pytest.raises(StoreUnavailable):
            put(store, b"lost")
        old = "SELECT pid FROM pg_stat_activity WHERE backend_xid IS NOT NULL AND wait_event = 'ClientRead'"
        assert server.execute(old), "the server keeps the transaction, and the lease's row locked"

        put(store, b"again")

        assert store.meta("key") == b"again"
        assert store.leads()


def test_every_call_to_a_server_that_hangs_fails_in_time(server, url, threads, monkeypatch):
    shorten_deadlines(monkeypatch)
    with closing(led(url, 1.0)) as store:
        for call in (lambda: put(store), lambda: store.meta("key")):
            put_until_durable(store)
            with monkeypatch.context() as limits, server.frozen():
                limits.setattr(connections, "MAX_SILENCE_S", 0.3)
                limits.setattr(connections, "MAX_CONNECT_S", 0.3)
                for words in ("no answer within", "no connection within"):
                    error = threads.submit(call).exception(PATIENCE_S)
                    assert isinstance(error, StoreUnavailable)
                    assert words in str(error)
                assert complaints(url) == [Severity.BAD]
        put_until_durable(store)


def test_a_slow_server_is_given_more_time_until_the_commit_gets_through(url, monkeypatch):
    monkeypatch.setattr(leases, "MAX_WRITE_TIMEOUT_S", 0.15)
    with closing(led(url)) as store:
        failures = []

        def is_through():
            try:
                store.commit([("SELECT pg_sleep(0.5)", [()])])
            except StoreUnavailable as error:
                failures.append(error)
                return False
            return True

        block_until(is_through, PATIENCE_S)
    assert failures


@pytest.mark.parametrize("trouble", [Server.frozen, without_replica])
def test_close_ends_a_commit_under_way_and_waits_for_no_server(server, url, threads, monkeypatch, trouble):
    monkeypatch.setattr(leases, "RELEASE_TIMEOUT_S", 0.3)
    monkeypatch.setattr(leases, "MIN_WRITE_TIMEOUT_S", 600.0)
    monkeypatch.setattr(leases, "MAX_WRITE_TIMEOUT_S", 600.0)
    monkeypatch.setattr(connections, "MAX_SILENCE_S", 600.0)
    store = led(url)
    with trouble(server):
        commit = threads.submit(put, store)
        block_until(commit.running)
        threads.submit(store.close).result(PATIENCE_S)
        assert isinstance(commit.exception(PATIENCE_S), StoreUnavailable)


def test_a_pipeline_that_is_abandoned_at_its_end_leaves_no_error_to_the_collector(url):
    """pytest fails a test in which a finalizer raises."""
    with closing(leases.connect(url, "test")) as db:

        def abandon():
            with db.pipeline():
                db.execute("SELECT 1")
                db.is_abandoned = lambda: True

        with pytest.raises(connections.PostgresStalled, match="being closed"):
            abandon()
    gc.collect()


async def test_a_standby_can_be_stopped_while_the_server_hangs(server, url, tmp_path, monkeypatch):
    monkeypatch.setattr(leases, "RELEASE_TIMEOUT_S", 0.3)
    monkeypatch.setattr(leases, "MIN_WRITE_TIMEOUT_S", 600.0)
    monkeypatch.setattr(leases, "MAX_WRITE_TIMEOUT_S", 600.0)
    with closing(led(url)) as store:
        put(store)
        standby = standing_by(tmp_path, url)
        await asyncio.to_thread(block_until, (tmp_path / "watermark").exists)
        with server.frozen():
            await dismiss(standby)


def test_a_commit_does_not_read_the_row_versions_that_a_dump_keeps(server, url):
    """Counted in pages, which a snapshot must not multiply."""
    with closing(led(url)) as store, psycopg.connect(url) as dump, closing(leases.connect(url, "test")) as db:
        stop_renewing(store)
        dump.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        dump.execute("SELECT count(*) FROM channels")
        turn = f"SELECT {leases.turn_of(SCHEMA_VERSION)}({store.epoch}, 0)"
        db.execute(f"{turn} FROM generate_series(1, 5000)")
        ((pages,),) = db.execute("SELECT pg_relation_size('lease') / 8192")
        read = []
        for _ in range(3):
            ((plans,),) = db.execute(f"EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) {turn}")
            read.append(plans[0]["Plan"]["Shared Hit Blocks"])
    assert min(read) < 10 < pages


@pytest.mark.parametrize(
    ("right", "wrong", "named"), [("lnnode@", "mistyped@", "mistyped"), ("/postgres?", "/other?", "other")]
)
async def test_a_standby_that_is_turned_away_ends_with_the_reason(
    server, tmp_path, monkeypatch, right, wrong, named
):
    shorten_deadlines(monkeypatch)
    with pytest.raises(Refused, match=named):
        await asyncio.wait_for(
            standing_by(tmp_path, server.url("postgres").replace(right, wrong)), PATIENCE_S
        )


async def test_so_does_one_that_is_turned_away_while_it_waits(server, url, tmp_path, monkeypatch):
    shorten_deadlines(monkeypatch)
    server.execute("CREATE ROLE second LOGIN IN ROLE lnnode")
    with closing(led(url)) as store:
        put(store)
        standby = standing_by(tmp_path, url.replace("lnnode@", "second@"))
        await asyncio.to_thread(block_until, (tmp_path / "watermark").exists)
        server.execute("ALTER ROLE second NOLOGIN")
        server.execute("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'second'")
        with pytest.raises(Refused, match="not permitted to log in"):
            await asyncio.wait_for(standby, PATIENCE_S)


def test_a_server_that_is_down_or_full_does_not_count_as_turning_us_away(server, tmp_path):
    server.execute("CREATE ROLE crowded LOGIN CONNECTION LIMIT 0")
    url = server.url("postgres")
    for away in (url.replace("lnnode@", "crowded@"), url.replace(str(server.directory), str(tmp_path))):
        with pytest.raises(psycopg.OperationalError) as failure:
            leases.connect(away, "test")
        assert not isinstance(failure.value, connections.PostgresMisconfigured)


@pytest.mark.parametrize(
    "form",
    [
        "lnnode:Xy@Zq81@{host}/lnnode",
        "lnnode:Zq81/Xy@{host}/lnnode",
        "lnnode:Xy@Zq81/x@{host}/lnnode",
        "lnnode:Zq81/x?y@{host}/lnnode",
        "lnnode:Xy%Zq81@{host}/lnnode",
        "lnnode:Zq81%ff@{host}/lnnode",
        "{host}?password=Xy@Zq81",
        "{host}/lnnode?password=Xy&Zq81",
        "{host}:Zq81/lnnode",
    ],
)
async def test_no_piece_of_a_password_with_special_characters_is_shown(tmp_path, form):
    url = "postgresql://" + form.format(host=str(tmp_path).replace("/", "%2F"))
    with pytest.raises(Refused, match="percent-encode") as refusal:
        hosts_of(url)
    with pytest.raises(Refused, match="percent-encode"):
        await standing_by(tmp_path, url)
    found = list(doctor_database.database(BackendConfig(database=url), 0))
    assert "Zq81" not in f"{refusal.value} {refusal.value.__cause__} {found}"


def test_each_host_of_a_url_gets_the_other_parameters():
    shared = {"user": "me@corp", "password": "a@b/c", "dbname": "ln", "port": "7"}
    assert hosts_of("postgresql://:a%40b%2Fc@/ln?host=/a,/b&port=7&user=me@corp") == [
        shared | {"host": "/a"},
        shared | {"host": "/b"},
    ]


def test_the_doctor_flags_what_makes_a_commit_less_than_durable(server, url):
    assert complaints(url) == []
    with without_replica(server):
        assert complaints(url) == [Severity.BAD]
    assert complaints(url + "&options=-csynchronous_commit%3Dlocal") == [Severity.WARNING]
    server.execute("ALTER TABLE channels SET UNLOGGED", url)
    assert complaints(url) == [Severity.BAD]


def test_a_pooler_fails_doctor_and_gets_no_new_node(server):
    url = server.database()
    with closing(Relay(server, url, tells_client=True)) as relay:
        assert database_problems(relay.url) == [], "a plain proxy is fine"
        relay.hides_process_id = True
        assert database_problems(relay.url) == [POOLED]
        assert complaints(relay.url) == [Severity.BAD]
        with pytest.raises(Refused, match="connection pooler"):
            prepare(relay.url)
        prepare(url)
        assert prepare(relay.url) is None, "an existing node starts, to defend its channels"


async def test_text_that_the_database_rejects_is_refused_before_a_commit(postgres, chain, tmp_path):
    postgres.execute("CREATE DATABASE latin ENCODING LATIN1 TEMPLATE template0")
    url = postgres.url("latin")
    assert database_problems(url) == [NOT_UTF8]
    with pytest.raises(Refused, match="encoding is not UTF8"):
        prepare(url)

    with planted(postgres_store, "is_new_and_not_utf8", lambda _: False):  # as earlier releases did
        prepare(url)
    prepare(url)
    bench = await Bench(tmp_path / "node", chain).start(led(url))
    commands, peer = bench.backend.commands, bench.peer("alice").node_id.hex()
    address = (await commands.newaddress())["address"]
    for field, call in {
        "label": partial(commands.withdraw, address=address, amount_sat=10_000, label="50 €"),
        "key": partial(commands.withdraw, address=address, amount_sat=10_000, key="a\0"),
        "node_id": partial(commands.connect, node_id=f"{peer}@unix:/€", persistent=True),
    }.items():
        with pytest.raises(Invalid, match=f"^{field}: .*(encoding|NUL)"):
            await call()
    assert not bench.runtime.failures
    await bench.drop()
