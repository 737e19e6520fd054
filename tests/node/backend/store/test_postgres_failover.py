"""A real primary and a real replica: somebody leads after a failover, and nobody on a replica that lagged."""

import asyncio
import shutil
from contextlib import closing, nullcontext

import psycopg
import pytest
from backend_bench import Bench
from databases import PostgresPlace
from lease_steps import expire, put, stop_renewing
from postgres_doctor import complaints
from postgres_rig import (
    PATIENCE_S,
    configure,
    dismiss,
    put_until_durable,
    shorten_deadlines,
    standing_by,
)
from postgres_server import Server
from waiting import block_until

from node.backend.store.lease import connect
from node.backend.store.postgres_store import prepare
from node.backend.store.store import COPY, CommitPosition
from node.backend.store.watermark import Watermark
from node.doctor.finding import Severity
from node.errors import FatalError, Refused
from node.runtime import postgres as connections

LEASE_S = 1.0
COUNT = "SELECT commits FROM lease"


@pytest.fixture(scope="module")
def primary():
    made = Server()
    yield made
    made.end()


@pytest.fixture
def replica(primary):
    """Of a primary whose database `postgres` is empty."""
    primary.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public")
    made = Server(replica_of=primary)
    block_until(lambda: primary.execute("SELECT 1 FROM pg_stat_replication WHERE state = 'streaming'"))
    yield made
    made.end()
    configure(primary, "synchronous_standby_names", "")


@pytest.fixture
def url(primary, replica):
    return f"{primary.url('postgres')},{replica.directory}"


def make_synchronous(primary):
    configure(primary, "synchronous_standby_names", "*")
    block_until(lambda: primary.execute("SELECT sync_state FROM pg_stat_replication") == [("sync",)])


def let_lag(primary, replica):
    block_until(lambda: replica.execute(COUNT) == primary.execute(COUNT))
    replica.stop()


def has_seen(directory, position):
    try:
        Watermark(directory).check(CommitPosition(position.epoch, position.commits - 1))
    except Refused:
        return True
    return False


@pytest.mark.parametrize("hangs", [True, False], ids=["hangs", "waits for its replica"])
def test_the_leader_leaves_an_old_primary_that_is_still_there(primary, replica, url, monkeypatch, hangs):
    make_synchronous(primary)
    shorten_deadlines(monkeypatch)
    with closing(PostgresPlace(url, LEASE_S).open()) as store:
        put_until_durable(store, b"before")
        monkeypatch.setattr(connections, "MAX_CONNECT_S", 1.0)
        with primary.frozen() if hangs else nullcontext():
            replica.promote()
            block_until(lambda: hangs or not primary.execute("SELECT 1 FROM pg_stat_replication"))

            put_until_durable(store, b"after")

            assert replica.execute("SELECT value FROM meta WHERE key = 'key'") == [(b"after",)]


async def test_a_standby_leaves_a_primary_that_hangs(primary, replica, url, tmp_path, monkeypatch):
    make_synchronous(primary)
    with closing(PostgresPlace(url, 60).open()) as old:
        put(old, b"before")
        shorten_deadlines(monkeypatch)
        standby = standing_by(tmp_path, url)
        await asyncio.to_thread(block_until, lambda: has_seen(tmp_path, old.position))
        stop_renewing(old)
        with primary.frozen():
            replica.promote()
            expire(replica, None)
            with closing(await asyncio.wait_for(standby, PATIENCE_S)) as store:
                assert store.meta("key") == b"before"
                Watermark(tmp_path).check(store.found)


async def test_a_standby_remembers_across_a_restart_what_the_promoted_replica_lacks(
    primary, replica, url, chain, tmp_path
):
    bench = await Bench(tmp_path / "one", chain, database=url).start(PostgresPlace(url, 60).open())
    try:
        (tmp_path / "two").mkdir()
        shutil.copy(tmp_path / "one" / "seed", tmp_path / "two" / "seed")
        standby = standing_by(tmp_path / "two", url)
        await bench.settle()
        let_lag(primary, replica)
        put(bench.backend.store, b"a revocation")
        position = bench.backend.store.position
        await asyncio.to_thread(block_until, lambda: has_seen(tmp_path / "two", position))
        await dismiss(standby)
    finally:
        await bench.drop()
    primary.stop("immediate")
    try:
        replica.start()
        replica.promote()
        expire(replica, None)
        bench.directory = tmp_path / "two"
        store = await asyncio.wait_for(standing_by(bench.directory, url, 60), PATIENCE_S)
        with closing(store):
            with pytest.raises(Refused, match="older copy"):
                await bench.start(store)
            await bench.start(store, accept_older=True)
            await bench.drop()
    finally:
        primary.start()


