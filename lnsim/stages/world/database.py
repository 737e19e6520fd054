"""The databases of a simulation: SQLite stores without fsync, and a model of PostgreSQL with a lease.

`WorldStore` is the store of a backend without a standby. With a standby, both backends share one in a
`SharedDatabase`, each through a `LeasedStore`. The lease row and the check in each transaction are modelled
on `node.backend.store.lease`. The node's own code decides for how long a backend may act as the leader.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from pathlib import Path

import msgspec

from lnsim.stages.outage import DatabaseOutage
from lnsim.stages.world.runtime import WorldRuntime
from lnsim.stages.world.trace import WorldTrace
from node.backend.store.lease_deadline import RENEW_SHARE, RETRY_SHARE, LeaseTimer, taken_over
from node.backend.store.sqlite_store import SqliteStore
from node.backend.store.store import CommitPosition, Statements, Store, StoreUnavailable
from node.backend.store.tables import Parameters
from node.config.stored import RECORD, REPORT_PREFIX

# The SQLite stores: the real one, on a file without fsync. A kill closes it.


class UnsyncedStore(SqliteStore):
    """Skips fsync, which a simulated kill does not depend on. The runtime simulates the disk's delay."""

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


LANE = "lease"
LOOK_S = 0.1  # between a standby's polls of the lease; a real one is notified, or sleeps until it expires


class SharedDatabase:
    """The tables and the leader lease that two backends share. It outlives them."""

    def __init__(self, tables: Store) -> None:
        self.tables = tables
        self.epoch = 0
        self.holder = ""
        self.until_s = 0.0
        self.unreachable_for: frozenset[str] = frozenset()  # processes that get no answer

    async def lead(self, runtime: WorldRuntime, period_s: float) -> "LeasedStore":
        """Wait until this process acquires the lease, which it renews from then on."""
        while True:
            asked_s = runtime.monotonic()
            if store := await runtime.run_blocking(LANE, partial(self._take, runtime, period_s)):
                store.keep(asked_s)
                return store
            await asyncio.sleep(LOOK_S)

    def _take(self, runtime: WorldRuntime, period_s: float) -> "LeasedStore | None":
        name, now_s = runtime.process.name, runtime.monotonic()
        if name in self.unreachable_for or now_s < self.until_s:
            return None
        self.epoch, self.holder, self.until_s = self.epoch + 1, name, now_s + period_s
        return LeasedStore(self, runtime, LeaseTimer(period_s, runtime.monotonic))


class LeasedStore(Store):
    """One backend's connection to the shared database, for one lease epoch."""

    def __init__(self, database: SharedDatabase, runtime: WorldRuntime, term: LeaseTimer) -> None:
        self.epoch = database.epoch
        self.found = CommitPosition(database.epoch - 1, database.tables.position.commits)
        self._database = database
        self._runtime = runtime
        self._term = term
        self._outage = DatabaseOutage()
        self._renewing: asyncio.Task[None] | None = None

    @property
    def is_deposed(self) -> bool:
        """Whether the lease is really lost, which the backend may not know yet."""
        return self._database.epoch > self.epoch

    @property
    def _is_unreachable(self) -> bool:
        return self._runtime.process.name in self._database.unreachable_for

    def keep(self, asked_s: float) -> None:
        self._term.extend(asked_s)
        self._renewing = self._runtime.spawn(self._renew(), "lease")

    async def _renew(self) -> None:
        while True:
            asked_s = self._runtime.monotonic()
            if is_renewed := await self._runtime.run_blocking(LANE, self._renewed):
                self._term.extend(asked_s)
            await asyncio.sleep(self._term.period_s * (RENEW_SHARE if is_renewed else RETRY_SHARE))

    def _renewed(self) -> bool:
        """Renew the lease. An expired one is renewed too, unless another backend has taken over."""
        if self._is_unreachable:
            return False
        if self.is_deposed:
            self._term.lose(taken_over(self._database.holder))
            return False
        self._database.until_s = self._runtime.monotonic() + self._term.period_s
        return True

    def commit(self, statements: Statements) -> None:
        self._term.holds()
        with self._outage.around(is_unreachable=self._is_unreachable):
            if self.is_deposed:
                raise self._term.lose(taken_over(self._database.holder))
            if self._runtime.monotonic() >= self._database.until_s:
                raise StoreUnavailable("the lease ran out while the database did not answer")
            self._database.tables.commit(statements)
        self.commits += 1

    def rows(self, sql: str, parameters: Parameters = ()) -> list[tuple[object, ...]]:
        if self._is_unreachable:
            raise StoreUnavailable("the database is away")
        return self._database.tables.rows(sql, parameters)

    def backup(self, target: Path) -> None:
        self._database.tables.backup(target)

    def leads(self) -> bool:
        return self._term.holds()

    @property
    def lease_left_s(self) -> float:
        return self._term.left_s

    def close(self) -> None:
        if self._renewing is not None:
            self._renewing.cancel()
        self._term.resign()
        if not (self._is_unreachable or self.is_deposed):
            self._database.until_s = self._runtime.monotonic()
