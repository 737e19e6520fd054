"""The databases of a simulation: SQLite stores without fsync, and a model of PostgreSQL with a lease.

`WorldStore` is the store of a backend without a standby. With a standby, both backends share one in a
`SharedDatabase`, each through a `LeasedStore`. The lease row and the check in each transaction are modelled
on `node.backend.store.lease`. The election and the renewals are the node's own code.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import msgspec

from lnsim.stages.outage import DatabaseOutage
from lnsim.stages.world.runtime import WorldRuntime
from lnsim.stages.world.trace import WorldTrace
from node.backend.store.lease_deadline import taken_over
from node.backend.store.lease_holder import LANE, DatabaseFailure, Lease, LeaseDatabase, LeaseRow
from node.backend.store.sqlite_store import SqliteStore
from node.backend.store.store import COPY, CommitPosition, Statements, Store, StoreUnavailable
from node.backend.store.tables import META, Parameters
from node.config.stored import RECORD, REPORT_PREFIX
from node.runtime.runtime import Runtime

# The SQLite stores: the real one, on a file without fsync. A kill closes it.


class UnsyncedStore(SqliteStore):
    """Skips fsync, which a simulated kill does not depend on. The runtime simulates the disk's delay."""

    has_reader = False

    def __init__(self, path: Path) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        super().__init__(path)

    def _choose_journal(self) -> None:
        self._db.execute("PRAGMA synchronous=OFF")
        self._db.execute("PRAGMA journal_mode=MEMORY")  # no kill of a world comes amid a commit


class WorldStore(UnsyncedStore):
    """The real SQLite store, unsynced. It writes its commits to the trace, and can be made unreachable."""

    def __init__(self, path: Path, trace: WorldTrace, owner: str) -> None:
        super().__init__(path)
        self._trace = trace
        self._owner = owner
        self.is_unreachable = False
        self.check_disk: Callable[[], None] = lambda: None
        self._outage = DatabaseOutage()

    def commit(self, statements: Statements) -> None:
        self.check_disk()
        with self._outage.around(is_unreachable=self.is_unreachable):
            super().commit(statements)
            traced = [(sql, [row for row in rows if not _names_hosts(row)]) for sql, rows in statements]
            self._trace.note(self._owner, self._owner, "commit", msgspec.msgpack.encode(traced))


def _names_hosts(row: tuple[object, ...]) -> bool:
    """Whether a settings row names a backend by host name and temporary directory, which differ between runs."""
    return bool(row) and isinstance(row[0], str) and (row[0] == RECORD or row[0].startswith(REPORT_PREFIX))


class SharedDatabase:
    """The tables and the leader lease that two backends share. It outlives them."""

    def __init__(self, tables: Store) -> None:
        self.tables = tables
        self.epoch = 0
        self.holder = ""
        self.until_s = 0.0
        self.unreachable_for: frozenset[str] = frozenset()  # processes that get no answer
        self.commits = tables.position.commits
        self.released = asyncio.Event()  # replaced whenever it is set
        self.locks: dict[int, float] = {}  # the advisory locks: by epoch, the holder's lease period
        self.cut_short: dict[
            int, float
        ] = {}  # the epochs that were taken early, and when each would have expired

    def of(self, runtime: WorldRuntime, period_s: float) -> LeaseDatabase:
        """As this process reaches it."""
        lease = WorldLease(self, runtime, period_s)
        return LeaseDatabase(
            lease,
            lambda: lease.read_meta("node_id").get("node_id"),
            partial(LeasedStore, self, runtime, lease),
            lambda error: DatabaseFailure(str(error)),
        )

    def notify(self) -> None:
        self.released.set()
        self.released = asyncio.Event()


