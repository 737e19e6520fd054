"""A standby's reports to the leader: its release, settings and fitness, and its verdict on a proposed change.

Through the database, since that is all that the backends of a cluster set up by hand have in common.
"""

import asyncio
from functools import partial

from msgspec.structs import replace

from node.backend.store import identity
from node.backend.store.lease_holder import Lease
from node.config.fitness import Fitness
from node.config.model import BackendConfig
from node.config.scope import ALIKE_ON_HOSTS, values_of, with_values
from node.config.stored import (
    PROPOSAL,
    RECORD,
    REPORT_PREFIX,
    SUCCESSOR,
    SettingsCodec,
    SettingsProposal,
    SettingsRecord,
    StandbyReport,
    Successor,
)
from node.errors import Refused
from node.membership.host_checks import HostChecks, StartCheck, backend_name
from node.membership.installation import file_of
from node.runtime.release import release
from node.runtime.runtime import Runtime

REPORT_INTERVAL_S = 1.0
HOST_CHECK_INTERVAL_S = 30.0
QUICK_CHECK_S = 0.2  # a verdict that takes no longer goes into the same report


class StandbyReporter:
    """Its checks run beside the wait for the lease, so that a slow one delays neither a takeover nor a report."""

    def __init__(
        self, config: BackendConfig, runtime: Runtime, seed: bytes, start_check: StartCheck | None = None
    ) -> None:
        self._config = config
        self._runtime = runtime
        self._codec = SettingsCodec(seed)
        self._checks = HostChecks(runtime, config, identity.backup_secret(seed), start_check)
        file, alike = file_of(config), values_of(config, ALIKE_ON_HOSTS)
        self._report = self._sent = StandbyReport(
            backend_name(config),
            release(),
            0,
            0.0,
            file.values,
            alike,
            file_id=file.id,
            is_file_new=file.is_new,
            bitcoinds=config.bitcoind.hosts,
        )
        self._due_s = 0.0
        self._proposal_id = ""
        self._checking: asyncio.Task[None] | None = None
        self._watching: asyncio.Task[None] | None = None
        self.record: SettingsRecord | None = None  # none under a leader of 0.3.0
        self.in_force = config  # with the node's settings
        self.settings_error = ""  # why it could not lead with the node's settings

    async def report(self, lease: Lease, lane: str, fitness: Fitness | None, start_error: str) -> None:
        """While another backend holds the lease. Raises `lease.error`."""
        runtime = self._runtime
        self._watching = self._watching or runtime.spawn(self._watch_host_problems(), "settings")
        rows = await runtime.run_blocking(lane, partial(lease.read_meta, RECORD, PROPOSAL))
        self._take(self._codec.decode(rows.get(RECORD), SettingsRecord))
        proposal = self._codec.decode(rows.get(PROPOSAL), SettingsProposal)
        if proposal and proposal.id != self._proposal_id and proposal.only in ("", self._report.name):
            self._stop_checking()
            self._proposal_id, self._checking = proposal.id, runtime.spawn(self._check(proposal), "settings")
            await asyncio.wait([self._checking], timeout=QUICK_CHECK_S)
        report = replace(
            self._report,
            epoch=lease.found_epoch,
            fitness=fitness,
            start_error=start_error or self.settings_error,
        )
        if report == self._sent and runtime.monotonic() < self._due_s:
            return
        sealed = self._codec.encode(replace(report, at_s=runtime.now()))
        await runtime.run_blocking(lane, partial(lease.put_meta, REPORT_PREFIX + report.name, sealed))
        self._sent, self._due_s = report, runtime.monotonic() + REPORT_INTERVAL_S

    def is_for_another(self, lease: Lease) -> bool:
        """Whether the last leader has handed over to another standby. It blocks, and raises `lease.error`."""
        chosen = self._codec.decode(lease.read_meta(SUCCESSOR).get(SUCCESSOR), Successor)
        return chosen is not None and chosen.epoch == lease.found_epoch and chosen.name != self._report.name

    def stop(self) -> None:
        self._stop_checking()
        if self._watching is not None:
            self._watching.cancel()

    def _stop_checking(self) -> None:
        self._checks.stop()
        if self._checking is not None:
            self._checking.cancel()

    def _take(self, record: SettingsRecord | None) -> None:
        if record is None or record == self.record:
            return
        self.record, self.settings_error = record, ""
        try:
            self.in_force = with_values(
                self._config, record.values, "the node's settings do not fit its file"
            )
        except Refused as error:
            self.settings_error = str(error)

    async def _check(self, proposal: SettingsProposal) -> None:
        objection = ""
        try:
            await self._checks.check(proposal)
        except Refused as error:
            objection = str(error)
        self._report = replace(self._report, checked=proposal.id, objection=objection)

    async def _watch_host_problems(self) -> None:
        while True:
            if (obstacles := await self._checks.obstacles()) is not None:
                self._report = replace(self._report, obstacles=obstacles)
            await asyncio.sleep(HOST_CHECK_INTERVAL_S)
