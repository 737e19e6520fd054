"""The tower's SQLite database. Every call blocks, and every change is durable when it returns."""

import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from node.errors import Refused

DATABASE = "tower.sqlite"
VERSION = 1
SEQUENCE_BITS = 16  # a state's id is its session's id and its sequence number, so a session is one range
HINTS_AT_ONCE = 500
KEPT_BLOCKS = 288  # hashes, to find where a reorg began

SCHEMA = """
CREATE TABLE chain (network TEXT NOT NULL);
CREATE TABLE sessions (
    id INTEGER PRIMARY KEY AUTOINCREMENT, key BLOB NOT NULL, is_public INTEGER NOT NULL, source TEXT NOT NULL,
    blob_type INTEGER NOT NULL, feerate_per_kw INTEGER NOT NULL, max_updates INTEGER NOT NULL,
    applied INTEGER NOT NULL, UNIQUE (key, is_public)
);
CREATE TABLE states (id INTEGER PRIMARY KEY, hint BLOB NOT NULL, sealed BLOB NOT NULL);
CREATE INDEX states_hint ON states (hint);
CREATE TABLE blocks (height INTEGER PRIMARY KEY, hash BLOB NOT NULL);
CREATE TABLE penalties (
    breach BLOB NOT NULL, output_index INTEGER NOT NULL, tx BLOB NOT NULL, sat INTEGER NOT NULL,
    fee_sat INTEGER NOT NULL, is_public INTEGER NOT NULL, breach_height INTEGER NOT NULL,
    spent_height INTEGER NOT NULL, PRIMARY KEY (breach, output_index)
)
"""
MATCHES = "CREATE TABLE IF NOT EXISTS matches (txid BLOB PRIMARY KEY, height INTEGER NOT NULL, block_hash BLOB NOT NULL)"


class TowerSession(NamedTuple):
    id: int
    key: bytes
    is_public: int
    source: str  # the network that a public one was created from; empty if that has no limit
    blob_type: int
    feerate_per_kw: int
    max_updates: int
    applied: int


class StoredState(NamedTuple):
    id: int
    sealed: bytes
    is_public: int
    blob_type: int
    feerate_per_kw: int


class HintMatch(NamedTuple):
    """A confirmed transaction whose hint the tower has states for."""

    txid: bytes
    height: int
    block_hash: bytes


class Penalty(NamedTuple):
    """A justice transaction, by the to_local output that it spends."""

    breach: bytes
    output_index: int
    tx: bytes
    sat: int
    fee_sat: int
    is_public: int
    breach_height: int
    spent_height: int = 0  # since when the output is spent, or reorged out; 0 while it can be spent


