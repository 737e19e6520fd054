"""SQLite: write-ahead log, synchronous=FULL, one file that one backend holds."""

import contextlib
import errno
import os
import sqlite3
from pathlib import Path
from weakref import WeakValueDictionary

from node.backend.store import migrations
from node.backend.store.bulk import combined
from node.backend.store.damage import damaged
from node.backend.store.store import (
    COPY,
    SCHEMA,
    SCHEMA_VERSION,
    CommitPosition,
    Statements,
    Store,
    StoreUnavailable,
)
from node.backend.store.tables import META, Parameters, RowReader
from node.errors import FatalError, Refused
from node.runtime import portable
from node.runtime.diagnosis.disk import DISK_FAULTS, disk_alarms, read_disks
from node.runtime.worker_thread import thread_lock

DATABASE = "lnnode.sqlite"  # in the data_dir
LOCK_TIMEOUT_S = 1.0  # a stopping backend releases it sooner; a running one never does
WHERE_TO_WRITE = "The backend writes the copy: under its systemd unit, use /var/backups/lnnode or /tmp"
CHECK_THE_DISK = "check the disk and its quota; this is no sign of damage, so keep the database"
BACKUP_PAGES = 256  # a megabyte at a time: a commit waits for one such step, about a millisecond
BACKUP_PAUSE_S = 0.005  # while a commit is under way
EPOCH, COMMITS = "epoch", "commits"

# By device and inode. The file's lock keeps out other processes only.
_open_stores: "WeakValueDictionary[tuple[int, int], SqliteStore]" = WeakValueDictionary()


class SqliteStore(Store):
    """One database file, held exclusively: a second backend on the same file is refused."""

    has_reader = True  # needs the write-ahead log, and commits that end their transaction

    def __init__(self, path: Path) -> None:
        """Open or create. Raises Refused where the file is in use, of a newer release, or no database of ours."""
        self._path = path
        _keep_private(path)
        self._reader = _SqliteReader(path)
        try:
            self._db = _connect(path)
        except sqlite3.DatabaseError as error:
            raise _refusal(path, error) from error
        self._file = _file_id(path)
        try:
            if is_open_in_this_process(path):
                raise _in_use(path)
            self._prepare()
            self.found = CommitPosition(self._number(EPOCH), self._number(COMMITS))
        except UnicodeDecodeError as error:  # SQLite's own message quotes the damaged schema
            self._db.close()
            raise damaged(path, "its schema cannot be read") from error
        except sqlite3.DatabaseError as error:
            self._db.close()
            raise _refusal(path, error) from error
        except Refused:
            self._db.close()
            raise
        self.epoch = self.found.epoch + 1
        _open_stores[self._file] = self

    def _prepare(self) -> None:
        run = self._db.execute
        if not self.has_reader:
            run("PRAGMA locking_mode=EXCLUSIVE")
        (version,) = run("PRAGMA user_version").fetchone()
        if version == 0 and run("SELECT count(*) FROM sqlite_master").fetchone() != (0,):
            raise Refused(f"{self._path}: belongs to another program; name another data_dir")
        self._choose_journal()
        run("BEGIN EXCLUSIVE")
        (version,) = run("PRAGMA user_version").fetchone()
        migrations.check_version(version, str(self._path))
        if version == 0:
            for statement in SCHEMA.split(";"):
                run(statement)
        else:
            migrations.upgrade(version, self.rows)
        run(f"PRAGMA user_version={SCHEMA_VERSION}")
        run("COMMIT")

    def _choose_journal(self) -> None:
        run = self._db.execute
        run("PRAGMA journal_mode=WAL")
        run("PRAGMA synchronous=FULL")  # WAL with FULL syncs at every commit; never traded for speed
        run("PRAGMA fullfsync=ON")  # F_FULLFSYNC on macOS, whose fsync stops at the drive's cache
        run("PRAGMA wal_autocheckpoint=4000")  # 16 MB: checkpoints cost two more syncs each

    def commit(self, statements: Statements) -> None:
        db = self._db
        position = self.position.commits + 1
        try:
            db.execute("BEGIN IMMEDIATE")
            try:
                for sql, parameters in combined(statements):
                    db.execute(sql, parameters)
                db.execute(META.put, (COMMITS, position.to_bytes(8, "big")))
                db.execute("COMMIT")
            except BaseException:
                if db.in_transaction:  # a full disk has rolled it back already
                    db.execute("ROLLBACK")
                raise
        except sqlite3.DatabaseError as error:
            _explain(self._path, error)
            raise
        self.commits += 1

    def rows(self, sql: str, parameters: Parameters = ()) -> list[tuple[object, ...]]:
        try:
            return self._db.execute(sql, parameters).fetchall()
        except sqlite3.DatabaseError as error:
            _explain(self._path, error)
            raise

    @property
    def reader(self) -> RowReader:
        return self._reader if self.has_reader else self

    def _number(self, key: str) -> int:
        return int.from_bytes(self.meta(key) or b"", "big")

    def backup(self, target: Path) -> None:
        if os.path.lexists(target):
            raise Refused(f"{target}: exists; name a new file")
        draft = target.with_name(target.name + ".partial")
        try:
            draft.unlink(missing_ok=True)
            handle = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
            os.close(handle)
            copy = sqlite3.connect(draft, check_same_thread=False)
            try:
                # On the connection that commits, so the copy includes changes made meanwhile.
                self._db.backup(copy, pages=BACKUP_PAGES, sleep=BACKUP_PAUSE_S)
                copy.execute(META.put, (COPY, b"\1"))
                copy.commit()
            finally:
                copy.close()
            sync(draft)
            draft.rename(target)
            sync(target.parent)
        except (OSError, sqlite3.Error) as error:
            with contextlib.suppress(OSError):
                draft.unlink()
            is_denied = isinstance(error, OSError) and error.errno in (errno.EROFS, errno.EACCES)
            remedy = f". {WHERE_TO_WRITE}" if is_denied else ""
            raise Refused(f"{target}: {error}; nothing was left there{remedy}") from error

    def leads(self) -> bool:
        return True  # the file is locked for as long as we live

    def close(self) -> None:
        self._reader.close()
        self._db.close()
        if _open_stores.get(self._file) is self:
            del _open_stores[self._file]


