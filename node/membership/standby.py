"""A standby backend's wait for the lease: it keeps checking that it could take over, and exits if not."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, NamedTuple, TypeVar

from node.config.model import BackendConfig
from node.config.stored import LeaderApiInfo
from node.errors import ErrorCode, Refused
from node.membership import join_protocol
from node.membership.files import ports_of, read_roster
from node.membership.sync import MemberSync
from node.runtime.runtime import Runtime
from node.runtime.tls import mutual as tls
from node.runtime.tls.certificates import MemberRole

UNUSABLE_GRACE_S = 10.0  # certificate and key are copied one after the other

T = TypeVar("T")


class CurrentLeader(NamedTuple):
    """`holder`: HOSTNAME:PID in the lease. `api`: none for a leader of 0.3.0."""

    holder: str
    api: LeaderApiInfo | None


OnWaiting = Callable[[CurrentLeader], Awaitable[None]]


def has_other_backends(config: BackendConfig) -> bool:
    roster = read_roster(config.cluster.path) if config.cluster.is_managed else None
    return roster is not None and any(each.name != roster.name for each in roster.backends)


class StandbyMonitor:
    def __init__(self, config: BackendConfig, runtime: Runtime, on_waiting: OnWaiting | None = None) -> None:
        """Raises Refused for a certificate with which it could not lead."""
        self._config = config
        self._runtime = runtime
        self._on_waiting = on_waiting
        self.on_database_error: Callable[[str], None] | None = None
        self._trouble = ""
        self.database_error = "it has not reached the database yet"
        self.tls: tls.MutualTls | None = None
        if config.tls.configured and not config.cluster.is_managed:  # otherwise a new leader issues its own
            tls.check(config.tls, MemberRole.BACKEND)
            self.tls = tls.MutualTls(config.tls, MemberRole.BACKEND, runtime.now)

    def note_database_error(self, text: str) -> None:
        """Record why the database is unusable; empty if it answers."""
        self.database_error = text
        if self.on_database_error is not None:
            self.on_database_error(text)

    async def saw(self, leader: CurrentLeader, trouble: str) -> None:
        self._trouble = trouble
        if self._on_waiting is not None:
            await self._on_waiting(leader)

    async def until(self, leading: Coroutine[Any, Any, T]) -> T:
        """Await `leading` and return its result. Raises Refused as soon as this backend could not take over."""
        taking, checking = asyncio.ensure_future(leading), asyncio.ensure_future(self._check())
        try:
            await asyncio.wait((taking, checking), return_when=asyncio.FIRST_COMPLETED)
            if not taking.done():
                await checking
            return await taking
        finally:
            checking.cancel()
            if taking.cancel():
                await asyncio.wait((taking,))

    async def _check(self) -> None:
        if self.tls is not None:
            await self._watch_files(self.tls)
        elif self._config.cluster.is_managed and read_roster(self._config.cluster.path):
            await self._follow_leader()

    async def _watch_files(self, loaded: tls.MutualTls) -> None:
        usable_s = self._runtime.monotonic()
        while True:
            await asyncio.sleep(join_protocol.SYNC_INTERVAL_S)
            loaded.on_tick()
            try:
                tls.check(self._config.tls, MemberRole.BACKEND)
            except Refused as error:
                if self._runtime.monotonic() - usable_s > UNUSABLE_GRACE_S:
                    raise Refused(f"this standby could not take over: {error}") from error
            else:
                usable_s = self._runtime.monotonic()

    async def _follow_leader(self) -> None:
        sync = MemberSync(self._runtime, self._config.cluster.path, ports_of(self._config))
        sync.directories = (self._config.directory,)
        while True:
            await asyncio.sleep(join_protocol.SYNC_INTERVAL_S)
            await sync.once(self.database_error or self._trouble)
            if sync.removed:
                raise Refused(sync.removed, error_code=ErrorCode.MEMBER_REMOVED)
