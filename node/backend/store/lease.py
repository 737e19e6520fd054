"""The leader's lease in PostgreSQL: one row with the epoch, its holder and its expiry.

Every transaction of the store checks and locks the row (`turn_of`), so none commits outside its epoch.
Messages between two transactions are fenced by a deadline on our own clock, which is never later than the
row's. The holder's sessions share an advisory lock, which shows at once that its process has ended (decision 100).
"""

import os
from functools import partial

import psycopg

from node.backend.store.engine import HANDOVER
from node.backend.store.lease_deadline import RENEW_SHARE
from node.backend.store.lease_holder import LANE, WENT_BACK, DatabaseFailure, Lease, LeaseRow
from node.backend.store.postgres_session import END_SESSIONS, is_pooled, session_on
from node.backend.store.store import COPY, CommitPosition
from node.errors import FatalError, Refused
from node.runtime.periodic_thread import PeriodicThread, since_boot_s
from node.runtime.postgres import PostgresConnection, PostgresHosts, text_of
from node.runtime.runtime import Runtime

# A write is given up after a renewal interval, so that the lease outlasts one lost connection; but within these limits.
MIN_WRITE_TIMEOUT_S, MAX_WRITE_TIMEOUT_S = 3.0, 10.0
RELEASE_TIMEOUT_S = 3.0  # a lease that is not released expires
LOCK_POLL_S = 0.05
CHANNEL = "lnnode_lease"
STORE_NAME, LEASE_NAME = "lnnode store", "lnnode lease"

CREATE = """
CREATE TABLE lease (
    one BOOLEAN PRIMARY KEY CHECK (one), epoch BIGINT NOT NULL, holder TEXT NOT NULL,
    until TIMESTAMPTZ NOT NULL, commits BIGINT NOT NULL
)
"""
BEGIN = "INSERT INTO lease VALUES (true, 0, '', TIMESTAMPTZ '2000-01-01', 0)"
# The first statement of every transaction: where it fails, all the others do. While a snapshot is held (pg_dump), every
# old version of the row stays and a search would read them all; so the session remembers where the newest one lies.
CREATE_TURN = """
CREATE FUNCTION {name}(mine BIGINT, known BIGINT, is_next BOOLEAN DEFAULT false)
RETURNS BIGINT LANGUAGE plpgsql SET enable_seqscan = off AS $$
DECLARE
    seen lease%ROWTYPE;
    place TID := nullif(current_setting('lnnode.lease_row', true), '');
    counted BIGINT;
BEGIN
    UPDATE lease SET commits = commits + 1
    WHERE ctid = place AND epoch = mine AND commits >= known AND until > clock_timestamp()
    RETURNING ctid, commits INTO place, counted;
    IF NOT FOUND THEN
        SET LOCAL enable_seqscan = on;
        UPDATE lease SET commits = commits + 1
        WHERE epoch = mine AND commits >= known AND until > clock_timestamp()
        RETURNING ctid, commits INTO place, counted;
    END IF;
    IF FOUND AND is_next AND counted > known + 1 THEN
        RAISE EXCEPTION 'a later transaction came first' USING ERRCODE = 'serialization_failure';
    END IF;
    IF FOUND THEN
        PERFORM set_config('lnnode.lease_row', place::text, false);
        RETURN counted;
    END IF;
    SELECT * INTO seen FROM lease;
    IF seen.epoch < mine OR seen.commits < known THEN RAISE EXCEPTION 'went back' USING ERRCODE = 'LN002'; END IF;
    IF seen.epoch > mine THEN RAISE EXCEPTION '%', seen.holder USING ERRCODE = 'LN001'; END IF;
    RAISE EXCEPTION 'run out' USING ERRCODE = 'LN003';
END $$
"""
FIRST_SCHEMA = 2  # on PostgreSQL
TAKEN, ROLLED_BACK, RUN_OUT = "LN001", "LN002", "LN003"

