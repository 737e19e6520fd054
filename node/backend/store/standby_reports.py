"""A standby's reports to the leader: its release, its settings, and its verdict on a proposed change.

Through the database, since that is all that the backends of a cluster set up by hand have in common.
"""

from functools import partial

from msgspec.structs import replace

from node.backend.store import identity
from node.backend.store.lease import LeaderLease
from node.errors import Refused
from node.runtime.config.model import BackendConfig
from node.runtime.config.on_host import backend_name, check_proposal
from node.runtime.config.scope import ALIKE_ON_HOSTS, named_in, values_of, with_values
from node.runtime.config.stored import (
    PROPOSAL,
    RECORD,
    REPORT_PREFIX,
    SettingsCodec,
    SettingsProposal,
    SettingsRecord,
    StandbyReport,
)
from node.runtime.release import release
from node.runtime.runtime import Runtime

REPORT_INTERVAL_S = 2.0


class StandbyReporter:
    def __init__(self, config: BackendConfig, runtime: Runtime, seed: bytes) -> None:
        self._config = config
        self._runtime = runtime
        self._codec = SettingsCodec(seed)
        self._backup_secret = identity.backup_secret(seed)
        self._report = StandbyReport(
            backend_name(config), release(), 0, 0.0, named_in(config), values_of(config, ALIKE_ON_HOSTS)
        )
        self._due_s = 0.0
        self.record: SettingsRecord | None = None  # none under a leader of 0.3.0
        self.trouble = ""  # why it could not lead with the node's settings

    async def report(self, lease: LeaderLease, lane: str) -> None:
        """While another backend holds the lease. Raises psycopg's errors."""
        runtime = self._runtime
        rows = await runtime.run_blocking(lane, partial(lease.read_meta, RECORD, PROPOSAL))
        self._take(self._codec.decode(rows.get(RECORD), SettingsRecord))
        report = replace(self._report, epoch=lease.found_epoch)
        proposal = self._codec.decode(rows.get(PROPOSAL), SettingsProposal)
        if proposal is not None and proposal.id != report.checked:
            objection = await runtime.run_blocking("settings", partial(self._objection, proposal))
            report = replace(report, checked=proposal.id, objection=objection)
        if report == self._report and runtime.monotonic() < self._due_s:
            return
        report = replace(report, at_s=runtime.now())
        put = partial(lease.put_meta, REPORT_PREFIX + report.name, self._codec.encode(report))
        await runtime.run_blocking(lane, put)
        self._report, self._due_s = report, runtime.monotonic() + REPORT_INTERVAL_S

    def _take(self, record: SettingsRecord | None) -> None:
        if record is None or record == self.record:
            return
        self.record, self.trouble = record, ""
        values = record.with_file(self._report.name, self._report.file, 0).values
        try:
            with_values(self._config, values, "the node's settings do not fit its file")
        except Refused as error:
            self.trouble = str(error)

    def _objection(self, proposal: SettingsProposal) -> str:
        try:
            check_proposal(self._config, proposal, self._report.name, self._backup_secret)
        except Refused as error:
            return str(error)
        return ""
