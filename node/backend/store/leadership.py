"""Leader election: takes the lease at once, or waits as a standby until it is free."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Protocol

from msgspec.structs import replace

from node.backend.store import identity
from node.backend.store.engine import engine_of
from node.backend.store.lease_holder import LANE, DatabaseFailure, LeaseDatabase, LeaseRow
from node.backend.store.standby_reports import StandbyReporter
from node.backend.store.store import CommitPosition, Store
from node.backend.store.tables import RowReader
from node.backend.store.watermark import Watermark
from node.config.fitness import Fitness
from node.config.model import BackendConfig
from node.crypto.derivation import node_secret
from node.crypto.keys import public_key
from node.errors import Refused
from node.membership.host_checks import StartCheck
from node.membership.standby import CurrentLeader, OnWaiting, StandbyMonitor, has_other_backends
from node.runtime import logs
from node.runtime.background_write import BackgroundWrite
from node.runtime.diagnosis.disk import stalled_disk
from node.runtime.extras import pip_install
from node.runtime.runtime import Runtime
from node.wire.ids import NodeId

# lease periods that a non-standby waits, since a killed predecessor leaves its lease behind
PATIENCE_PERIODS = 2
MAX_WAIT_S = 1.0  # between two looks
SUCCESSOR_S = 3.0  # for which a lease that was handed over is left to the chosen standby
WATERMARK_WAIT_S = 0.5
RETRY_S = 0.25
REJECTED_FOR_S = 2.0  # once may be a server that came up between two questions
REPEAT_S = 60.0  # a warning that still holds

OnDatabaseError = Callable[[str], None]  # is told why the database cannot be used, and "" once it can

log = logs.get("leadership")


class Candidate(Protocol):
    """What a waiting backend knows beyond the database."""

    @property
    def fitness(self) -> Fitness | None:
        """None until it has looked."""
        ...

    def is_leader_heard(self, epoch: int, within_s: float) -> bool | None:
        """By any frontend; None if none can tell."""
        ...

    async def stand_by(self, leader: CurrentLeader, config: BackendConfig) -> None:
        """After each look at another backend's lease. `config` has the node's settings."""
        ...

    def warm_up(self, reader: RowReader, node_id: bytes) -> None:
        """Name the database from which to load in advance, if it has to wait."""
        ...

    def stop(self, epoch: int | None) -> None:
        """The wait is over; with an epoch if this backend leads."""
        ...


async def lead(
    config: BackendConfig,
    runtime: Runtime,
    *,
    standby: bool,
    on_waiting: OnWaiting | None = None,
    start_check: StartCheck | None = None,
    on_database_error: OnDatabaseError | None = None,
    database: LeaseDatabase | None = None,
    candidate: Candidate | None = None,
) -> Store:
    """The node's database, once we lead. Raises Refused where it can't be, or another backend leads and goes on.

    `database`: in place of the configured PostgreSQL, in a simulation.
    """
    database = database or _postgres(config)
    waiting = StandbyMonitor(config, runtime, on_waiting)
    waiting.on_database_error = on_database_error
    # A unit that was written before the node had a standby lacks --standby, and would fail after every failover.
    standby = standby or has_other_backends(config)
    return await waiting.until(
        _lead(config, runtime, database, waiting, start_check, candidate, standby=standby)
    )


def _postgres(config: BackendConfig) -> LeaseDatabase:
    try:
        from node.backend.store.postgres_election import postgres_of  # noqa: PLC0415 - needs an extra
    except ImportError as error:
        raise Refused(f"database: {error}; run: {pip_install('postgres')}") from error
    return postgres_of(config)


async def _lead(
    config: BackendConfig,
    runtime: Runtime,
    database: LeaseDatabase,
    waiting: StandbyMonitor,
    start_check: StartCheck | None,
    candidate: Candidate | None,
    *,
    standby: bool,
) -> Store:
    lease, on_error = database.lease, waiting.note_database_error
    patience_s = None if standby else PATIENCE_PERIODS * config.lease_s
    reporter, epoch = None, None
    try:
        known = await _prepare_database(runtime, database, _DatabaseRetries(runtime, patience_s, on_error))
        seed = _checked_seed(config, known, standby=standby)
        reporter = None if seed is None else StandbyReporter(config, runtime, seed, start_check)
        watermark = _StandbyWatermark(config, runtime, None if seed is None else _node_id(seed))
        if candidate is not None and database.reader is not None and seed is not None:
            candidate.warm_up(database.reader, _node_id(seed))
        election = _Election(runtime, database, watermark, waiting, reporter, candidate)
        await election.win(_DatabaseRetries(runtime, patience_s, on_error))
        epoch = lease.epoch
        store = await _open_store(runtime, database)
    except BaseException:
        lease.give_up()
        await runtime.run_blocking(LANE, lease.release)  # after what is under way there
        raise
    finally:
        if reporter is not None:
            reporter.stop()
        if candidate is not None:
            candidate.stop(epoch)
    log.info("leading", epoch=lease.epoch)
    return store


class _DatabaseRetries:
    """Failed calls of a backend that waits: each is reported, and retried unless an operator is needed."""

    def __init__(self, runtime: Runtime, patience_s: float | None, on_error: OnDatabaseError) -> None:
        self._on_error = on_error
        self._clock = runtime.monotonic
        self._end_s = None if patience_s is None else self._clock() + patience_s
        self._rejected_since_s: float | None = None
        self._said = ("", 0.0)

    @property
    def is_over(self) -> bool:
        return self._end_s is not None and self._clock() > self._end_s

    def succeeded(self) -> None:
        self._rejected_since_s, self._said = None, ("", 0.0)
        self._on_error("")

    async def failed(self, failure: DatabaseFailure) -> None:
        """Returns when it is time to try again. Raises Refused."""
        now_s, text = self._clock(), failure.text
        self._on_error(f"database: {text}")
        if not failure.is_rejection:
            self._rejected_since_s = None
        elif self._rejected_since_s is None:
            self._rejected_since_s = now_s
        elif now_s - self._rejected_since_s > REJECTED_FOR_S:
            raise failure.refusal
        if self.is_over or not failure.is_transient:
            raise failure.refusal
        if text != self._said[0] or now_s - self._said[1] > REPEAT_S:
            log.warning("no_database", error=text)
            self._said = (text, now_s)
        await asyncio.sleep(RETRY_S)


class _StandbyWatermark:
    """Keeps the watermark of a backend that waits at the highest commit it has seen; `Backend` checks it at the start."""

    def __init__(self, config: BackendConfig, runtime: Runtime, node_id: NodeId | None) -> None:
        self._watermark = Watermark(config.directory, engine_of(config))
        self._node_id = node_id
        self._last = CommitPosition(0, 0)
        self.write = BackgroundWrite(runtime, "watermark")
        self.is_behind = False

    async def saw(self, seen: CommitPosition) -> None:
        """Raises Refused where the watermark cannot be read or written."""
        if seen.epoch < self._last.epoch or seen.commits < self._last.commits:
            await self.write.flush(None)  # the file alone keeps a backend from starting on this database
        self._last = seen
        if self._node_id is not None and seen.commits:
            self.write.submit(partial(self._witness, self._node_id, seen))
            await self.write.flush(WATERMARK_WAIT_S)

    def _witness(self, node_id: NodeId, seen: CommitPosition) -> None:
        is_behind = not self._watermark.witness(node_id, seen)
        if is_behind and not self.is_behind:
            log.error(
                "database_behind",
                epoch=seen.epoch,
                commits=seen.commits,
                remedy="put the newest copy back; if another backend has accepted this one, remove DATA_DIR/watermark here",
            )
        self.is_behind = is_behind


async def _prepare_database(
    runtime: Runtime, database: LeaseDatabase, retries: _DatabaseRetries
) -> bytes | None:
    """The id of the node in the database; a server that is just starting is waited for."""
    while True:
        try:
            return await runtime.run_blocking(LANE, database.prepare)
        except database.lease.error as error:
            await retries.failed(database.explain(error))


def _checked_seed(config: BackendConfig, known: bytes | None, *, standby: bool) -> bytes | None:
    """Check the seed before waiting, so that a wrong one shows early. None at a node's first start."""
    if known is None and not standby:
        return None
    seed = identity.load_seed(config.directory, b"", first=False)
    identity.check_owner(known, _node_id(seed))
    return seed