READ = "SELECT epoch, commits, holder, extract(epoch FROM until - clock_timestamp())::float8 FROM lease"
# The lock's two keys are the epoch and the lease period in milliseconds.
LOCK = "SELECT pg_advisory_lock_shared(%s::int, %s::int)"
MAX_LOCK_KEY = 2**31 - 1
# Polled: a standby that queued for the lock would keep a reconnecting leader from getting it.
IS_UNLOCKED = "SELECT pg_try_advisory_xact_lock(%s::int, %s::int)"
LOCKED_PERIOD = (
    "SELECT max(objid::bigint)::float8 / 1000 FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 2 "
    "AND mode = 'ShareLock' AND classid::bigint = term.epoch "
    "AND database = (SELECT oid FROM pg_database WHERE datname = current_database())"
)
LOOK = f"SELECT *, EXISTS (SELECT FROM meta WHERE key = %s), ({LOCKED_PERIOD}) FROM ({READ}) AS term"  # noqa: S608 - constants
# Of a predecessor that hangs in the middle of a transaction: it would keep the row locked.
END_OTHERS = END_SESSIONS + "application_name = %s"
TAKE = (
    "UPDATE lease SET epoch = epoch + 1, holder = %s, until = clock_timestamp() + make_interval(secs => %s) "
    "WHERE epoch = %s AND until <= clock_timestamp() + make_interval(secs => %s) RETURNING epoch, commits"
)
# Also once it has run out, as long as nobody took over: the row is locked, so one of the two is first.
RENEW = (
    "UPDATE lease SET until = clock_timestamp() + make_interval(secs => %s) "
    "WHERE epoch = %s AND holder = %s AND commits >= %s"
)
RELEASE = "UPDATE lease SET until = clock_timestamp() WHERE epoch = %s AND holder = %s"
# Only the leader knows its last commits. It marks a database that lacks them as a copy, on which no backend
# starts, and ends the epoch of a standby that was faster.
MARK_AS_COPY = (
    "WITH ended AS (UPDATE lease SET epoch = epoch + 1, holder = %s, until = clock_timestamp()) "
    "INSERT INTO meta VALUES (%s, '') ON CONFLICT DO NOTHING"
)
READ_META = "SELECT key, value FROM meta WHERE key = ANY(%s)"
# A standby's note to the leader. It waits for no replica, and stays out of a database that `db migrate` is copying.
PUT_META = (
    "INSERT INTO meta SELECT %s, %s WHERE set_config('synchronous_commit', 'off', true) = 'off' "
    "AND NOT EXISTS (SELECT FROM meta WHERE key = %s) ON CONFLICT (key) DO UPDATE SET value = excluded.value"
)


def connect(url: str, name: str) -> PostgresConnection:
    """A single connection with a backend's settings and deadlines. Raises Refused, psycopg's errors."""
    return PostgresHosts(url).connect(name)


def turn_of(schema: int) -> str:
    """The function's name in a database of this schema: a backend of an older release that has waited while the schema
    changed finds none, and can't write.
    """
    return "lnnode_turn" if schema == FIRST_SCHEMA else f"lnnode_turn_{schema}"