async def test_a_leader_notes_its_commits_while_it_runs(postgres, chain, tmp_path, monkeypatch):
    """It may be killed together with the primary."""
    monkeypatch.setattr("node.backend.backend.WATERMARK_EVERY", 10**6)
    url = postgres.database()
    bench = await Bench(tmp_path, chain, database=url).start(PostgresPlace(url).open())
    put(bench.backend.store)
    position = bench.backend.store.position
    await asyncio.to_thread(block_until, lambda: has_seen(tmp_path, position))
    await bench.drop()


def test_a_standbys_watermark_only_rises_and_vouches_for_no_restored_copy(tmp_path):
    watermark, node_id = Watermark(tmp_path), bytes(33)
    assert watermark.witness(node_id, CommitPosition(3, 700))
    for older in (CommitPosition(3, 699), CommitPosition(2, 900), CommitPosition(4, 699)):
        assert not watermark.witness(node_id, older)
    assert has_seen(tmp_path, CommitPosition(3, 700))
    assert not watermark.vouches(CommitPosition(3, 700))


@pytest.mark.parametrize(
    "loss",
    ["commits = commits - 1", "epoch = epoch - 1", "holder = 'another'", "commits = 0, epoch = epoch + 1"],
    ids=["a commit", "our term", "our term, given to another", "a commit, and a standby was faster"],
)
async def test_an_idle_leader_finds_a_loss_that_no_standby_saw_and_bars_the_database(
    postgres, chain, tmp_path, loss
):
    url = postgres.database()
    with closing(PostgresPlace(url, LEASE_S).open()) as store:
        put_until_durable(store)
        postgres.execute(f"UPDATE lease SET {loss}", url)
        with pytest.raises(FatalError, match="went back"):
            block_until(lambda: store.leads() and False)

    with closing(PostgresPlace(url).open()) as store:
        assert store.meta(COPY) is not None
        with pytest.raises(Refused, match="--accept-older-database"):
            await Bench(tmp_path, chain, database=url).start(store)


def test_nothing_is_read_from_a_server_that_is_behind(postgres):
    url = postgres.database()
    with closing(PostgresPlace(url).open()) as store:
        put(store)
        stop_renewing(store)
        postgres.execute("UPDATE lease SET commits = 0", url)
        store._session.disconnect()
        with pytest.raises(FatalError, match="went back"):
            store.meta("key")


def test_the_primary_is_found_behind_a_replica_also_where_the_url_names_neither(
    primary, replica, monkeypatch
):
    with pytest.raises(psycopg.OperationalError, match="read-only") as failure:
        connect(replica.url("postgres"), "test")
    assert not isinstance(failure.value, connections.PostgresMisconfigured), "it may be promoted"
    monkeypatch.setenv("PGHOST", f"{replica.directory},{primary.directory}")
    for url in (f"{replica.url('postgres')},{primary.directory}", "postgresql://lnnode@/postgres"):
        with closing(connect(url, "test")) as db:
            assert db.info.host == str(primary.directory)


def test_the_doctor_flags_asynchronous_replication(primary, replica, url):
    alone = primary.url("postgres")
    assert complaints(url) == [Severity.BAD]
    assert complaints(alone) == [Severity.WARNING]
    primary.execute("CREATE ROLE plain LOGIN; GRANT ALL ON SCHEMA public TO plain")
    assert complaints(alone.replace("lnnode@", "plain@")) == [Severity.WARNING]

    make_synchronous(primary)

    assert complaints(url) == []
    assert complaints(alone.replace("lnnode@", "plain@")) == [Severity.WARNING], "it cannot tell"


def test_a_server_without_fsync_is_refused(replica):
    replica.promote()
    replica.stop()
    replica.start("-c fsync=off -c full_page_writes=off")
    with pytest.raises(Refused, match="fsync=off"):
        prepare(replica.url("postgres"))
    assert complaints(replica.url("postgres")) == [Severity.BAD, Severity.WARNING]