class TowerStore:
    """Its methods raise Refused where the disk fails or is full."""

    def __init__(self, path: Path, network: str) -> None:
        """Raises Refused."""
        self._path = path
        with self._errors():
            self._db = sqlite3.connect(path, timeout=1.0, isolation_level=None, check_same_thread=False)
        try:
            self._prepare(network)
        except Refused:
            self._db.close()
            raise

    def _prepare(self, network: str) -> None:
        with self._errors():
            for pragma in ("locking_mode=EXCLUSIVE", "journal_mode=WAL", "synchronous=FULL", "fullfsync=ON"):
                self._db.execute(f"PRAGMA {pragma}")
        with self._transaction() as db:
            (version,) = db.execute("PRAGMA user_version").fetchone()
            if version > VERSION:
                raise Refused(f"{self._path}: is of a newer release; start that one")
            if not version:
                for statement in SCHEMA.split(";"):
                    db.execute(statement)
                db.execute("INSERT INTO chain VALUES (?)", (network,))
                db.execute(f"PRAGMA user_version={VERSION}")
            db.execute(MATCHES)
            (known,) = db.execute("SELECT network FROM chain").fetchone()
            if known != network:
                raise Refused(
                    f"network: is {network}, and {self._path} is of {known}; name another tower_dir"
                )

    def close(self) -> None:
        self._db.close()

    def sessions(self) -> list[TowerSession]:
        return [TowerSession(*row) for row in self._read("SELECT * FROM sessions")]

    def create(self, session: TowerSession) -> TowerSession:
        """With the id that it gets. It replaces an empty session of the same key."""
        with self._transaction() as db:
            made = db.execute("REPLACE INTO sessions VALUES (NULL, ?, ?, ?, ?, ?, ?, ?)", session[1:])
            return session._replace(id=made.lastrowid or 0)

    def add(self, session: TowerSession, states: Sequence[tuple[int, bytes, bytes]]) -> None:
        """`states`: sequence number, hint and blob, in order."""
        rows = [(session.id << SEQUENCE_BITS | sequence, hint, blob) for sequence, hint, blob in states]
        with self._transaction() as db:
            db.executemany("REPLACE INTO states VALUES (?, ?, ?)", rows)
            db.execute("UPDATE sessions SET applied = ? WHERE id = ?", (states[-1][0], session.id))

    def delete(self, session: TowerSession) -> None:
        first, end = session.id << SEQUENCE_BITS, session.id + 1 << SEQUENCE_BITS
        with self._transaction() as db:
            db.execute("DELETE FROM states WHERE id >= ? AND id < ?", (first, end))
            db.execute("DELETE FROM sessions WHERE id = ?", (session.id,))

    def known_hints(self, hints: Sequence[bytes]) -> set[bytes]:
        found, ordered = set[bytes](), sorted(hints)  # neighbours share the index's pages
        for start in range(0, len(ordered), HINTS_AT_ONCE):
            some = ordered[start : start + HINTS_AT_ONCE]
            sql = f"SELECT DISTINCT hint FROM states WHERE hint IN ({','.join('?' * len(some))})"  # noqa: S608 - only question marks
            found.update(hint for (hint,) in self._read(sql, *some))
        return found

    def states(self, hint: bytes, after: int, most: int, *, is_public: bool) -> list[StoredState]:
        """Those with this hint, by id. Anybody who knows a txid can store some."""
        sql = (
            "SELECT states.id, sealed, is_public, blob_type, feerate_per_kw FROM states CROSS JOIN sessions "  # noqa: S608 - a constant
            f"ON sessions.id = states.id >> {SEQUENCE_BITS} WHERE hint = ? AND states.id > ? AND is_public = ? "
            "ORDER BY states.id LIMIT ?"
        )
        return [StoredState(*row) for row in self._read(sql, hint, after, is_public, most)]

    def blocks(self) -> dict[int, bytes]:
        """The hashes of the last blocks that were checked, by height."""
        return dict(self._read("SELECT height, hash FROM blocks ORDER BY height"))

    def matches(self) -> list[HintMatch]:
        """Those whose public states have yet to be tried."""
        return [HintMatch(*row) for row in self._read("SELECT * FROM matches ORDER BY height")]

    def tried(self, txids: Sequence[bytes]) -> None:
        with self._transaction() as db:
            db.executemany("DELETE FROM matches WHERE txid = ?", [(each,) for each in txids])

    def checked(self, height: int, block_hash: bytes, matches: Sequence[HintMatch] = ()) -> None:
        """Make it the last block that was checked, but for the public states of these matches."""
        with self._transaction() as db:
            db.executemany("REPLACE INTO matches VALUES (?, ?, ?)", matches)
            db.execute("DELETE FROM blocks WHERE height >= ? OR height <= ?", (height, height - KEPT_BLOCKS))
            db.execute("INSERT INTO blocks VALUES (?, ?)", (height, block_hash))

    def penalties(self) -> list[Penalty]:
        return [Penalty(*row) for row in self._read("SELECT * FROM penalties")]

    def keep(self, penalty: Penalty) -> None:
        with self._transaction() as db:
            db.execute("REPLACE INTO penalties VALUES (?, ?, ?, ?, ?, ?, ?, ?)", penalty)

    def forget(self, penalty: Penalty) -> None:
        with self._transaction() as db:
            db.execute("DELETE FROM penalties WHERE breach = ? AND output_index = ?", penalty[:2])

    def _read(self, sql: str, *parameters: object) -> list[Any]:
        with self._errors():
            return self._db.execute(sql, parameters).fetchall()

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        with self._errors():
            self._db.execute("BEGIN IMMEDIATE")
            try:
                yield self._db
                self._db.execute("COMMIT")
            finally:
                if self._db.in_transaction:
                    self._db.execute("ROLLBACK")

    @contextmanager
    def _errors(self) -> Iterator[None]:
        try:
            yield
        except sqlite3.DatabaseError as error:
            is_busy = getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_BUSY
            remedy = (
                "another tower is running on it" if is_busy else "check the disk and the file's permissions"
            )
            raise Refused(f"{self._path}: {error}; {remedy}") from error
