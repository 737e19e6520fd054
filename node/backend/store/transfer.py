"""Moves a node's state between SQLite and PostgreSQL. `engine` says which copy may start at each moment."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from hashlib import sha256
from typing import Any

import msgspec
import psycopg

from node.backend.store import identity
from node.backend.store.engine import HANDOVER, MOVED, POSTGRES, SQLITE
from node.backend.store.leadership import MAX_WAIT_S, PATIENCE_PERIODS
from node.backend.store.lease import LeaderLease, refusal
from node.backend.store.postgres_store import VERSION_KEY, PostgresStore, prepare
from node.backend.store.sqlite_store import COMMITS, DATABASE, EPOCH, SqliteStore
from node.backend.store.store import COPY, CommitPosition, Statements, Store
from node.backend.store.tables import META, TABLES, Parameters, SqlTable
from node.backend.store.watermark import Watermark
from node.config.model import BackendConfig
from node.errors import Refused
from node.runtime.periodic_thread import since_boot_s

BATCH_ROWS = 1_000  # of one transaction; a row has at most some 100 kB
MOVE_ID_SIZE = 16
OF_THE_ENGINE = frozenset(
    {VERSION_KEY, COMMITS, EPOCH, MOVED, HANDOVER}
)  # rows of `meta` that are not copied
# It ends our epoch too: the next one begins above the source's epoch, which frontends have seen.
CATCH_UP = (
    "UPDATE lease SET epoch = GREATEST(epoch, ?), commits = GREATEST(commits, ?), until = clock_timestamp()"
)

ONCE: list[Parameters] = [()]

Progress = Callable[[str], None]
Entropy = Callable[[int], bytes]


def to_postgres(config: BackendConfig, url: str, progress: Progress, entropy: Entropy) -> None:
    """Migrate to PostgreSQL, or finish an interrupted move. Raises Refused; one copy can still start."""
    if not (config.directory / DATABASE).exists():
        raise Refused(f"{config.directory / DATABASE}: does not exist; check data_dir")
    _run(config, url, progress, entropy, _DatabaseMove.to_postgres)


def to_sqlite(config: BackendConfig, url: str, progress: Progress, entropy: Entropy) -> None:
    """As `to_postgres`."""
    _run(config, url, progress, entropy, _DatabaseMove.to_sqlite)


def _run(
    config: BackendConfig,
    url: str,
    progress: Progress,
    entropy: Entropy,
    work: "Callable[[_DatabaseMove], None]",
) -> None:
    try:
        with ExitStack() as held:
            work(_DatabaseMove(config, url, progress, entropy, held))
    except psycopg.Error as error:
        raise refusal(error) from error


class _DatabaseMove:
    """Holds SQLite's lock and PostgreSQL's lease, so that no backend runs on either."""

    def __init__(
        self, config: BackendConfig, url: str, progress: Progress, entropy: Entropy, held: ExitStack
    ) -> None:
        self._config, self._url, self._progress, self._held = config, url, progress, held
        self._node_id = identity.load_node_id(config.directory)
        self._id = entropy(MOVE_ID_SIZE)
        self._sqlite = held.enter_context(closing(SqliteStore(config.directory / DATABASE)))
        identity.check_owner(self._sqlite.meta("node_id"), self._node_id)
        self._postgres = self._lead()

    def to_postgres(self) -> None:
        if self._live_engine() == SQLITE:
            position = self._check_source(self._sqlite)
            wipe = [f"TRUNCATE {name}" for name in TABLES if name != META.name]
            wipe.append(f"{META.delete_all} WHERE key <> '{VERSION_KEY}'")
            claim: Statements = [
                *((sql, ONCE) for sql in wipe),
                (META.put, [(HANDOVER, self._id)]),
                (CATCH_UP, [tuple(position)]),
            ]
            self._commit(self._postgres, claim, "PostgreSQL is reserved")
            self._postgres.close()
            self._postgres = self._lead()
            if self._postgres.meta(HANDOVER) != self._id:
                raise Refused("database: another migration has claimed it; run only one")
            self._copy(self._sqlite, self._postgres)
            self._commit(self._sqlite, [(META.put, [(MOVED, self._id)])], "SQLite is retired")
        else:
            self._check_source(self._postgres)
        self._commit(self._postgres, [(META.delete, [(HANDOVER,)])], "PostgreSQL has the node")
        Watermark(self._config.directory, POSTGRES).witness(self._node_id, self._postgres.position)

    def to_sqlite(self) -> None:
        sqlite, postgres = self._sqlite, self._postgres
        if self._live_engine() == POSTGRES:
            self._check_source(postgres)
            # An interrupted move may have left a mark that depends on the SQLite file, which is wiped next.
            self._commit(postgres, [(META.delete, [(HANDOVER,)])], "PostgreSQL is locked")
            sqlite.found = postgres.position  # its count goes on from there
            marks: list[Parameters] = [(MOVED, self._id), (EPOCH, postgres.epoch.to_bytes(8, "big"))]
            claim: Statements = [*((table.delete_all, ONCE) for table in TABLES.values()), (META.put, marks)]
            self._commit(sqlite, claim, "SQLite is reserved")
            self._copy(postgres, sqlite)
            self._commit(postgres, [(META.put, [(HANDOVER, self._id)])], "standbys are shut out")
            self._commit(
                sqlite, [(META.delete, [(MOVED,)])], "SQLite has the node, and PostgreSQL is retired"
            )
        else:
            self._check_source(sqlite)
        position = CommitPosition(sqlite.found.epoch, sqlite.position.commits)
        Watermark(self._config.directory, SQLITE).witness(self._node_id, position)

    def _live_engine(self) -> str:
        sqlite, postgres = self._sqlite, self._postgres
        in_sqlite = sqlite.meta("node_id") is not None and sqlite.meta(MOVED) is None
        in_postgres = postgres.meta("node_id") is not None and postgres.meta(HANDOVER) in (
            None,
            sqlite.meta(MOVED),
        )
        path = self._config.directory / DATABASE
        if in_sqlite and in_postgres:
            raise Refused(
                f"{path} and PostgreSQL both hold this node, and neither is overwritten; "
                "move the file away if it is obsolete, or else name an empty database"
            )
        if not in_sqlite and not in_postgres:
            raise Refused(f"neither {path} nor PostgreSQL holds this node; check data_dir and the URL")
        return SQLITE if in_sqlite else POSTGRES

    def _check_source(self, source: Store) -> CommitPosition:
        """Check that the source is the newest copy, or the move would make a stale one look current."""
        if source.meta(COPY) is not None:
            raise Refused(
                "the database is a backup; start the backend on it first (docs/operate/backup-recovery.md)"
            )
        watermark = Watermark(self._config.directory)
        if source is self._sqlite and watermark.last_engine() == POSTGRES:
            raise Refused(
                f"this node last ran on PostgreSQL, so {self._config.directory / DATABASE} is obsolete; "
                "name the database that it ran on"
            )
        watermark.check(source.found)
        # Without an engine: the marks in the databases decide now. Only a leader's note vouches for a database.
        watermark.witness(self._node_id, source.found)
        return source.found

    def _copy(self, source: Store, target: Store) -> None:
        for table in TABLES.values():
            copied = _TableDigest()
            for rows in _batches(source, table):
                target.commit([(table.add, rows)])
                copied.add(rows)
            stored = _TableDigest()
            for rows in _batches(target, table):
                self._postgres.note_progress()  # also while only SQLite is read
                stored.add(rows)
            if stored != copied:
                raise Refused(
                    f"table {table.name}: the copy differs ({stored.rows:,} of {copied.rows:,} rows); "
                    "the node stays on its present database"
                )
            if copied.rows:
                self._progress(f"{table.name}: {copied.rows:,} rows copied and verified")

    def _commit(self, store: Store, statements: Statements, done: str) -> None:
        store.commit(statements)
        self._progress(done)

    def _lead(self) -> PostgresStore:
        """Take the lease, waiting for that of a killed backend or migration to expire."""
        lease = LeaderLease(self._url, self._config.lease_s)
        self._held.callback(lease.release)
        identity.check_owner(prepare(self._url, lease.servers), self._node_id)
        end_s = since_boot_s() + PATIENCE_PERIODS * self._config.lease_s
        while (left_s := lease.attempt()) is not None:
            if since_boot_s() > end_s:
                raise Refused(f"database: the backend {lease.holder} leads; stop it and its standby first")
            lease.wait(min(left_s + 0.001, MAX_WAIT_S))
        return self._held.enter_context(closing(PostgresStore(self._url, lease)))


class _TableDigest(msgspec.Struct):
    """Independent of the order, since the engines sort text differently."""

    rows: int = 0
    total: int = 0

    def add(self, rows: list[Parameters]) -> None:
        self.rows += len(rows)
        self.total += sum(int.from_bytes(sha256(msgspec.msgpack.encode(row)).digest(), "big") for row in rows)


def _batches(store: Store, table: SqlTable[Any]) -> Iterator[list[Parameters]]:
    key = ", ".join(table.columns[: table.keys])
    first = table.query(f"ORDER BY {key} LIMIT {BATCH_ROWS}")
    following = table.query(
        f"WHERE ({key}) > ({', '.join('?' * table.keys)}) ORDER BY {key} LIMIT {BATCH_ROWS}"
    )
    rows = store.rows(first.sql)
    while rows:
        store.note_progress()  # a lease is renewed only while its holder shows signs of life
        yield [row for row in rows if table is not META or row[0] not in OF_THE_ENGINE]
        rows = store.rows(following.sql, rows[-1][: table.keys])
