"""The node's stored settings at the leader: checks, stores and applies changes (decisions 46 and 74)."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import NamedTuple, Protocol

from msgspec.structs import replace

from node.backend.store import identity
from node.backend.store.journal import Journal
from node.backend.store.store import Statements, Store, StoreUnavailable
from node.backend.store.tables import META
from node.config import changes, scope
from node.config.model import BackendConfig
from node.config.scope import ALIKE_ON_HOSTS, DEFAULTS, LIVE, Values
from node.config.stored import (
    BACKUP_KEYS,
    BY_COMMAND,
    NEEDS_HOST,
    PROPOSAL,
    RECORD,
    REPORT_PREFIX,
    SOLE,
    BackendFile,
    SettingsCodec,
    SettingsProposal,
    SettingsRecord,
    StandbyReport,
)
from node.errors import Invalid, Misconfigured, Refused
from node.membership.host_checks import TRIAL_TIMEOUT_S, HostChecks, StartCheck, backend_name, own_api
from node.membership.installation import file_of, is_created_here
from node.runtime import logs
from node.runtime.diagnosis.alarm import Alarm, Subject
from node.runtime.runtime import Runtime

POLL_S = 1.0
VERDICT_POLL_S = 0.1
VERDICT_TIMEOUT_S = 10.0
DOWN_AFTER_S = 10.0  # without a new report
FORGET_AFTER_S = 86_400.0
HOST_CHECK_INTERVAL_S = 30.0
TRIAL_RETRY_S = 300.0
NO_TRIAL = (
    "channel_backup.command was not tried: its last copy may have channels that this database lacks. It runs once "
    "the node has a backup of its own"
)

log = logs.get("settings")


class SettingsDiffer(Alarm, subject=Subject.SETTINGS):
    """A backend's file differs from another's in a value that must be alike.

    Make the files equal, or confirm the node's value with `lnnode config set`.
    """


class SettingsRefused(Alarm, subject=Subject.SETTINGS):
    """The last edit of a backend's file is not in force, because it failed a backend's checks.

    Correct the file and restart that backend, or settle the keys with `lnnode config set`.
    """


class TrialBackupFails(Alarm, subject=Subject.BACKUPS):
    """The backup settings do not work on one backend, so backups stop while that one leads.

    Make `channel_backup.file` and `channel_backup.command` work on its host, as the backend's user.
    """


class SettingsStopStart(Alarm, subject=Subject.SETTINGS):
    """A backend's bitcoind or file does not allow it to start with the node's stored settings.

    Fix that on its host, or change the setting with `lnnode config set`.
    """


class SettingsPending(Alarm, subject=Subject.SETTINGS):
    """Changed settings wait for a restart.

    Restart the leader. A takeover applies them too.
    """


class StandbyStatus(NamedTuple):
    """A standby's last settings report, and when it arrived."""

    report: StandbyReport
    heard_s: float


class CheckResult(NamedTuple):
    """`tried`: the backends on which the backup settings were tried. `unchecked`: those that did not answer."""

    tried: list[str]
    unchecked: list[str]
    warnings: list[str]


class TrialBackups(Protocol):
    async def for_trial(self, *, may_be_empty: bool) -> bytes: ...

    def deliver_again(self) -> None: ...


def decoded_record(codec: SettingsCodec, sealed: bytes | None, *, has_started: bool) -> SettingsRecord:
    """`has_started`: a backend has run on this database. Before that, its seed may be replaced. Raises Refused."""
    record = codec.decode(sealed, SettingsRecord)
    if record is None and sealed is not None and has_started:
        raise Refused(
            "the stored settings are damaged, or were changed without the seed; to start with this backend's "
            f"file alone, delete the row '{RECORD}' from the table meta"
        )
    return record or SettingsRecord()