def _node_id(seed: bytes) -> NodeId:
    return NodeId(public_key(node_secret(seed)))


async def _open_store(runtime: Runtime, database: LeaseDatabase) -> Store:
    try:
        return await runtime.run_blocking(LANE, database.open_store)
    except database.lease.error as error:
        raise database.explain(error).refusal from error


class _Election:
    """One backend's wait for the lease."""

    def __init__(
        self,
        runtime: Runtime,
        database: LeaseDatabase,
        watermark: _StandbyWatermark,
        waiting: StandbyMonitor,
        reporter: StandbyReporter | None,
        candidate: Candidate | None,
    ) -> None:
        self._runtime = runtime
        self._lease, self._explain = database.lease, database.explain
        self._watermark = watermark
        self._waiting = waiting
        self._reporter = reporter
        self._candidate = candidate
        self._left_until = (0, 0.0)  # an epoch that was handed to another standby, and when that ends

    async def win(self, retries: _DatabaseRetries) -> None:
        lease, runtime, said = self._lease, self._runtime, False
        while True:
            try:
                row = await runtime.run_blocking(LANE, lease.look)
                looked_s = runtime.monotonic()
                wait_s = lease.free_in_s(row, self._is_heard) or await self._left_to_successor_s(row)
                try:
                    if not wait_s and await runtime.run_blocking(LANE, partial(lease.take, row)):
                        return
                finally:
                    await self._watermark.saw(lease.seen)
                retries.succeeded()
                if not said:
                    log.info("waiting", leader=lease.holder)
                said = True
                if retries.is_over and row.left_s > 0:
                    raise Refused(
                        f"database: the backend {lease.holder} leads; stop it first, or start this one with --standby"
                    )
                await self._stand_by()
                wait_s = max(0.0, looked_s + wait_s - runtime.monotonic())
                await lease.released(runtime, min(wait_s + 0.001, MAX_WAIT_S))
            except lease.error as error:
                await runtime.run_blocking(LANE, lease.disconnect)
                await retries.failed(self._explain(error))

    def _is_heard(self, epoch: int, within_s: float) -> bool | None:
        return None if self._candidate is None else self._candidate.is_leader_heard(epoch, within_s)

    async def _left_to_successor_s(self, row: LeaseRow) -> float:
        if self._reporter is not None and self._left_until[0] != row.epoch:
            ask = partial(self._reporter.is_for_another, self._lease)
            if not await self._runtime.run_blocking(LANE, ask):
                return 0.0
            self._left_until = row.epoch, self._runtime.monotonic() + SUCCESSOR_S
        return max(0.0, self._left_until[1] - self._runtime.monotonic())

    async def _stand_by(self) -> None:
        """After each look at a lease that another backend holds."""
        reporter, candidate, watermark = self._reporter, self._candidate, self._watermark
        if reporter is None:
            return
        if fitness := None if candidate is None else candidate.fitness:
            fitness = replace(fitness, disk=fitness.disk or stalled_disk(watermark.write.waiting_s))
        start_error = "the database is behind its watermark" if watermark.is_behind else ""
        await reporter.report(self._lease, LANE, fitness, start_error)
        leader = CurrentLeader(self._lease.holder, reporter.record.leaders_api if reporter.record else None)
        if candidate is not None:
            await candidate.stand_by(leader, reporter.in_force)
        # Also by the membership, which is all that a leader of 0.5.0 reads.
        await self._waiting.saw(leader, reporter.settings_error or (fitness.chain if fitness else ""))
