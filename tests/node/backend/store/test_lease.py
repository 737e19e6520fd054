"""The PostgreSQL lease: a backend without it stores and sends nothing, whatever its clock or network does."""

import asyncio
import threading
from contextlib import closing

import psycopg
import pytest
from backend_bench import Bench, FastStore
from lease_steps import LONG_S, expire, led, put, stop_renewing
from postgres_rig import Relay
from postgres_server import Server
from waiting import block_until

from node.backend.store import lease as leases
from node.backend.store.journal import Journal
from node.backend.store.lease import LeaderLease
from node.backend.store.postgres_store import prepare
from node.backend.store.store import SCHEMA_VERSION, StoreUnavailable
from node.errors import FatalError, Refused
from node.link.messages import BackendStopping, Welcome
from node.runtime.periodic_thread import since_boot_s
from node.runtime.runtime import SystemRuntime

SHORT_S = 1.0


@pytest.fixture
def url(postgres):
    url = postgres.database()
    prepare(url)
    return url


def test_one_leads_and_the_other_is_told_how_long_still(url):
    first, second = led(url), LeaderLease(url, LONG_S)

    left_s = second.attempt()

    assert 0 < left_s <= LONG_S
    assert second.holder.rpartition(":")[2].isdigit()
    second.release()
    put(first)
    first.close()


def test_a_released_lease_is_taken_at_once(url):
    first, second = led(url), LeaderLease(url, LONG_S)
    assert second.attempt() > 0
    waited = threading.Event()

    def wait():
        second.wait(LONG_S)
        waited.set()

    thread = threading.Thread(target=wait)
    thread.start()
    first.close()
    assert waited.wait(LONG_S / 2), "the release is notified"
    thread.join()

    assert second.attempt() is None
    assert second.epoch == first.epoch + 1
    second.release()


def test_a_killed_leaders_lease_expires(url):
    first, second = led(url, SHORT_S), LeaderLease(url, SHORT_S)
    stop_renewing(first)  # as SIGKILL would
    began_s = since_boot_s()

    block_until(lambda: second.attempt() is None, 4 * SHORT_S)

    assert since_boot_s() - began_s < 4 * SHORT_S
    second.release()
    first.close()


def end_sessions(store):
    """As the kernel does for a process that is killed."""
    stop_renewing(store)
    store._session.disconnect()
    store._lease.disconnect()


def is_free(lease, heard):
    """`heard`: whether a frontend hears the leader."""
    return lease.free_in_s(lease.look(), lambda *_: heard) == 0


def test_a_killed_leaders_lease_is_taken_before_it_expires(url):
    first, second = led(url, 10 * LONG_S), LeaderLease(url, LONG_S)
    stop_renewing(first)
    first._lease.disconnect()
    assert not is_free(second, heard=None), "one lost connection is no death"
    end_sessions(first)

    second.wait(10 * LONG_S)

    assert not is_free(second, heard=True)
    assert is_free(second, heard=None)
    assert second.take(second.look())
    with pytest.raises(FatalError, match="took over"):
        put(first)
    second.release()
    first.close()


def test_a_lock_that_was_seen_on_another_connection_proves_nothing(url):
    """A server that restarts has lost every lock."""
    first, second = led(url), LeaderLease(url, LONG_S)
    second.look()
    end_sessions(first)
    block_until(lambda: not second.look().locked_period_s)
    second.disconnect()
    assert not is_free(second, heard=False)
    second.release()
    first.close()


def test_a_silent_leader_is_replaced_early_only_if_frontends_agree(url, postgres):
    first, second = led(url), LeaderLease(url, SHORT_S)
    assert not is_free(second, heard=False), "frontends alone depose nobody"
    stop_renewing(first)
    postgres.execute("UPDATE lease SET until = until - interval '10 seconds'", url)
    assert [is_free(second, heard) for heard in (True, None, False)] == [False, False, True]

    silent = second.look()
    first._lease._beat()
    assert not second.take(silent)
    second.release()
    first.close()