class NodeSettings:
    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        store: Store,
        file: BackendConfig,
        seed: bytes,
        on_change: Callable[[BackendConfig], None],
        start_check: StartCheck | None = None,
        *,
        is_new_seed: bool = False,
    ) -> None:
        """`file`: this backend's own configuration. Raises Refused."""
        self._runtime = runtime
        self._store = store
        self._file = file
        self._own_file = file_of(file)
        self._codec = SettingsCodec(seed)
        self._checks = HostChecks(runtime, file, identity.backup_secret(seed), start_check)
        self._changing = asyncio.Lock()
        self._reading = asyncio.Lock()
        self._read_s = float("-inf")
        self._retry_s: dict[str, float] = {}  # by backend, when its failed trial backup is repeated
        self._journal = journal
        self._backups: TrialBackups
        self.name = backend_name(file)
        # Only a member's name is sure to last: another name may be new for a file that was edited.
        self._is_unnamed = not file.cluster.is_managed or self.name == SOLE
        self.standbys: dict[str, StandbyStatus] = {}
        self._on_change = on_change
        self._is_overruled = False
        has_started = store.meta("node_id") is not None
        record = decoded_record(self._codec, store.meta(RECORD), has_started=has_started)
        if not has_started:
            is_new = is_new_seed or is_created_here(file.directory, seed)
            record = replace(record, restricts_programs=True, is_seed_restored=not is_new)
        record = self._with_own_file(record.for_backend(self.name))
        if not has_started and is_created_here(file.directory, seed):
            record = record.for_new_node(runtime.now())
        self.record = replace(record, leader=self.name, leaders_api=own_api(file) if file.database else None)
        try:
            self.in_force = scope.with_values(file, self.record.values, "with the node's stored settings")
        except Refused as error:
            raise Misconfigured(
                f"{error}. Correct this file, or the stored value with `lnnode config set`, which needs no backend"
            ) from error

    def set_handlers(self, backups: TrialBackups) -> None:
        self._backups = backups

    def _with_own_file(self, record: SettingsRecord) -> SettingsRecord:
        """Edits apply to this very start, whose own checks refuse it before anything is stored.

        Those of the backup settings wait for `take_own_file`, since a trial needs the channels.
        """
        name, file, is_unnamed = self.name, self._own_file, self._is_unnamed
        edits = record.edits(name, file, is_unnamed=is_unnamed)
        if edits and self._store.has_reports and (why := self._rejection_reason_at_start(record, edits)):
            log.warning("settings_edit_refused", backend=name, error=why)
            return record.with_refused_file(name, file, why, is_unnamed=is_unnamed)
        if waiting := edits.keys() & BACKUP_KEYS if record.files else set():
            before = record.files.get(name, {})
            values = {key: value for key, value in file.values.items() if key not in waiting}
            file = file._replace(values=values | {key: before[key] for key in waiting if key in before})
        return record.with_file(name, file, self._runtime.now(), is_unnamed=is_unnamed)

    def _rejection_reason_at_start(self, record: SettingsRecord, edits: Values) -> str:
        """Another backend's; or our own if we take over as a standby, since no operator is watching then."""
        sealed = self._store.meta_values(REPORT_PREFIX)
        reports = list(filter(None, (self._codec.decode(row, StandbyReport) for row in sealed)))
        record = record.with_obstacles_of(reports)
        has_stood_by = any(
            (report.name, report.backend_file) == (self.name, self._own_file) for report in reports
        )
        news = {key: value for key, value in edits.items() if value != record.value(key)}
        for name in record.backends:
            if (name != self.name or has_stood_by) and (why := record.obstacle(name, news)):
                return f"on {name}: it could not start with this change: {why}"
        try:
            if has_stood_by:
                scope.with_values(self._file, record.values | edits, f"on {self.name}")
        except Refused as error:
            return str(error)
        return ""

    def overrule(self) -> bool:
        """For a start that has failed: use the file's `assume_channels_valid` on this host, if it has that line.

        The stored value stays, and an alarm asks to settle it. A node that does not start defends no channel.
        """
        if not self._file.assume_channels_valid or self.in_force.assume_channels_valid:
            return False
        self.in_force, self._is_overruled = replace(self.in_force, assume_channels_valid=True), True
        return True

    @property
    def start_hint(self) -> str:
        """For a start that has failed: an edit of the file may not reach a value that was stored."""
        in_file, in_force = scope.values_of(self._file), scope.values_of(self.in_force)
        if keys := [key for key, value in NEEDS_HOST.items() if in_force[key] == value != in_file[key]]:
            return f". The database sets {', '.join(keys)}: change that with `lnnode config set`, which needs no backend"
        return ""

    async def note_host_problems(self) -> None:
        """Record which values this host cannot start with, for the backend that leads while it is down."""
        if self._file.database and self._store.has_reports:
            obstacles = await self._checks.obstacles()
            if obstacles is not None:
                self.record = self.record.with_backend(self.name, obstacles=obstacles)

    def statements(self) -> Statements:
        """The statements for the first transaction of an epoch."""
        return [
            (META.delete, [(PROPOSAL,), (REPORT_PREFIX + self.name,)]),
            (META.put, [(RECORD, self._codec.encode(self.record))]),
        ]

    async def take_own_file(self) -> None:
        """Once the journal runs: the edits that have waited for a trial backup."""
        if not self.record.has_seen(self.name, self._own_file):
            async with self._changing:
                with suppress(StoreUnavailable):  # `follow` tries again
                    await self._take_file(self.name, self._own_file)
                await self._journal.stored()

    def stop(self) -> None:
        self._checks.stop()

    @property
    def values(self) -> Values:
        """Every setting of the node, as it is stored."""
        return {key: self.record.value(key) for key in DEFAULTS}

    @property
    def pending(self) -> list[str]:
        """Keys whose stored value is not in force yet."""
        in_force = scope.values_of(self.in_force)
        return [key for key, value in self.values.items() if value != in_force[key]]

    # changes

    async def change(
        self,
        values: Values,
        if_version: int | None,
        *,
        source: str = BY_COMMAND,
        author: str = "",
        is_forced: bool = False,
    ) -> CheckResult:
        """Check, store and apply parsed values. Raises Refused."""
        async with self._changing:
            changes.check_version(self.record, if_version)
            result = await self._check(values, is_forced=is_forced)
            self._accept(self.record.changed(values, source, self._runtime.now(), author), result)
            await self._journal.stored()
        return result

    async def _check(self, values: Values, *, is_forced: bool = False) -> CheckResult:
        """The one way in for commands, rollbacks and edits of files. Raises Invalid, and StoreUnavailable."""
        news = {key: value for key, value in values.items() if value != self.record.value(key)}
        if not news:
            return CheckResult([], [], [])
        changes.check_sizes(news)
        async with self._proposal(news, is_forced=is_forced) as proposal:
            await self._checks.check(proposal)
            answered = await self._ask_standbys(proposal)
        absent = [
            name for name in {**self.record.backends, **self.standbys} if name not in (self.name, *answered)
        ]
        if not is_forced:
            reports = [standby.report for standby in self.standbys.values()]
            changes.check_absent(self.record.with_obstacles_of(reports), absent, news)
        is_untried = bool(news.get("channel_backup.command")) and not proposal.backup
        return CheckResult(
            [] if is_untried else [self.name, *(name for name in answered if self._makes_trials(name))],
            [name for name in absent if name in self.standbys or self._is_member(name)],
            [NO_TRIAL] if is_untried else [],
        )

    @asynccontextmanager
    async def _proposal(self, news: Values, *, is_forced: bool = False) -> AsyncIterator[SettingsProposal]:
        backup, stored = b"", self.record.values
        if news.get("channel_backup.command"):
            backup = await self._backups.for_trial(may_be_empty=not self.record.is_seed_restored)
        values = {key: value for key, value in (stored | news).items() if value != DEFAULTS.get(key)}
        try:
            yield SettingsProposal(
                self._runtime.entropy(8).hex(), values, tuple(news), stored, backup, is_forced=is_forced
            )
        finally:
            if backup:  # in a later turn, when an accepted command is in force
                asyncio.get_running_loop().call_soon(self._journal.reply, self._backups.deliver_again)

    async def _ask_standbys(self, proposal: SettingsProposal) -> list[str]:
        """The names of those that agree. Raises Invalid if one objects."""
        await self.read_reports()
        if self._awaited_standbys(proposal):
            self._journal.write(META.put, PROPOSAL, self._codec.encode(proposal))
            try:
                await self._journal.stored()
                end_s = (
                    self._runtime.monotonic()
                    + VERDICT_TIMEOUT_S
                    + (TRIAL_TIMEOUT_S if proposal.backup else 0)
                )
                while self._runtime.monotonic() < end_s and self._awaited_standbys(proposal):
                    await asyncio.sleep(VERDICT_POLL_S)
                    await self.read_reports()
            finally:
                self._journal.write(META.delete, PROPOSAL)
        reports = [
            standby.report for standby in self.standbys.values() if standby.report.checked == proposal.id
        ]
        for report in reports:
            if report.objection:
                raise Invalid(report.objection)
        return [report.name for report in reports]

    def _awaited_standbys(self, proposal: SettingsProposal) -> list[str]:
        return [
            name
            for name, standby in self.standbys.items()
            if self.is_up(name) and proposal.only in ("", name) and standby.report.checked != proposal.id
        ]

    def _is_member(self, name: str) -> bool:
        """Whether it is sure to be still there. Nobody removes a backend that was set up by hand."""
        return self._file.cluster.is_managed and self.record.backend(name).is_present

    def _makes_trials(self, name: str) -> bool:
        """A standby of 0.4.0 agrees without one."""
        return name == self.name or (name in self.standbys and bool(self.standbys[name].report.file_id))

    def _accept(self, record: SettingsRecord, result: CheckResult) -> None:
        for name in result.tried:
            record = record.with_trial(name, record.history[-1].values)
        self._keep(record)

    def _keep(self, record: SettingsRecord) -> None:
        """Store and apply a change. Its consequences go into the same transaction."""
        before, self.record = self.record, record
        self._journal.write(META.put, RECORD, self._codec.encode(record))
        if record.version == before.version:
            return
        change = record.history[-1]
        log.info("settings_changed", version=change.version, source=change.source, keys=list(change.values))
        live = {key: value for key, value in self.values.items() if scope.is_within(key, *LIVE)}
        try:
            self.in_force = scope.with_values(self._file, scope.values_of(self.in_force) | live, self.name)
        except Refused:  # valid only together with a key that waits, so it waits too
            return
        self._on_change(self.in_force)

    # standbys

    async def follow(self) -> None:
        """For ever, on PostgreSQL: takes up the edits of standbys' files, and tries the backup on each backend."""
        host_check_due_s = self._runtime.monotonic() + HOST_CHECK_INTERVAL_S
        while True:
            before = self.record
            if self._runtime.monotonic() > host_check_due_s:
                await self.note_host_problems()
                host_check_due_s = self._runtime.monotonic() + HOST_CHECK_INTERVAL_S
            if self.record != before:
                self._keep(self.record)
            with suppress(StoreUnavailable):
                await self.read_reports(max_age_s=POLL_S)
                await self.take_own_file()
                for name in list(self.standbys):
                    await self._follow_standby(name)
                await self.try_backup(self.name)
            await asyncio.sleep(POLL_S)

    async def _follow_standby(self, name: str) -> None:
        async with self._changing:
            if name not in self.standbys or not self.is_up(name):
                return
            report = self.standbys[name].report
            if not self.record.has_seen(name, report.backend_file):
                await self._take_file(name, report.backend_file)
            if name in self.standbys and (record := self.record.with_obstacles_of([report])) != self.record:
                self._keep(record)
        await self.try_backup(name)

    async def _take_file(self, name: str, file: BackendFile) -> None:
        try:
            result = await self._check(self.record.edits(name, file))
        except Invalid as error:
            log.warning("settings_edit_refused", backend=name, error=str(error))
            self._keep(self.record.with_refused_file(name, file, str(error)))
        else:
            self._accept(self.record.with_file(name, file, self._runtime.now()), result)

    async def try_backup(self, name: str) -> None:
        """On a backend that was down, or had not joined, when the backup settings were changed."""
        if not self.record.untried(name) or not self._makes_trials(name):
            return
        async with self._changing:
            if self._runtime.monotonic() < self._retry_s.get(name, 0.0) or not (
                keys := self.record.untried(name)
            ):
                return
            self._retry_s[name] = self._runtime.monotonic() + TRIAL_RETRY_S
            try:
                async with self._proposal({key: self.record.value(key) for key in keys}) as proposal:
                    if name == self.name:
                        await self._checks.check(proposal)
                    elif name not in await self._ask_standbys(replace(proposal, only=name)):
                        return
            except Invalid as error:
                self._keep(self.record.with_backend(name, trial_failure=str(error)))
            except StoreUnavailable:
                self._retry_s.pop(name, None)
            else:
                if proposal.backup or "channel_backup.command" not in keys:
                    self._retry_s.pop(name, None)
                    self._keep(self.record.with_trial(name, keys))

    async def read_reports(self, max_age_s: float = 0.0) -> None:
        """Unless the last reading is younger than that. Raises StoreUnavailable."""
        if not self._file.database or self._runtime.monotonic() - self._read_s < max_age_s:
            return
        async with self._reading:
            read = partial(self._store.meta_values, REPORT_PREFIX)
            rows = await self._runtime.run_blocking("store", read)
        now_s = self._read_s = self._runtime.monotonic()
        reports = filter(None, (self._codec.decode(each, StandbyReport) for each in rows))
        known, self.standbys = self.standbys, {}
        for report in reports:
            is_old = report.name in known and known[report.name].report == report
            standby = known[report.name] if is_old else StandbyStatus(report, now_s)
            if now_s - standby.heard_s > FORGET_AFTER_S:
                self._journal.write(META.delete, REPORT_PREFIX + report.name)
            elif report.name != self.name:
                self.standbys[report.name] = standby

    def forget(self, name: str) -> None:
        """A backend that is gone for good."""
        self.standbys.pop(name, None)
        self._retry_s.pop(name, None)
        self._journal.write(META.delete, REPORT_PREFIX + name)
        if name in self.record.backends:
            self._keep(self.record.without_backend(name))

    def is_up(self, name: str) -> bool:
        """Whether it reported recently, in this epoch. An older report may describe an outdated file."""
        report, heard_s = self.standbys[name]
        return report.epoch == self._store.epoch and self._runtime.monotonic() - heard_s < DOWN_AFTER_S

    def differences(self, name: str) -> list[str]:
        """The keys in which this backend's file differs from the others'."""
        if name == self.name:
            return self.record.differences(self.record.files.get(name, {}))
        report, own = self.standbys[name].report, scope.values_of(self._file, ALIKE_ON_HOSTS)
        unlike = [key for key, value in own.items() if report.alike.get(key, value) != value]
        return [*self.record.differences(report.file), *unlike]

    def alarms(self) -> Iterator[Alarm]:
        for name in (self.name, *filter(self.is_up, self.standbys)):
            known = self.record.backend(name)
            if keys := self.differences(name):
                yield SettingsDiffer(f"{name}: {differs(keys)}", remedy_for(keys), urgent=False)
            if known.refusal:
                yield SettingsRefused(
                    f"{name}: the edits of its file are not in force: {known.refusal}",
                    "correct the file and restart, or settle the keys with `lnnode config set`",
                    urgent=False,
                )
            if known.trial_failure and self.record.untried(name):
                yield TrialBackupFails(
                    f"{name} cannot make the static channel backup: {known.trial_failure}",
                    f"fix that on its host; the trial is repeated every {TRIAL_RETRY_S / 60:g} minutes",
                    urgent=False,
                )
            if name != self.name and (why := self.record.obstacle(name, self.values)):
                yield SettingsStopStart(
                    f"{name} may not start with the node's settings: {why}",
                    "fix that on its host, or change the setting with `lnnode config set`",
                    urgent=False,
                )
        pending = self.pending
        if self._is_overruled and "assume_channels_valid" in pending:
            pending.remove("assume_channels_valid")
            yield SettingsStopStart(
                "the leader cannot start with the stored assume_channels_valid, so it uses its file's",
                "run `lnnode config set assume_channels_valid true`, or give it a bitcoind that is not pruned",
                urgent=False,
            )
        if pending:
            text = f"changed settings are not in force yet: {', '.join(pending)}"
            yield SettingsPending(
                text, "restart the leading backend; a takeover applies them too", urgent=False
            )


def differs(keys: list[str]) -> str:
    return f"its file differs from another backend's in {', '.join(keys)}"


def remedy_for(keys: list[str]) -> str:
    remedies = []
    if any(key in ALIKE_ON_HOSTS for key in keys):
        remedies.append("give every backend's file the same passwords, network and handshakes, and restart")
    if of_node := [key for key in keys if key not in ALIKE_ON_HOSTS]:
        remedies.append(
            f"every backend uses the value that `lnnode config get {of_node[0]}` shows; confirm or change it "
            "with `lnnode config set`, or take the node's settings out of the files with `lnnode config migrate`"
        )
    return "; ".join(remedies)
