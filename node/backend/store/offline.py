"""Reads and replaces a row of `meta` while no backend leads.

It neither migrates the schema nor counts as a commit, so a stale copy stays recognizable as one.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING, Protocol

from node.backend.store import migrations
from node.backend.store.sqlite_store import DATABASE, LOCK_TIMEOUT_S, SqliteStore, is_open_in_this_process
from node.backend.store.tables import META
from node.backend.store.watermark import FILE as WATERMARK
from node.config.model import BackendConfig
from node.errors import ErrorCode, Refused
from node.runtime.extras import pip_install
from node.runtime.periodic_thread import since_boot_s

if TYPE_CHECKING:
    from node.runtime.postgres import PostgresConnection

PATIENCE_PERIODS = 1.5  # leases: a killed leader leaves its own behind
HAS_CHANNELS = "SELECT EXISTS (SELECT 1 FROM channels WHERE closed = 0)"
# A leader that was only cut off could renew its lease, and write the row that it has in memory.
END_EPOCH = "UPDATE lease SET epoch = epoch + 1 WHERE epoch > 0"


class OfflineMeta(Protocol):
    """Every method raises Refused."""

    def read(self, *patterns: str) -> dict[str, bytes]:
        """The rows whose keys are LIKE one of these. A database that was never set up has none."""
        ...

    def has_channels(self) -> bool: ...

    def reserve(self) -> None:
        """Set up a new database, and refuse one on which a backend leads."""
        ...

    def replace(self, key: str, old: bytes | None, new: bytes) -> None: ...


def offline_meta(config: BackendConfig) -> OfflineMeta:
    return _PostgresMeta(config) if config.database else _SqliteMeta(config)


def _select(count: int, placeholder: str) -> str:
    return "SELECT key, value FROM meta WHERE " + " OR ".join([f"key LIKE {placeholder}"] * count)  # noqa: S608 - constants


def _check_unchanged(stored: bytes | None, old: bytes | None) -> None:
    if stored != old:
        raise Refused(
            "the settings were changed meanwhile; repeat this command", error_code=ErrorCode.SETTINGS_CHANGED
        )


class _SqliteMeta:
    def __init__(self, config: BackendConfig) -> None:
        self._path = config.directory / DATABASE

    @contextmanager
    def _connection(self) -> Iterator[sqlite3.Connection]:
        uri = f"{self._path.absolute().as_uri()}?mode=rw"
        in_use = f"{self._path}: a backend has it open, and its API does not answer; wait until it has started, or stop it"
        if is_open_in_this_process(self._path):
            raise Refused(in_use)
        try:
            with closing(sqlite3.connect(uri, uri=True, timeout=LOCK_TIMEOUT_S, isolation_level=None)) as db:
                migrations.check_version(db.execute("PRAGMA user_version").fetchone()[0], str(self._path))
                yield db
        except sqlite3.Error as error:
            if getattr(error, "sqlite_errorcode", 0) & 0xFF == sqlite3.SQLITE_BUSY:
                raise Refused(in_use) from error
            raise Refused(f"{self._path}: {error}; `lnnode doctor` shows why") from error

    def read(self, *patterns: str) -> dict[str, bytes]:
        if not self._path.exists():
            return {}
        with self._connection() as db:
            return dict(db.execute(_select(len(patterns), "?"), patterns).fetchall())

    def has_channels(self) -> bool:
        with self._connection() as db:
            return bool(db.execute(HAS_CHANNELS).fetchone()[0])

    def reserve(self) -> None:
        if self._path.exists():
            return
        if self._path.with_name(WATERMARK).exists():
            raise Refused(f"{self._path}: is missing; put it back first (docs/operate/backup-recovery.md)")
        SqliteStore(self._path).close()

    def replace(self, key: str, old: bytes | None, new: bytes) -> None:
        with self._connection() as db:
            db.execute("PRAGMA synchronous=FULL")
            db.execute("BEGIN EXCLUSIVE")
            _check_unchanged(dict(db.execute(_select(1, "?"), (key,)).fetchall()).get(key), old)
            db.execute(META.put, (key, new))
            db.execute("COMMIT")


class _PostgresMeta:
    def __init__(self, config: BackendConfig) -> None:
        self._url, self._lease_s = config.database, config.lease_s

    @contextmanager
    def _connection(self) -> "Iterator[PostgresConnection]":
        try:
            import psycopg  # noqa: PLC0415 - needs an extra
        except ImportError as error:
            raise Refused(f"database: {error}; run: {pip_install('postgres')}") from error
        from node.backend.store import lease  # noqa: PLC0415 - as above

        try:
            with closing(lease.connect(self._url, "lnnode config")) as db:
                yield db
        except psycopg.Error as error:
            raise lease.refusal(error) from error

    def read(self, *patterns: str) -> dict[str, bytes]:
        with self._connection() as db:
            if db.execute("SELECT to_regclass('lease')").fetchone() == (None,):
                return {}
            return dict(db.execute(_select(len(patterns), "%s").encode(), patterns).fetchall())

    def has_channels(self) -> bool:
        with self._connection() as db:
            return bool(db.execute(HAS_CHANNELS).fetchall()[0][0])

    def reserve(self) -> None:
        with self._connection() as db:
            from node.backend.store import lease, postgres_store  # noqa: PLC0415 - needs an extra

            postgres_store.prepare(self._url)
            end_s = since_boot_s() + PATIENCE_PERIODS * self._lease_s
            while True:
                ((_, _, holder, left_s),) = db.execute(lease.READ).fetchall()
                if left_s <= 0:
                    return
                if since_boot_s() + left_s > end_s:
                    raise _led_by(holder)
                db.execute("SELECT pg_sleep(%s)", (min(left_s, 0.5),))

    def replace(self, key: str, old: bytes | None, new: bytes) -> None:
        with self._connection() as db, db.transaction():
            from node.backend.store import lease  # noqa: PLC0415 - needs an extra

            ((_, _, holder, left_s),) = db.execute(f"{lease.READ} FOR UPDATE").fetchall()
            if left_s > 0:
                raise _led_by(holder)
            row = db.execute(_select(1, "%s").encode(), (key,)).fetchone()
            _check_unchanged(row[1] if row else None, old)
            db.execute(END_EPOCH)
            db.execute(META.put.replace("?", "%s").encode(), (key, new))


def _led_by(holder: str) -> Refused:
    return Refused(
        f"database: the backend {holder} leads, and does not answer here; run this command on its host, or stop it",
        error_code=ErrorCode.NOT_LEADER,
    )