def test_a_leader_without_the_lock_keeps_its_whole_lease(url, postgres):
    """Behind a pooler, and so does one of 0.5.0."""
    with closing(Relay(postgres, url, tells_client=True)) as pooler:
        pooler.hides_process_id = True
        first, second = led(pooler.url), LeaderLease(url, LONG_S)
        second.look()
        end_sessions(first)
        postgres.execute("UPDATE lease SET until = until - interval '10 seconds'", url)
        assert not is_free(second, heard=False)
        second.release()
        first.close()


def test_a_leader_whose_timers_stop_lets_its_lease_expire(url, monkeypatch):
    monkeypatch.setattr("node.backend.store.lease_holder.MAX_STALL_S", 0.0)
    store = led(url, SHORT_S)
    store.note_progress()
    block_until(lambda: not store.leads())
    store.close()


async def test_a_leader_in_doubt_releases_nothing_without_a_transaction(url, postgres, monkeypatch):
    monkeypatch.setattr("node.backend.store.lease_deadline.SILENCE_SHARE", 0.0)
    old, said = led(url), []
    stop_renewing(old)
    expire(postgres, url)
    new, journal = led(url), Journal(SystemRuntime(lambda *_: None), old)
    monkeypatch.setattr("node.backend.store.lease_deadline.MIN_SILENCE_S", 0.0)
    journal.publish(lambda: said.append("a transaction"))
    with pytest.raises(FatalError, match="took over"):
        await asyncio.wait_for(journal.run(), LONG_S)
    assert said == []
    old.close()
    new.close()


def test_a_lease_is_renewed_while_we_live(url):
    store = led(url, SHORT_S)
    end_s = since_boot_s() + 3 * SHORT_S

    block_until(lambda: store.leads() and since_boot_s() > end_s)

    put(store)
    store.close()


def test_a_replaced_leader_can_neither_store_nor_send(url, postgres):
    old = led(url)
    put(old, b"before")
    stop_renewing(old)
    expire(postgres, url)
    new = led(url)

    assert old.leads(), "by its own clock the old one still leads, which is why every transaction asks"
    with pytest.raises(StoreUnavailable):  # its connection was ended
        put(old, b"after")
    with pytest.raises(FatalError, match="another backend took over"):
        put(old, b"after")
    with pytest.raises(FatalError, match="--standby"):
        old.leads()
    assert new.meta("key") == b"before"
    put(new, b"new")
    old.close()
    assert new.leads(), "the old one's end releases nothing that is not its own"
    put(new)
    new.close()


def test_by_its_own_clock_it_falls_silent_before_the_database_lets_another_lead(url, postgres):
    store, other = led(url, 6 * SHORT_S), LeaderLease(url, SHORT_S)
    assert other.attempt() > 0  # is connected, so that only the clocks are compared
    stop_renewing(store)

    block_until(lambda: not store.leads())

    assert other.attempt() > 0
    other.release()
    store.close()


def test_a_term_that_ran_out_and_was_not_taken_goes_on(url, postgres):
    """The database was away for longer than a term, and nobody else was there."""
    store = led(url)
    put(store)
    expire(postgres, url)
    with pytest.raises(StoreUnavailable, match="ran out"):
        put(store)

    store._lease._beat()

    put(store, b"again")
    assert store.leads()
    store.close()


def test_a_predecessor_that_hangs_in_a_transaction_does_not_hold_up_its_successor(url, postgres):
    old = led(url)
    hanging = leases.connect(url, leases.STORE_NAME)
    stop_renewing(old)
    hanging.execute("BEGIN")
    hanging.execute(f"SELECT {leases.turn_of(SCHEMA_VERSION)}(%s, 0)", (old.epoch,))
    hanging.execute("INSERT INTO meta VALUES ('half', '')")
    take = leases.TAKE, ("other", LONG_S, old.epoch, LONG_S)
    other = leases.connect(url, leases.LEASE_NAME)
    with pytest.raises(psycopg.errors.LockNotAvailable):
        other.execute(*take)
    other.execute(leases.END_OTHERS, (leases.STORE_NAME,))
    assert other.execute(*take).fetchone() == (2, 0)

    with pytest.raises(psycopg.OperationalError):
        hanging.execute("COMMIT")
    assert other.execute("SELECT count(*) FROM meta WHERE key = 'half'").fetchone() == (0,)
    for connection in (hanging, other):
        connection.close()
    old.close()


