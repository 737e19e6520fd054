"""The node's stored settings at the leader: validates, stores and applies changes (decision 46)."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from node.backend.store import identity
from node.backend.store.journal import Journal
from node.backend.store.store import Statements, Store, StoreUnavailable
from node.backend.store.tables import META
from node.errors import ErrorCode, Invalid, Misconfigured, Refused
from node.runtime import logs
from node.runtime.config import scope
from node.runtime.config.model import BackendConfig
from node.runtime.config.on_host import SOLE, backend_name, check_proposal, own_api
from node.runtime.config.scope import ALIKE_ON_HOSTS, DEFAULTS, Values
from node.runtime.config.stored import (
    BY_COMMAND,
    PROPOSAL,
    RECORD,
    REPORT_PREFIX,
    SettingsCodec,
    SettingsProposal,
    SettingsRecord,
    StandbyReport,
)
from node.runtime.diagnosis.alarm import Alarm, Subject
from node.runtime.runtime import Runtime

# What `Backend.reconfigure` puts into force at once. Every other key waits for the next start or takeover.
LIVE = (
    *("tor.socks", "tor.onion", "tor.ipv4", "tor.ipv6", "tor.dns", "tor.isolate"),
    *("alias", "color", "announce_addresses", "reconnect", "allowance", "keep_expired_invoices_s", "stress"),
    *("fees.base_msat", "fees.ppm", "fees.cltv_delta", "channel_backup.file", "channel_backup.command"),
    *("channels.max_accepted_htlcs", "channels.max_htlc_value_in_flight_msat", "channels.htlc_minimum_msat"),
    *(
        "channels.to_self_delay",
        "channels.dust_limit_sat",
        "channels.reserve_ppm",
        "channels.zero_conf_peers",
    ),
    *("peers", "bootstrap"),
    "towers",
    "dual_funding",
    *("lsp.tokens", "lsp.min_fee_msat", "lsp.fee_ppm", "lsp.chain_fee_percent", "lsp.min_payment_msat"),
    *("lsp.max_payment_msat", "lsp.min_channel_sat", "lsp.max_channel_sat", "lsp.lifetime_blocks"),
    *("lsp.max_to_self_delay", "lsp.valid_s", "lsp.max_orders", "lsp.max_unpaid_channels"),
)
POLL_S = 1.0
VERDICT_POLL_S = 0.1
VERDICT_TIMEOUT_S = 10.0
DOWN_AFTER_S = 10.0  # without a new report
FORGET_AFTER_S = 86_400.0
MAX_VALUE_CHARACTERS = 65_536

log = logs.get("settings")


class SettingsDiffer(Alarm, subject=Subject.SETTINGS):
    """A backend's file differs from another's in a value that must be alike.

    Make the files equal, or confirm the node's value with `lnnode config set`.
    """


class SettingsRefused(Alarm, subject=Subject.SETTINGS):
    """The edits of a standby's file are not in force, because the leader could not start with them.

    Correct the file, and restart that standby.
    """


class SettingsPending(Alarm, subject=Subject.SETTINGS):
    """Changed settings wait for a restart.

    Restart the leader. A takeover applies them too.
    """


class StandbyStatus(NamedTuple):
    """A standby's last settings report, and when it arrived."""

    report: StandbyReport
    heard_s: float


