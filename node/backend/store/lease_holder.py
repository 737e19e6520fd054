"""When a backend takes, renews and gives up the leader's lease. A subclass adds the SQL, or simulates it."""

from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from node.backend.store.lease_deadline import (
    RETRY_SHARE,
    LeaseTimer,
    max_silence_s,
    renewal_interval_s,
    taken_over,
)
from node.backend.store.store import CommitPosition, Store
from node.backend.store.tables import RowReader
from node.errors import FatalError, Refused
from node.runtime import logs
from node.runtime.runtime import Runtime

LANE = "lease"
MAX_STALL_S = 30.0  # of our timers: a process that hangs must not lead for ever
SUSPECT_POLL_S = 0.05  # while the database misses the leader, and frontends have yet to agree
UNHEARD_SHARE = 0.8  # of the silence: a frontend's report is up to a quarter of a second old
WENT_BACK = (
    "the database went back behind what it had confirmed (a restored backup, or a replica that lagged); "
    "put the newest copy back"
)

# Whether any frontend has heard the leader of an epoch within so many seconds; None if none can tell.
IsHeard = Callable[[int, float], bool | None]

log = logs.get("leadership")


class LeaseRow(NamedTuple):
    """`left_s` is by the database's clock. `is_in_migration`: `lnnode db migrate` fills or has retired it.

    `locked_period_s`: the holder's lease period, while one of its sessions holds the epoch's advisory lock.
    """

    epoch: int
    commits: int
    holder: str
    left_s: float
    is_in_migration: bool = False
    locked_period_s: float | None = None


class DatabaseFailure(NamedTuple):
    """`is_transient`: the same call may succeed later. `is_rejection`: the server is up, and turns us away."""

    text: str
    is_transient: bool = True
    is_rejection: bool = False

    @property
    def refusal(self) -> Refused:
        return Refused(f"database: {self.text}; check the setting `database` and the server")


