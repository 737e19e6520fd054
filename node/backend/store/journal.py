"""Group commit: stores each turn's changes in one transaction, and only then releases its messages.

While a transaction is being synced, the loop goes on deciding; all of it makes up the next transaction. So the
busier the node is, the more steps share a sync, and commitments are signed at most once per transaction.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Protocol, TypeVar

from node.backend.store.bulk import Statement, grouped
from node.backend.store.store import Statements, Store, StoreUnavailable
from node.backend.store.tables import RowReader
from node.errors import FatalError
from node.runtime import logs
from node.runtime.histogram import FixedHistogram
from node.runtime.runtime import Runtime

T = TypeVar("T")
Thunk = Callable[[], None]

READER_LANE = "reader"
RETRY_S = 0.25
MAX_GIVE_WAY_S = 0.005  # so a report also ends on a node that is never idle
# Yield to the event loop after this many: a block may end a thousand channels at once, and payments go on
# meanwhile.
VALUES_PER_YIELD, OUTPUTS_PER_YIELD = 50, 50
MAX_UNREACHABLE_S = 300.0  # then we exit and are restarted, in case the fault is at our end

log = logs.get("journal")


class Storable(Protocol):
    """Something whose newest value is written once per transaction, however often it changed."""

    def statement(self) -> Callable[[], Statement]:
        """Capture the current value, and return a function that builds its statement later."""
        ...


class _PendingTransaction:
    __slots__ = ("outputs", "publishes", "replies", "rows", "storables")

    def __init__(self) -> None:
        self.storables: dict[Storable, None] = {}
        self.rows: list[Statement] = []
        self.outputs: list[Thunk] = []
        self.publishes: list[Thunk] = []
        self.replies: list[Thunk] = []

    @property
    def is_empty(self) -> bool:
        return not (self.storables or self.rows)

    async def statements(self) -> Statements:
        """For each table in the order in which they were decided; runs of one statement go together."""
        for count, made in enumerate([storable.statement() for storable in self.storables], 1):
            self.rows.append(made())
            if count % VALUES_PER_YIELD == 0:
                await asyncio.sleep(0)
        return grouped(self.rows)


class Journal:
    """Collects rows and the outputs that depend on them. One task commits and then releases them."""

    def __init__(self, runtime: Runtime, store: Store) -> None:
        self._runtime = runtime
        self._store = store
        self._batch = _PendingTransaction()
        self._wake = asyncio.Event()
        self._is_woken = False  # as `_wake`, and cheaper to ask: a forward does so a dozen times
        self._closing: list[Thunk] = []
        self._closed: list[Thunk] = []
        self._idle = asyncio.Event()
        self._idle.set()
        self.commit_s = FixedHistogram()  # what a transaction took, the sync of the disk included
        self.failure = ""  # why the commit that is under way has to be retried
        self._began_s: float | None = None

    @property
    def waiting_s(self) -> float:
        """For how long the commit that is under way has been so; 0 without one."""
        return 0.0 if self._began_s is None else asyncio.get_running_loop().time() - self._began_s

    @property
    def now_s(self) -> float:
        """Monotonic; for hooks that let something wait for a later transaction."""
        return self._runtime.monotonic()

    def before_commit(self, hook: Thunk) -> None:
        """Run `hook` each time a transaction is about to be closed; what it adds still goes in."""
        self._closing.append(hook)

    def after_commit(self, hook: Thunk) -> None:
        """Run `hook` each time a transaction is durable and its outputs are released, before publishes and replies."""
        self._closed.append(hook)

    def store(self, value: Storable) -> None:
        self._batch.storables[value] = None
        self.wake()

    def discard(self, value: Storable) -> None:
        """Its row is deleted: do not write it again."""
        self._batch.storables.pop(value, None)

    def is_stored(self, value: Storable) -> bool:
        """Whether `value` goes into the transaction that is being filled."""
        return value in self._batch.storables

    @property
    def is_empty(self) -> bool:
        """Whether there is nothing to commit so far."""
        return self._batch.is_empty

    def write(self, sql: str, *parameters: object) -> None:
        self._batch.rows.append((sql, parameters))
        self.wake()

    def send(self, output: Thunk) -> None:
        """Run after the rows so far are durable, before publishes and replies."""
        self._batch.outputs.append(output)
        self.wake()

    def publish(self, output: Thunk) -> None:
        self._batch.publishes.append(output)
        self.wake()

    def reply(self, output: Thunk) -> None:
        self._batch.replies.append(output)
        self.wake()

    def wake(self) -> None:
        """Run a turn even if there is nothing to store, since a channel may want to sign."""
        if not self._is_woken:
            self._is_woken = True
            self._idle.clear()
            self._wake.set()

    async def run(self) -> None:
        """Commit for ever. An exception from the store ends the backend."""
        while True:
            await self._wake.wait()
            for hook in self._closing:
                hook()
            self._wake.clear()
            self._is_woken = False
            batch, self._batch = self._batch, _PendingTransaction()
            if not batch.is_empty or self._store.is_lease_in_doubt:  # every transaction checks the epoch
                await self._commit(await batch.statements())
            await self._release((*batch.outputs, *self._closed, *batch.publishes, *batch.replies))
            if not self._wake.is_set():
                self._idle.set()

    async def _commit(self, statements: Statements) -> None:
        """Commit, and retry while the database is unreachable. A transaction is safe to repeat.

        Meanwhile nothing is sent or acknowledged, so incoming messages stop when the sessions' windows fill.
        """
        clock, since_s = asyncio.get_running_loop().time, None
        began_s = self._began_s = clock()
        while True:
            try:
                await self._runtime.run_blocking("store", partial(self._store.commit, statements))
            except StoreUnavailable as error:
                self.failure = str(error)
                if since_s is None:
                    since_s = clock()
                    log.error("store_away", error=str(error))
                if clock() - since_s > MAX_UNREACHABLE_S:
                    raise FatalError(f"{error}; nothing is lost") from error
                await asyncio.sleep(RETRY_S)
            else:
                self.failure, self._began_s = "", None
                self.commit_s.observe(clock() - began_s)
                if since_s is not None:
                    log.info("store_back", after_s=round(clock() - since_s, 1))
                return

    async def _release(self, outputs: Sequence[Thunk]) -> None:
        for start in range(0, len(outputs) or 1, OUTPUTS_PER_YIELD):
            if start:
                await asyncio.sleep(0)
            if not self._store.leads():
                await self._lead_again()
            for output in outputs[start : start + OUTPUTS_PER_YIELD]:
                output()

    async def _lead_again(self) -> None:
        """Wait for the lease to be renewed. `leads` raises if another backend has taken it."""
        while not self._store.leads():  # noqa: ASYNC110 - a thread renews the lease, which sets no event
            await asyncio.sleep(RETRY_S)

    async def stored(self) -> None:
        """Wait until all that was decided so far is durable, but for nothing that comes after it."""
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.reply(partial(_finish, done))
        await done

    async def read(self, query: Callable[[RowReader], T]) -> T:
        """Read for a report, without delaying a commit. It sees all that was decided so far, and perhaps more.

        Reports share one thread, so a query should read one page. Raises what `Store.rows` raises.
        """
        await self.stored()
        reader = self._store.reader
        lane = "store" if reader is self._store else READER_LANE
        found = await self._runtime.run_blocking(lane, partial(query, reader))
        if self._began_s is not None:  # PostgreSQL may show a commit that its replica has not confirmed
            await self.stored()
        return found

    @property
    def is_settled(self) -> bool:
        """Whether everything decided so far is durable and out."""
        return self._idle.is_set()

    async def give_way(self) -> None:
        """For a long report, between two batches: the thread that commits needs the interpreter too."""
        if not self.is_settled and self.waiting_s < MAX_GIVE_WAY_S:
            with suppress(TimeoutError):
                async with asyncio.timeout(MAX_GIVE_WAY_S):
                    await self.settled()

    async def settled(self) -> None:
        """Wait until everything decided so far is durable and out."""
        await self._idle.wait()


def _finish(done: asyncio.Future[None]) -> None:
    if not done.done():  # the waiter may be cancelled
        done.set_result(None)
