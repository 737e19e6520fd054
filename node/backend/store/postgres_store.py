"""The PostgreSQL store. Each transaction is fenced by the leader's lease."""

from contextlib import closing
from pathlib import Path

import psycopg

from node.backend.store import lease as leases
from node.backend.store import migrations
from node.backend.store.bulk import combined
from node.backend.store.damage import damaged
from node.backend.store.lease import LeaderLease, turn_of
from node.backend.store.lease_deadline import taken_over
from node.backend.store.postgres_pipeline import PostgresPipeline
from node.backend.store.postgres_reader import PostgresReader
from node.backend.store.postgres_session import (
    NOT_UTF8,
    POOLED,
    FsyncOff,
    codec_of,
    is_new_and_not_utf8,
    is_pooled,
    session_on,
)
from node.backend.store.replication import REQUIRE, Replication, read_replication
from node.backend.store.store import (
    SCHEMA,
    SCHEMA_VERSION,
    CommitPosition,
    Statements,
    Store,
    StoreUnavailable,
)
from node.backend.store.tables import META, Parameters, RowReader
from node.errors import FatalError, Invalid, Refused
from node.runtime import logs
from node.runtime.postgres import PostgresConnection, PostgresHosts, text_of

TYPES = ((" BLOB", " BYTEA"), (" INTEGER", " BIGINT"), (" WITHOUT ROWID", ""))
VERSION_KEY = "schema"
CREATE_LOCK = 0x6C6E_6E6F  # so that two that start at once don't both create the tables
# Classes of errors after which the same may succeed: connection, a server that became a replica, conflict, resources
# (but no full disk), a lock, shutdown.
TRANSIENT_CLASSES = ("08", "25", "40", "53", "55", "57")
CORRUPTED = ("XX001", "XX002")  # data, an index
DISK_FULL = "53100"
MAX_MIGRATION_SILENCE_S = 600.0  # one step may index a large table
TURN = f"SELECT {turn_of(SCHEMA_VERSION)}(%s, %s, %s)".encode()
# Each forward rewrites rows of these small tables. Free space in a page lets the server replace a row there without
# a vacuum, and without touching the indexes. Truncating a table would lock out commits.
_VACUUM = "autovacuum_vacuum_scale_factor=0.02", "autovacuum_vacuum_cost_delay=0", "vacuum_truncate=false"
STORAGE = {
    "channels": ("fillfactor=50", "toast_tuple_target=8160", *_VACUUM),
    "sessions": ("fillfactor=50", *_VACUUM),
    "forwards": _VACUUM,
    "payment_parts": _VACUUM,
    "days": ("fillfactor=50", *_VACUUM),
    "lease": _VACUUM,
}

log = logs.get("store")


def prepare(url: str, servers: PostgresHosts | None = None) -> bytes | None:
    """Create the tables if there are none. Returns the database's node id, or None for a new one.

    `servers` are the URL's hosts, if a lease has them already. Raises Refused for an unusable database, and
    psycopg's OperationalError if no server answers.
    """
    try:
        with (
            closing(session_on(servers or PostgresHosts(url), leases.LEASE_NAME)) as session,
            session.use() as db,
        ):
            return _prepare(db)
    except FsyncOff as error:
        raise Refused(f"database: {error}") from error


def _prepare(db: PostgresConnection) -> bytes | None:
    if is_new_and_not_utf8(db):
        raise Refused(str(NOT_UTF8))
    if is_pooled(db):
        if db.execute("SELECT to_regclass('lease')").fetchone() == (None,):
            raise Refused(str(POOLED))
        log.error("database_pooled", remedy=POOLED.remedy)  # a node that does not start defends no channel
    with db.transaction():
        db.execute("SELECT pg_advisory_xact_lock(%s)", (CREATE_LOCK,))
        (ours, theirs) = db.execute("SELECT to_regclass('lease'), to_regclass('channels')").fetchone() or ()
        if ours is None and theirs is not None:
            raise Refused("database: belongs to another program; name a database of its own")
        if ours is None:
            turn = leases.CREATE_TURN.format(name=turn_of(SCHEMA_VERSION))
            for statement in (*_translate_sql(SCHEMA).split(";"), leases.CREATE, leases.BEGIN, turn):
                db.execute(statement.encode())
            _set_storage(db)
            db.execute("INSERT INTO meta VALUES (%s, %s)", (VERSION_KEY, bytes([SCHEMA_VERSION])))
    migrations.check_version(_version(db), "database")  # an older one is migrated once we hold the lease
    row = db.execute("SELECT value FROM meta WHERE key = 'node_id'").fetchone()
    return None if row is None else bytes(row[0])