class WorldLease(Lease):
    """The node's lease, with a model in place of its SQL."""

    error = StoreUnavailable

    def __init__(self, database: SharedDatabase, runtime: WorldRuntime, period_s: float) -> None:
        super().__init__(runtime.process.name, period_s, runtime.monotonic)
        self._database = database
        self._runtime = runtime
        self._released = database.released
        runtime.process.detach.append(self._close)
        self._renewing: asyncio.Task[None] | None = None

    def _connect(self) -> SharedDatabase:
        if self.name in self._database.unreachable_for:
            raise StoreUnavailable("the database is away")
        return self._database

    def _read(self) -> LeaseRow:
        db = self._connect()
        self._released = db.released
        return LeaseRow(
            db.epoch,
            db.commits,
            db.holder,
            db.until_s - self._clock(),
            locked_period_s=db.locks.get(db.epoch),
        )

    def _take(self, epoch: int, max_left_s: float) -> CommitPosition | None:
        db = self._connect()
        if db.epoch != epoch or db.until_s - self._clock() > max_left_s:
            return None
        if db.until_s > self._clock():
            db.cut_short[epoch] = db.until_s
        db.epoch, db.holder, db.until_s = db.epoch + 1, self.name, self._clock() + self.period_s
        return CommitPosition(db.epoch, db.commits)

    def _renew(self) -> bool:
        db = self._connect()
        if (db.epoch, db.holder) != (self.epoch, self.name) or db.commits < self.commits:
            return False
        db.until_s, db.locks[self.epoch] = self._clock() + self.period_s, self.period_s
        return True

    def _release(self) -> None:
        db = self._connect()
        if (db.epoch, db.holder) == (self.epoch, self.name):
            db.until_s = self._clock()
        db.notify()

    def _mark_as_copy(self) -> None:
        db = self._connect()
        db.epoch, db.holder, db.until_s = db.epoch + 1, self.name, self._clock()
        self.put_meta(COPY, b"")

    async def released(self, runtime: Runtime, timeout_s: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._released.wait()

    def read_meta(self, *keys: str) -> dict[str, bytes]:
        tables = self._connect().tables
        return {key: value for key in keys if (value := tables.meta(key)) is not None}

    def put_meta(self, key: str, value: bytes) -> None:
        self._connect().tables.commit([(META.put, [(key, value)])])

    def _start_renewing(self) -> None:
        self._renewing = self._runtime.spawn(self._keep_renewing(), "lease")

    async def _keep_renewing(self) -> None:
        while True:
            if (pause_s := await self._runtime.run_blocking(LANE, self._beat)) is None:
                return
            await asyncio.sleep(pause_s)

    def _stop_renewing(self) -> None:
        if self._renewing is not None:
            self._renewing.cancel()

    def disconnect(self) -> None:
        self._locked = None

    def _close(self) -> None:
        """The server notices only a connection that is closed, and only if it hears of that."""
        db = self._database
        is_noticed = not self._runtime.process.has_vanished and self.name not in db.unreachable_for
        if is_noticed and db.locks.pop(self.epoch, None) is not None:
            db.notify()


class LeasedStore(Store):
    """One backend's connection to the shared database, for one lease epoch."""

    def __init__(self, database: SharedDatabase, runtime: WorldRuntime, lease: Lease) -> None:
        self.epoch = lease.epoch
        self.found = CommitPosition(lease.found_epoch, lease.commits)
        self._database = database
        self._runtime = runtime
        self._lease = lease
        self._outage = DatabaseOutage()

    @property
    def is_deposed(self) -> bool:
        """Whether the lease is really lost, which the backend may not know yet."""
        return self._database.epoch > self.epoch

    @property
    def must_be_silent(self) -> bool:
        """A leader that was replaced early cannot know that at once. It can commit nothing, which is what counts."""
        return self.is_deposed and self._runtime.monotonic() >= self._database.cut_short.get(self.epoch, 0.0)

    @property
    def is_lease_in_doubt(self) -> bool:
        return self._lease.is_in_doubt

    def note_progress(self) -> None:
        self._lease.note_progress()

    @property
    def _is_unreachable(self) -> bool:
        return self._runtime.process.name in self._database.unreachable_for

    def commit(self, statements: Statements) -> None:
        self._lease.holds()
        with self._outage.around(is_unreachable=self._is_unreachable):
            if self.is_deposed:
                raise self._lease.lose(taken_over(self._database.holder))
            if self._runtime.monotonic() >= self._database.until_s:
                raise StoreUnavailable("the lease ran out while the database did not answer")
            self._database.tables.commit(statements)
            self._database.commits += 1
        self._lease.commits = self._database.commits
        self.commits += 1

    def rows(self, sql: str, parameters: Parameters = ()) -> list[tuple[object, ...]]:
        if self._is_unreachable:
            raise StoreUnavailable("the database is away")
        return self._database.tables.rows(sql, parameters)

    def backup(self, target: Path) -> None:
        self._database.tables.backup(target)

    def leads(self) -> bool:
        return self._lease.holds()

    @property
    def lease_left_s(self) -> float:
        return self._lease.left_s

    def close(self) -> None:
        self._lease.release()