class Lease(LeaseTimer, ABC):
    """One backend's side of the lease, for one epoch. Its calls block, and raise `error` if the database fails."""

    error: type[Exception]

    def __init__(self, name: str, period_s: float, clock: Callable[[], float]) -> None:
        super().__init__(period_s, clock)
        self.name = name
        self.epoch = 0
        self.found_epoch = 0
        self.commits = 0  # the highest count that was confirmed to us; the store raises it
        self.holder = ""
        self.seen = CommitPosition(0, 0)  # by the last attempt
        self._locked: LeaseRow | None = None  # the last row of this epoch with a lock, on this connection
        self._progress_s: float | None = None

    def attempt(self) -> float | None:
        """Take the lease if it has expired, and return None. Otherwise return the seconds that it has left."""
        row = self.look()
        if row.left_s > 0:
            return row.left_s
        return None if self.take(row) else 0.0

    def look(self) -> LeaseRow:
        row = self._read()
        self.found_epoch, self.holder = row.epoch, row.holder
        # The counts of an unfinished or retired copy would put the watermark ahead of the live SQLite file.
        self.seen = CommitPosition(0, 0) if row.is_in_migration else CommitPosition(row.epoch, row.commits)
        if row.locked_period_s is not None:
            self._locked = row
        elif self._locked is not None and self._locked.epoch != row.epoch:
            self._locked = None
        return row

    def free_in_s(self, row: LeaseRow, is_heard: IsHeard) -> float:
        """How long to wait before the lease may be free; 0 to take it now. It does not block.

        By its lock a leader agrees to be replaced early. One of 0.5.0, or behind a pooler, has none.
        """
        if row.left_s <= 0 or self._locked is None or (period_s := self._locked.locked_period_s) is None:
            return max(0.0, row.left_s)
        heard = is_heard(row.epoch, max_silence_s(period_s) * UNHEARD_SHARE)
        if row.locked_period_s is None:  # its sessions have ended
            return SUSPECT_POLL_S if heard else 0.0
        if (due_s := max_silence_s(period_s) - (period_s - row.left_s)) > 0:
            return min(due_s, row.left_s)
        return 0.0 if heard is False else SUSPECT_POLL_S

    def take(self, row: LeaseRow) -> bool:
        """False if somebody was faster, or the holder has renewed since."""
        asked_s = self._clock()
        if (taken := self._take(row.epoch, max(0.0, row.left_s))) is None:
            return False
        if row.left_s > 0:
            log.warning("leader_gone", leader=row.holder, is_connected=row.locked_period_s is not None)
        self.epoch, self.commits = taken
        self.extend(asked_s)
        self._start_renewing()
        return True

    def note_progress(self) -> None:
        """After the first call, the lease is renewed only while the calls go on."""
        self._progress_s = self._clock()

    def _beat(self) -> float | None:
        """Renew. Returns the pause until the next time, or None once the lease is lost."""
        if self._lost:
            return None
        asked_s = self._clock()
        if self._progress_s is not None and asked_s - self._progress_s > MAX_STALL_S:
            return renewal_interval_s(self.period_s)
        try:
            if not self._renew():
                self._verify(self._read, self._mark_as_copy)
                return self.period_s * RETRY_SHARE
        except FatalError:
            return None
        except self.error as error:
            self.renewal_failed(" ".join(str(error).split()))
            self.disconnect()
            return self.period_s * RETRY_SHARE
        self.extend(asked_s)
        return renewal_interval_s(self.period_s)

    def _verify(self, read: Callable[[], LeaseRow], mark_as_copy: Callable[[], object]) -> None:
        """Raises FatalError unless the server that is read has our lease and all our commits."""
        known = self.commits  # before the row is read: the store goes on meanwhile
        row = read()
        # A replica that missed the start of our epoch gives its number to another backend.
        if (
            row.commits < known
            or row.epoch < self.epoch
            or (row.epoch == self.epoch and row.holder != self.name)
        ):
            raise self._went_back(mark_as_copy)
        if row.epoch > self.epoch:
            raise self.lose(taken_over(row.holder))

    def _went_back(self, mark_as_copy: Callable[[], object]) -> FatalError:
        self.resign()
        with suppress(self.error):
            mark_as_copy()
        return self.lose(WENT_BACK)

    def release(self) -> None:
        """Release the lease, and notify the standbys."""
        self.give_up()
        self._stop_renewing()
        self.resign()
        try:
            if self.epoch and not self._lost:
                self._release()
        except self.error:
            self.lose("the lease ran out")  # it does so by itself
        self._close()

    # the database

    @abstractmethod
    def _read(self) -> LeaseRow: ...

    @abstractmethod
    def _take(self, epoch: int, max_left_s: float) -> CommitPosition | None:
        """Begin the next epoch under our name, if the row has this epoch and no more time left."""

    @abstractmethod
    def _renew(self) -> bool:
        """Extend the lease, even an expired one, if the row has our epoch, our name and all our commits.

        The session holds the epoch's lock from then on.
        """

    @abstractmethod
    def _release(self) -> None:
        """Let the lease expire now, if the row has our epoch and name."""

    @abstractmethod
    def _mark_as_copy(self) -> None:
        """End the row's epoch, and mark the database so that no backend starts on it."""

    @abstractmethod
    async def released(self, runtime: Runtime, timeout_s: float) -> None:
        """Wait until the lease or its lock is released, for at most this long."""

    @abstractmethod
    def read_meta(self, *keys: str) -> dict[str, bytes]: ...

    @abstractmethod
    def put_meta(self, key: str, value: bytes) -> None:
        """Write a row without the lease, so only one that the node's state does not depend on."""

    # the connection

    @abstractmethod
    def _start_renewing(self) -> None:
        """Call `_beat` at the pauses that it returns, however busy the event loop is."""

    @abstractmethod
    def _stop_renewing(self) -> None: ...

    @abstractmethod
    def disconnect(self) -> None:
        """The next call connects anew, and `_locked` is forgotten: a server that restarts loses all locks."""

    def give_up(self) -> None:
        """From any thread: no call to the database outlasts the time for a release."""

    def _close(self) -> None:
        self.disconnect()


class LeaseDatabase(NamedTuple):
    """What an election needs of a database. The calls block, and raise `lease.error`, which `explain` takes."""

    lease: Lease
    prepare: Callable[[], bytes | None]  # creates the tables of a new one; returns its node id, if it has one
    open_store: Callable[[], Store]  # once the lease is ours
    explain: Callable[[Exception], DatabaseFailure]
    reader: RowReader | None = None  # of PostgreSQL, without the lease
