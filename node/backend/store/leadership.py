"""Leader election: takes the lease at once, or waits as a standby until it is free."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

from node.backend.store import identity
from node.backend.store.engine import engine_of
from node.backend.store.lease_holder import LANE, DatabaseFailure, Lease, LeaseDatabase
from node.backend.store.standby_reports import StandbyReporter
from node.backend.store.store import Store
from node.backend.store.watermark import Watermark
from node.config.model import BackendConfig
from node.crypto.derivation import node_secret
from node.crypto.keys import public_key
from node.errors import Refused
from node.membership.host_checks import StartCheck
from node.membership.standby import CurrentLeader, OnWaiting, StandbyMonitor, has_other_backends
from node.runtime import logs
from node.runtime.extras import pip_install
from node.runtime.runtime import Runtime
from node.wire.ids import NodeId

# lease periods that a non-standby waits, since a killed predecessor leaves its lease behind
PATIENCE_PERIODS = 2
MAX_WAIT_S = 1.0  # between two looks
RETRY_S = 0.25
REJECTED_FOR_S = 2.0  # once may be a server that came up between two questions
REPEAT_S = 60.0  # a warning that still holds

OnDatabaseError = Callable[[str], None]  # is told why the database cannot be used, and "" once it can

log = logs.get("leadership")


async def lead(
    config: BackendConfig,
    runtime: Runtime,
    *,
    standby: bool,
    on_waiting: OnWaiting | None = None,
    start_check: StartCheck | None = None,
    on_database_error: OnDatabaseError | None = None,
    database: LeaseDatabase | None = None,
) -> Store:
    """The node's database, once we lead. Raises Refused where it can't be, or another backend leads and goes on.

    `database`: in place of the configured PostgreSQL, in a simulation.
    """
    database = database or _postgres(config)
    waiting = StandbyMonitor(config, runtime, on_waiting)
    waiting.on_database_error = on_database_error
    # A unit that was written before the node had a standby lacks --standby, and would fail after every failover.
    standby = standby or has_other_backends(config)
    return await waiting.until(_lead(config, runtime, database, waiting, start_check, standby=standby))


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
    *,
    standby: bool,
) -> Store:
    lease, on_error = database.lease, waiting.note_database_error
    patience_s = None if standby else PATIENCE_PERIODS * config.lease_s
    reporter = None
    try:
        known = await _prepare_database(runtime, database, _DatabaseRetries(runtime, patience_s, on_error))
        seed = _checked_seed(config, known, standby=standby)
        reporter = None if seed is None else StandbyReporter(config, runtime, seed, start_check)
        await _take_lease(
            database,
            runtime,
            _DatabaseRetries(runtime, patience_s, on_error),
            _StandbyWatermark(config, runtime, None if seed is None else _node_id(seed)),
            partial(_stand_by, lease, reporter, waiting),
        )
        store = await _open_store(runtime, database)
    except BaseException:
        lease.give_up()
        await runtime.run_blocking(LANE, lease.release)  # after what is under way there
        raise
    finally:
        if reporter is not None:
            reporter.stop()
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
        self._runtime = runtime
        self._node_id = node_id
        self._is_behind = False

    async def saw(self, lease: Lease) -> None:
        """Raises Refused where the watermark cannot be read or written."""
        if self._node_id is None or not lease.seen.commits:
            return
        witness = partial(self._watermark.witness, self._node_id, lease.seen)
        is_behind = not await self._runtime.run_blocking("watermark", witness)
        if is_behind and not self._is_behind:
            log.error(
                "database_behind",
                epoch=lease.seen.epoch,
                commits=lease.seen.commits,
                remedy="put the newest copy back; if another backend has accepted this one, remove DATA_DIR/watermark here",
            )
        self._is_behind = is_behind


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


async def _stand_by(lease: Lease, reporter: StandbyReporter | None, waiting: StandbyMonitor) -> None:
    """After each look at a lease that another backend holds. Raises `lease.error`."""
    if reporter is None:
        return
    await reporter.report(lease, LANE)
    await waiting.saw(
        CurrentLeader(lease.holder, reporter.record.leaders_api if reporter.record else None),
        reporter.settings_error,
    )


async def _open_store(runtime: Runtime, database: LeaseDatabase) -> Store:
    try:
        return await runtime.run_blocking(LANE, database.open_store)
    except database.lease.error as error:
        raise database.explain(error).refusal from error


async def _take_lease(
    database: LeaseDatabase,
    runtime: Runtime,
    retries: _DatabaseRetries,
    witness: _StandbyWatermark,
    stand_by: Callable[[], Awaitable[None]],
) -> None:
    lease, said = database.lease, False
    while True:
        try:
            try:
                left_s = await runtime.run_blocking(LANE, lease.attempt)
            finally:  # the row may have been read before the attempt failed
                await witness.saw(lease)
            if left_s is None:
                return
            retries.succeeded()
            if not said:
                log.info("waiting", leader=lease.holder)
            said = True
            if retries.is_over:
                raise Refused(
                    f"database: the backend {lease.holder} leads; stop it first, or start this one with --standby"
                )
            free_s = runtime.monotonic() + left_s
            await stand_by()
            left_s = max(0.0, free_s - runtime.monotonic())
            await lease.released(runtime, min(left_s + 0.001, MAX_WAIT_S))
        except database.lease.error as error:
            await runtime.run_blocking(LANE, lease.disconnect)
            await retries.failed(database.explain(error))