class NodeSettings:
    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        store: Store,
        file: BackendConfig,
        seed: bytes,
        on_change: Callable[[BackendConfig], None],
    ) -> None:
        """`file`: this backend's own configuration. Raises Refused."""
        self._runtime = runtime
        self._store = store
        self._file = file
        self._codec = SettingsCodec(seed)
        self._backup_secret = identity.backup_secret(seed)
        self._changing = asyncio.Lock()
        self._reading = asyncio.Lock()
        self._refused: dict[str, str] = {}  # by standby, why the edits of its file are not taken up
        self._journal = journal
        self.name = backend_name(file)
        self.standbys: dict[str, StandbyStatus] = {}
        self._on_change = on_change
        self.record = self._with_own_file(self._load())
        try:
            self.in_force = scope.with_values(file, self.record.values, "with the node's stored settings")
        except Refused as error:
            raise Misconfigured(f"{error}. A new value in this file replaces a stored one") from error

    def _load(self) -> SettingsRecord:
        sealed = self._store.meta(RECORD)
        record = SettingsRecord() if sealed is None else self._codec.decode(sealed, SettingsRecord)
        if record is None:
            raise Refused(
                "the stored settings are damaged, or were changed without the seed; to start with this backend's "
                f"file alone, delete the row '{RECORD}' from the table meta"
            )
        return record

    def _with_own_file(self, record: SettingsRecord) -> SettingsRecord:
        if SOLE in record.files:  # on PostgreSQL too, if it has just moved there
            files = dict(record.files)
            files[self.name] = files.pop(SOLE)
            record = replace(record, files=files)
        # Only a member's name is sure to last: another name may be new for a file that was edited.
        is_member = self._file.cluster.is_managed and self.name != SOLE
        file, now_s = scope.named_in(self._file), self._runtime.now()
        record = record.with_file(self.name, file, now_s, overrides=not is_member)
        return replace(record, leaders_api=own_api(self._file)) if self._file.database else record

    def statements(self) -> Statements:
        """The statements for the first transaction of an epoch."""
        return [
            (META.delete, [(PROPOSAL,), (REPORT_PREFIX + self.name,)]),
            (META.put, [(RECORD, self._codec.encode(self.record))]),
        ]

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

    async def change(self, values: Values, if_version: int | None) -> list[str]:
        """Store and apply parsed values; the standbys that could not check them. Raises Refused."""
        for key, value in values.items():
            if (size := len(str(value))) > MAX_VALUE_CHARACTERS:
                raise Invalid(f"{key}: has {size} characters; use at most {MAX_VALUE_CHARACTERS}")
        async with self._changing:
            if if_version not in (None, self.record.version):
                raise Refused(
                    f"if_version: is {if_version}, but the settings are at version {self.record.version} by now; "
                    "read them again",
                    error_code=ErrorCode.SETTINGS_CHANGED,
                )
            changed = self.record.changed(values, BY_COMMAND, self._runtime.now())
            unchecked = await self._check(changed)
            self._keep(changed)
            await self._journal.stored()
        return unchecked

    async def _check(self, changed: SettingsRecord) -> list[str]:
        """Validate a change on every running backend, and return the others' names. Raises Invalid."""
        if changed.version == self.record.version:
            return []
        runtime = self._runtime
        proposal = SettingsProposal(
            runtime.entropy(8).hex(), changed.values, tuple(changed.history[-1].values)
        )
        check = partial(check_proposal, self._file, proposal, self.name, self._backup_secret)
        await runtime.run_blocking("settings", check)
        await self.read_reports()
        if any(map(self.is_up, self.standbys)):
            self._journal.write(META.put, PROPOSAL, self._codec.encode(proposal))
            try:
                await self._await_verdicts(proposal.id)
            finally:
                self._journal.write(META.delete, PROPOSAL)
        reports = [each.report for each in self.standbys.values()]
        for report in reports:
            if report.checked == proposal.id and report.objection:
                raise Invalid(report.objection)
        return [report.name for report in reports if report.checked != proposal.id]

    async def _await_verdicts(self, proposal_id: str) -> None:
        await self._journal.stored()
        end_s = self._runtime.monotonic() + VERDICT_TIMEOUT_S
        while self._runtime.monotonic() < end_s and any(
            self.is_up(name) and each.report.checked != proposal_id for name, each in self.standbys.items()
        ):
            await asyncio.sleep(VERDICT_POLL_S)
            await self.read_reports()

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
        """For ever, on PostgreSQL: an edit of a standby's file is a change too, once that standby has restarted."""
        while True:
            with suppress(StoreUnavailable):
                await self.read_reports()
                async with self._changing:
                    for name, standby in list(self.standbys.items()):
                        if self.is_up(name):
                            self._take_file(name, standby.report.file)
            await asyncio.sleep(POLL_S)

    def _take_file(self, name: str, file: Values) -> None:
        self._refused.pop(name, None)
        if self.record.files.get(name) == file:
            return
        changed = self.record.with_file(name, file, self._runtime.now())
        try:
            scope.with_values(self._file, changed.values, f"on {self.name}")
        except Refused as error:
            self._refused[name] = str(error)
        else:
            self._keep(changed)

    async def read_reports(self) -> None:
        """Raises StoreUnavailable."""
        if not self._file.database:
            return
        async with self._reading:
            read = partial(self._store.meta_values, REPORT_PREFIX)
            rows = await self._runtime.run_blocking("store", read)
        now_s = self._runtime.monotonic()
        reports = filter(None, (self._codec.decode(each, StandbyReport) for each in rows))
        known, self.standbys = self.standbys, {}
        for report in reports:
            is_old = report.name in known and known[report.name].report == report
            standby = known[report.name] if is_old else StandbyStatus(report, now_s)
            if now_s - standby.heard_s > FORGET_AFTER_S:
                self.forget(report.name)
            elif report.name != self.name:
                self.standbys[report.name] = standby

    def forget(self, name: str) -> None:
        """A backend that is gone for good."""
        self.standbys.pop(name, None)
        self._journal.write(META.delete, REPORT_PREFIX + name)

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

    def troubles(self) -> Iterator[Alarm]:
        for name in (self.name, *filter(self.is_up, self.standbys)):
            if keys := self.differences(name):
                yield SettingsDiffer(f"{name}: {differs(keys)}", remedy_for(keys), urgent=False)
            if why := self._refused.get(name):
                yield SettingsRefused(
                    f"{name}: the edits of its file are not in force: {why}",
                    "correct it, and restart",
                    urgent=False,
                )
        if pending := self.pending:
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
            "with `lnnode config set`, or make the files equal"
        )
    return "; ".join(remedies)