def _set_storage(db: PostgresConnection) -> None:
    """A parameter that the operator has set keeps its value."""
    for table, wanted in STORAGE.items():
        present = db.execute("SELECT unnest(reloptions) FROM pg_class WHERE oid = %s::regclass", (table,))
        names = {option.partition("=")[0] for (option,) in present}
        if missing := [option for option in wanted if option.partition("=")[0] not in names]:
            db.execute(f"ALTER TABLE {table} SET ({', '.join(missing)})".encode())


def _translate_error(error: psycopg.Error) -> Exception:
    """Errors that are bugs of ours are returned unchanged."""
    if error.sqlstate in CORRUPTED:
        return damaged("database", text_of(error))
    return StoreUnavailable(f"database: {text_of(error)}") if is_transient_error(error) else error


def is_transient_error(error: psycopg.Error) -> bool:
    """Whether the same call may succeed later."""
    is_connection = isinstance(error, psycopg.OperationalError | psycopg.InterfaceError)
    return is_connection or (error.sqlstate or "").startswith(TRANSIENT_CLASSES)


def _translate_sql(sql: str) -> str:
    """Translate SQLite's types and placeholders to PostgreSQL's."""
    for ours, theirs in (*TYPES, ("?", "%s")):
        sql = sql.replace(ours, theirs)
    return sql


def _version(db: PostgresConnection) -> int:
    row = db.execute("SELECT value FROM meta WHERE key = %s", (VERSION_KEY,)).fetchone()
    return 0 if row is None else int.from_bytes(row[0], "big")