class LeaderLease(Lease):
    """The lease on PostgreSQL, over its own connection and thread."""

    error = psycopg.Error

    def __init__(self, url: str, period_s: float) -> None:
        super().__init__(f"{os.uname().nodename}:{os.getpid()}", period_s, since_boot_s)
        self.servers = PostgresHosts(url)
        self.write_timeout_s = min(max(period_s * RENEW_SHARE, MIN_WRITE_TIMEOUT_S), MAX_WRITE_TIMEOUT_S)
        self._session = session_on(self.servers, LEASE_NAME, self._on_connect)
        self._has_lock = False  # on that session
        self._awaited_lock: tuple[int, int] | None = None  # the holder's, at the last look
        self._pulse: PeriodicThread | None = None

    def _on_connect(self, db: PostgresConnection) -> None:
        self._locked, self._has_lock = None, False
        db.execute(f"LISTEN {CHANNEL}")

    def _lock(self, db: PostgresConnection) -> None:
        """A pooler's session outlives its client, or ends without it."""
        keys = _lock_keys(self.epoch, self.period_s)
        if max(keys) <= MAX_LOCK_KEY and not is_pooled(db):
            db.execute(LOCK, keys)

    def _read(self) -> LeaseRow:
        with self._session.use(self.write_timeout_s) as db:
            row = LeaseRow(*db.execute(LOOK, (HANDOVER,)).fetchall()[0])
        self._awaited_lock = _lock_keys(row.epoch, row.locked_period_s) if row.locked_period_s else None
        return row

    def _take(self, epoch: int, max_left_s: float) -> CommitPosition | None:
        with self._session.use(self.write_timeout_s) as db:
            db.execute(END_OTHERS, (STORE_NAME,))
            # Once the replica has confirmed this, it has all that earlier epochs left unconfirmed.
            taken = db.execute(TAKE, (self.name, self.period_s, epoch, max_left_s)).fetchone()
        return None if taken is None else CommitPosition(*taken)

    def _renew(self) -> bool:
        try:
            with self._session.use(self.write_timeout_s) as db:
                if not self._has_lock:
                    self._lock(db)
                    self._has_lock = True
                if not db.execute(RENEW, (self.period_s, self.epoch, self.name, self.commits)).rowcount:
                    return False
                self.servers.prefer(db)  # the store follows the lease
        except psycopg.errors.UndefinedTable:
            raise self.lose(WENT_BACK) from None
        return True

    def _release(self) -> None:
        with self._session.use() as db:
            db.execute(RELEASE, (self.epoch, self.name))
            db.execute(f"NOTIFY {CHANNEL}")

    def _mark_as_copy(self) -> None:
        with self._session.use(self.write_timeout_s) as db:
            self._mark(db)

    def _mark(self, db: PostgresConnection) -> None:
        db.execute(MARK_AS_COPY, (self.name, COPY))

    async def released(self, runtime: Runtime, timeout_s: float) -> None:
        await runtime.run_blocking(LANE, partial(self.wait, timeout_s))

    def wait(self, seconds: float) -> None:
        """Wait until the holder releases the lease or its lock, for at most this long."""
        with self._session.use(seconds + self.write_timeout_s) as db:
            end_s, keys = since_boot_s() + seconds, self._awaited_lock
            while (left_s := end_s - since_boot_s()) > 0:
                if list(db.notifies(timeout=min(left_s, LOCK_POLL_S) if keys else left_s, stop_after=1)):
                    return
                if keys and db.execute(IS_UNLOCKED, keys).fetchone() == (True,):
                    return

    def read_meta(self, *keys: str) -> dict[str, bytes]:
        with self._session.use(self.write_timeout_s) as db:
            return dict(db.execute(READ_META, (list(keys),)).fetchall())

    def put_meta(self, key: str, value: bytes) -> None:
        with self._session.use(self.write_timeout_s) as db:
            db.execute(PUT_META, (key, value, HANDOVER))

    # on the store's connection

    def verify(self, db: PostgresConnection) -> None:
        """Raises FatalError unless this server has our lease and all our commits; also psycopg's errors."""
        try:
            self._verify(lambda: LeaseRow(*db.execute(READ).fetchall()[0]), partial(self._mark, db))
        except psycopg.errors.UndefinedTable:
            raise self.lose(WENT_BACK) from None
        self._lock(db)

    def went_back(self, db: PostgresConnection) -> FatalError:
        """Resign after the database lost commits, and mark it as a copy for the other backends."""
        return self._went_back(partial(self._mark, db))

    # the connection

    def _start_renewing(self) -> None:
        self._pulse = PeriodicThread("lease", self._beat)

    def _stop_renewing(self) -> None:
        if self._pulse is not None:
            self._pulse.stop(RELEASE_TIMEOUT_S)

    def disconnect(self) -> None:
        self._session.disconnect()

    def give_up(self) -> None:
        self.servers.end_within(RELEASE_TIMEOUT_S)

    def _close(self) -> None:
        self._session.close()


def _lock_keys(epoch: int, period_s: float) -> tuple[int, int]:
    return epoch, round(period_s * 1000)


def refusal(error: psycopg.Error) -> Refused:
    """The error to show an operator for a database that cannot be used."""
    return DatabaseFailure(text_of(error)).refusal