def test_a_database_that_went_back_is_noticed_before_anything_is_stored(url, postgres):
    """A replica that lagged was made the primary: what it lacks, peers have already."""
    store = led(url)
    for _ in range(3):
        put(store)
    postgres.execute("UPDATE lease SET commits = commits - 1", url)

    with pytest.raises(FatalError, match="went back"):
        put(store, b"later")
    assert store.meta("key") == b"x"
    store.close()


def test_a_broken_connection_is_made_anew_and_the_batch_said_again(url, postgres):
    store = led(url)
    put(store)
    postgres.execute(
        f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = '{leases.STORE_NAME}'"
    )

    with pytest.raises(StoreUnavailable):
        put(store, b"again")
    put(store, b"again")

    assert store.meta("key") == b"again"
    store.close()


def test_a_foreign_database_a_newer_schema_and_a_server_that_forgets_are_refused(postgres):
    foreign = postgres.database()
    postgres.execute("CREATE TABLE channels (song TEXT)", foreign)
    with pytest.raises(Refused, match="another program"):
        prepare(foreign)

    newer = postgres.database()
    prepare(newer)
    postgres.execute("UPDATE meta SET value = '\\x63' WHERE key = 'schema'", newer)
    with pytest.raises(Refused, match="start the newer release"):
        prepare(newer)


def test_the_servers_own_durability_settings_are_not_trusted(url, postgres):
    postgres.execute("ALTER ROLE lnnode SET synchronous_commit = off")
    try:
        store = led(url)
        assert store.rows("SHOW synchronous_commit") == [("on",)]
        store.close()
    finally:
        postgres.execute("ALTER ROLE lnnode RESET synchronous_commit")


@pytest.fixture
def own_server():
    server = Server()
    yield server
    server.end()


def test_what_a_server_confirmed_survives_the_loss_of_its_power(own_server):
    url = own_server.database()
    prepare(url)
    store = led(url)
    put(store, b"confirmed")
    own_server.stop("immediate")
    with pytest.raises(StoreUnavailable):
        put(store, b"never confirmed")
    with pytest.raises(StoreUnavailable):
        store.rows("SELECT 1")
    own_server.start()

    assert store.meta("key") == b"confirmed"
    put(store, b"later")
    store.close()


class Fenced(FastStore):
    """A store whose lease is as the test says."""

    leading = True

    def leads(self):
        return self.leading


class Away(FastStore):
    """Open, and then not to be reached."""

    away = False

    def commit(self, statements):
        if self.away:
            raise StoreUnavailable("the database is away")
        super().commit(statements)


async def test_a_backend_that_is_to_stop_does_not_wait_for_a_database_that_is_away(
    chain, tmp_path, monkeypatch
):
    monkeypatch.setattr("node.backend.backend.STOP_TIMEOUT_S", 0.1)
    (tmp_path / "node").mkdir()
    store = Away(tmp_path / "node" / "db.sqlite")
    bench = await Bench(tmp_path / "node", chain).start(store)
    frontend, said = bench.frontend(protocol=2), []
    store.away = True
    bench.backend.journal.write("DELETE FROM peers")
    bench.backend.journal.send(lambda: said.append("something"))

    await asyncio.wait_for(bench.backend.stop(), 20)

    assert frontend.last(BackendStopping).returns
    assert said == []
    await bench.drop()


async def test_a_backend_that_does_not_lead_lets_its_frontends_go_and_ends_when_that_lasts(chain, tmp_path):
    """Also where nothing is to be stored, so that the database's silence would not be noticed otherwise."""
    (tmp_path / "node").mkdir()
    store = Fenced(tmp_path / "node" / "db.sqlite")
    bench = await Bench(tmp_path / "node", chain).start(store)
    frontend = bench.frontend()
    assert frontend.last(Welcome).epoch == 1
    store.leading = False

    bench.backend._check_lease()
    bench.backend.switchboard.beat()
    assert frontend.wire.closed
    assert not frontend.take()
    bench.runtime.time_s += 301
    with pytest.raises(FatalError, match="is the database away"):
        bench.backend._check_lease()
    store.leading = True
    await bench.drop()