class PostgresStore(Store):
    """The database of a node whose lease is ours."""

    has_reports = True

    def __init__(self, url: str, lease: LeaderLease, *, require_replication: bool = False) -> None:
        """`lease` has been taken at `url`. Raises Refused for the database of a newer release, psycopg's errors."""
        self._lease = lease
        self._guards = ((REQUIRE, ()),) if require_replication else ()
        self.epoch = lease.epoch
        self.found = CommitPosition(lease.found_epoch, lease.commits)
        self._session = session_on(lease.servers, leases.STORE_NAME, lease.verify)
        self._pipeline: PostgresPipeline | None = None
        self._is_in_doubt = False  # a commit may be on the primary and not on its replica
        self._is_repeating = False
        try:
            with self._session.use() as db:
                self._codec = codec_of(db)
                self._upgrade(db)
                self._reader = PostgresReader(lease, db, _translate_error)
        except (Refused, psycopg.Error):
            self._session.close()
            raise

    def check_text(self, field: str, text: str) -> None:
        if "\0" in text:
            raise Invalid(f"{field}: contains a NUL character; remove it")
        try:
            text.encode(self._codec)
        except UnicodeEncodeError as error:
            raise Invalid(
                f"{field}: the database's encoding {self._codec} lacks {text[error.start]!r}; leave that out"
            ) from None

    def _upgrade(self, db: PostgresConnection) -> None:
        """Migrate the schema. Only with the lease: until then an older release may be writing."""
        version = _version(db)
        migrations.check_version(version, "database")
        if version == SCHEMA_VERSION:
            return

        def run(sql: str, parameters: Parameters = ()) -> list[tuple[object, ...]]:
            done = db.execute(_translate_sql(sql).encode(), parameters or None)
            return done.fetchall() if done.description else []

        db.silence_s = MAX_MIGRATION_SILENCE_S
        with db.transaction():
            run("SET LOCAL idle_in_transaction_session_timeout = 0")
            before, after = turn_of(version), turn_of(SCHEMA_VERSION)
            turn = db.execute(f"SELECT {before}(%s, %s)".encode(), (self.epoch, self._lease.commits))
            migrations.upgrade(version, run)
            _set_storage(db)
            run(f"DROP FUNCTION {before}")
            db.execute(leases.CREATE_TURN.format(name=after).encode())
            run(META.put, (VERSION_KEY, bytes([SCHEMA_VERSION])))
        (self._lease.commits,) = turn.fetchall()[0]
        self.commits += 1

    def commit(self, statements: Statements) -> None:
        self._lease.holds()
        try:
            with self._session.use(self._lease.write_timeout_s) as db:
                self._transaction(db, statements)
        except psycopg.Error as error:
            raise self._failure(error) from error
        self.commits += 1

    def _transaction(self, db: PostgresConnection, statements: Statements) -> None:
        """Commit in one round trip, or in two after a failure.

        A transaction that carries its COMMIT may reach the server long after we gave it up, so the server takes it
        only as the very next one. A repeat does not know the count, and sends COMMIT once it has locked the lease.
        """
        if self._pipeline is None or self._pipeline.db is not db:
            self._pipeline, self._reader.writer = PostgresPipeline(db), db
        is_first_try, self._is_repeating = not self._is_repeating, True
        turn = TURN.decode(), (self.epoch, self._lease.commits, is_first_try)
        try:
            commits = self._pipeline.commit(
                (turn, *self._guards, *combined(statements)), at_once=is_first_try
            )
        except psycopg.Error as error:
            if error.sqlstate == leases.ROLLED_BACK:
                raise self._lease.went_back(db) from error
            self._is_in_doubt |= is_transient_error(error)
            raise
        assert commits is not None, "the turn returns its count, or raises"
        self._lease.commits = int(commits)
        self._is_in_doubt = self._is_repeating = False

    @property
    def reader(self) -> RowReader:
        return self._reader

    def rows(self, sql: str, parameters: Parameters = ()) -> list[tuple[object, ...]]:
        if self._is_in_doubt:
            self.commit([])  # replication is in order: with this one the replica has all before it
        try:
            with self._session.use() as db:
                return db.execute(sql.replace("?", "%s").encode(), parameters).fetchall()
        except psycopg.Error as error:
            raise self._failure(error) from error

    def meta_values(self, prefix: str) -> list[bytes]:
        """Read with a write's timeout: this is polled, and must not block a commit on a dead connection."""
        try:
            with self._session.use(self._lease.write_timeout_s) as db:
                return [
                    value
                    for (value,) in db.execute("SELECT value FROM meta WHERE key LIKE %s", (f"{prefix}%",))
                ]
        except psycopg.Error as error:
            raise self._failure(error) from error

    @property
    def position(self) -> CommitPosition:
        """By the database's count, which includes transactions that were repeated."""
        return CommitPosition(self.epoch, self._lease.commits)

    def _failure(self, error: psycopg.Error) -> Exception:
        """Translate a database error into ours. Other errors are returned unchanged."""
        code, text = error.sqlstate or "", text_of(error)
        if code == leases.TAKEN:
            return self._lease.lose(taken_over(error.diag.message_primary or "somebody"))
        if code == DISK_FULL:
            return FatalError(
                f"the database's disk is full: {text}; nothing is lost: make room, then start again"
            )
        if code == leases.RUN_OUT:
            self._session.disconnect()  # the lease may be renewed on another server by now
            return StoreUnavailable("the lease ran out while the database did not answer")
        if is_transient_error(error):
            self._session.disconnect()
        return _translate_error(error)

    def backup(self, target: Path) -> None:
        raise Refused(
            "PostgreSQL has its own tools for it: pg_basebackup with continuous archiving, or pg_dump"
        )

    def leads(self) -> bool:
        return self._lease.holds()

    @property
    def is_lease_in_doubt(self) -> bool:
        return self._lease.is_in_doubt

    def replication(self) -> Replication:
        hosts = (each.get("hostaddr") or each.get("host", "") for each in self._lease.servers.hosts)
        try:
            return read_replication(self.reader, tuple(hosts))
        except psycopg.Error as error:  # a managed server may hide these views, which must not stop the node
            raise StoreUnavailable(f"database: {text_of(error)}") from error

    def note_progress(self) -> None:
        self._lease.note_progress()

    @property
    def lease_left_s(self) -> float | None:
        return self._lease.left_s

    @property
    def failure(self) -> str:
        return self._lease.failure

    def close(self) -> None:
        self._reader.close()
        self._session.close()
        self._lease.release()