class _SqliteReader:
    """A second connection, opened at its first use. `close` may come from any thread."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._db: sqlite3.Connection | None = None
        self._is_closed = False
        self._lock = thread_lock()

    def rows(self, sql: str, parameters: Parameters = ()) -> list[tuple[object, ...]]:
        with self._lock:
            if self._is_closed:
                raise StoreUnavailable("database: the backend is stopping")
            try:
                if self._db is None:
                    self._db = _connect(self._path, "rw")  # `ro` would not share the process's lock
                    self._db.execute("PRAGMA query_only=ON")
                return self._db.execute(sql, parameters).fetchall()
            except sqlite3.DatabaseError as error:
                if _code(error) in (sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_BUSY):  # as without a descriptor
                    raise StoreUnavailable(f"{self._path}: {error}; try again") from error
                _explain(self._path, error)
                raise

    def close(self) -> None:
        self._is_closed = True
        with self._lock:
            if self._db is not None:
                self._db.close()


def is_open_in_this_process(path: Path) -> bool:
    return path.exists() and _file_id(path) in _open_stores


def _file_id(path: Path) -> tuple[int, int]:
    status = path.stat()
    return status.st_dev, status.st_ino


def _connect(path: Path, mode: str = "rwc") -> sqlite3.Connection:
    """`unix-excl` locks the file for this process, whose connections share the log's index in memory."""
    return sqlite3.connect(
        f"{path.absolute().as_uri()}?vfs=unix-excl&mode={mode}",
        uri=True,
        timeout=LOCK_TIMEOUT_S,
        isolation_level=None,
        check_same_thread=False,
        cached_statements=512,
    )


def _explain(path: Path, error: sqlite3.DatabaseError) -> None:
    """Raises Refused if it is a fault of the file or the disk; a bug of ours keeps its traceback."""
    match _code(error):
        case sqlite3.SQLITE_FULL:
            raise FatalError(_full(path)) from error
        case sqlite3.SQLITE_IOERR | sqlite3.SQLITE_READONLY | sqlite3.SQLITE_CANTOPEN:
            raise FatalError(_disk_error(path, error, CHECK_THE_DISK)) from error
        case sqlite3.SQLITE_CORRUPT | sqlite3.SQLITE_NOTADB:
            raise damaged(path, error) from error


def _keep_private(path: Path) -> None:
    """Make the file private, since it holds preimages. Its WAL gets the same permissions.

    It is never opened where it exists: closing it would release the lock of a backend in this process.
    """
    try:
        os.close(os.open(path, os.O_CREAT | os.O_EXCL, 0o600))
    except FileExistsError:
        with contextlib.suppress(OSError):  # another user's, or on a read-only disk: opening it says more
            path.chmod(path.stat().st_mode & ~0o007)
    except OSError as error:
        raise Refused(f"{path}: {error.strerror}") from error


def sync(path: Path) -> None:
    """Fsync a file or a directory."""
    handle = os.open(path, os.O_RDONLY)
    try:
        portable.sync(handle)
    finally:
        os.close(handle)


def _code(error: sqlite3.DatabaseError) -> int:
    return getattr(error, "sqlite_errorcode", 0) & 0xFF


def _refusal(path: Path, error: sqlite3.DatabaseError) -> Refused:
    code = _code(error)
    if code in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED):
        return _in_use(path)
    if code == sqlite3.SQLITE_FULL:
        return Refused(_full(path))
    if code in (sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_READONLY):
        return Refused(_disk_error(path, error, "let the node's user write to the file and its directory"))
    if code == sqlite3.SQLITE_NOTADB:
        return damaged(path, "or is it no database?")
    if code in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_ERROR):  # the second: our tables are not in it
        return damaged(path, error)
    return Refused(_disk_error(path, error, CHECK_THE_DISK))


def _in_use(path: Path) -> Refused:
    return Refused(
        f"{path}: another backend is running on it{_holder(path)}; stop that one first, or give this one a "
        "data_dir of its own"
    )


def _disk_error(path: Path, error: sqlite3.DatabaseError, otherwise: str) -> str:
    """SQLite reports a full or read-only disk in many ways, so ask the disk."""
    faults = [alarm for alarm in disk_alarms(read_disks([path.parent])) if isinstance(alarm, DISK_FAULTS)]
    return f"{path}: {error}; " + (f"{faults[0].text}: {faults[0].remedy}" if faults else otherwise)


def _holder(path: Path) -> str:
    pid = portable.lock_holder(path)
    return f" (process {pid})" if pid else ""


def _full(path: Path) -> str:
    return f"{path}: the disk is full; nothing is lost: make room, then start the backend again"
