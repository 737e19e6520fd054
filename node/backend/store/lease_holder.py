"""When a backend takes, renews and gives up the leader's lease. A subclass adds the SQL, or simulates it."""

from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from node.backend.store.lease_deadline import RENEW_SHARE, RETRY_SHARE, LeaseTimer, taken_over
from node.backend.store.store import CommitPosition, Store
from node.errors import FatalError, Refused
from node.runtime.runtime import Runtime

LANE = "lease"
MAX_STALL_S = 30.0  # of our loop: a process that hangs must not lead for ever
WENT_BACK = (
    "the database went back behind what it had confirmed (a restored backup, or a replica that lagged); "
    "put the newest copy back"
)


class LeaseRow(NamedTuple):
    """`left_s` is by the database's clock. `is_in_migration`: `lnnode db migrate` fills or has retired it."""

    epoch: int
    commits: int
    holder: str
    left_s: float
    is_in_migration: bool = False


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

    def attempt(self) -> float | None:
        """Take the lease if it is free, and return None. Otherwise return the seconds that it has left."""
        row = self._read()
        self.found_epoch, self.holder = row.epoch, row.holder
        # The counts of an unfinished or retired copy would put the watermark ahead of the live SQLite file.
        self.seen = CommitPosition(0, 0) if row.is_in_migration else CommitPosition(row.epoch, row.commits)
        if row.left_s > 0:
            return row.left_s
        asked_s = self._clock()
        if (taken := self._take()) is None:
            return 0.0  # somebody was faster
        self.epoch, self.commits = taken
        self.extend(asked_s)
        self._start_renewing()
        return None

    def _beat(self) -> float | None:
        """Renew. Returns the pause until the next time, or None once the lease is lost."""
        if self._lost:
            return None
        asked_s = self._clock()
        if self._looked_s is not None and asked_s - self._looked_s > MAX_STALL_S:
            return self.period_s * RENEW_SHARE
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
        return self.period_s * RENEW_SHARE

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
    def _take(self) -> CommitPosition | None:
        """Begin the next epoch under our name, if the lease has expired."""

    @abstractmethod
    def _renew(self) -> bool:
        """Extend the lease, even an expired one, if the row has our epoch, our name and all our commits."""

    @abstractmethod
    def _release(self) -> None:
        """Let the lease expire now, if the row has our epoch and name."""

    @abstractmethod
    def _mark_as_copy(self) -> None:
        """End the row's epoch, and mark the database so that no backend starts on it."""

    @abstractmethod
    async def released(self, runtime: Runtime, timeout_s: float) -> None:
        """Wait until the lease may be free, for at most this long."""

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
        """The next call connects anew."""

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
