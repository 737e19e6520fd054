"""The node's settings, read and changed in its database while no backend answers. The leader's checks apply."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from msgspec.structs import replace

from node.backend.recovery import static_backups
from node.backend.settings import NO_TRIAL, decoded_record
from node.backend.store import identity
from node.backend.store.engine import HANDOVER, MOVED, check_engine, check_marks
from node.backend.store.offline import offline_meta
from node.backend.store.store import COPY
from node.backend.store.watermark import Watermark
from node.channel.static_backup import pack, unpack
from node.config import changes, scope
from node.config.addresses import is_loopback
from node.config.model import BackendConfig, LogConfig
from node.config.scope import Values
from node.config.stored import (
    BY_COMMAND,
    BY_ROLLBACK,
    RECORD,
    REPORT_PREFIX,
    SOLE,
    BackendFile,
    SettingsCodec,
    SettingsProposal,
    SettingsRecord,
    StandbyReport,
)
from node.config.unusual_values import warnings_for
from node.errors import Invalid, MalformedMessage, Refused
from node.membership.host_checks import HostChecks, StartCheck, backend_name
from node.membership.installation import file_of, is_created_here
from node.runtime import logs, seed_file
from node.runtime.directory_owner import as_owner
from node.runtime.http.api_client import api_of, backend_at
from node.runtime.runtime import SystemRuntime
from node.schema.status import ChangedSettings, StoredSettings
from node.standalone import check_own_bitcoind
from node.wire.ids import NodeId

ORIGIN = "the database"
ANSWER_S = 5.0
NOT_NEWEST = "channel_backup.command was not tried: this host may lack the newest backup. Each backend tries it when it runs"


class OfflineSettings:
    """Has the two calls of the API. Each raises Refused."""

    def __init__(
        self, config: BackendConfig, listen: str = "", start_check: StartCheck = check_own_bitcoind
    ) -> None:
        """`listen`: the peer address of a standalone node."""
        self._config = config
        self._listen = listen
        self._start_check = start_check
        self._seed = seed_file.read(
            config.directory / identity.SEED_FILE, "run this on a backend's host, or start the backend once"
        )
        self._codec = SettingsCodec(self._seed)
        self._meta = offline_meta(config)
        self._name = backend_name(config)
        self._rows: dict[str, bytes] = {}

    def getconfig(self) -> StoredSettings:
        with as_owner(self._config.directory):
            return changes.view_of(self.read(), self._name, [])

    def setconfig(
        self,
        *,
        values: Values | None = None,
        unset: Sequence[str] = (),
        if_version: int | None = None,
        to_version: int | None = None,
        author: str = "",
        force: bool = False,
    ) -> ChangedSettings:
        with as_owner(self._config.directory), logs.for_a_while(LogConfig(level="error")):
            record = self.read()
            changes.check_version(record, if_version)
            parsed = changes.requested(record, values, unset, to_version)
            runtime = SystemRuntime(lambda *_: None)
            source = BY_COMMAND if to_version is None else BY_ROLLBACK
            changed = record.changed(parsed, source, runtime.now(), changes.author_of(author, ORIGIN))
            self._meta.reserve()
            news = changed.history[-1].values if changed.version != record.version else {}
            warnings = self._check(runtime, record, changed, news, is_forced=force)
            sealed = self._codec.encode(self._with_lines_seen(changed, parsed))
            self._meta.replace(RECORD, self._rows.get(RECORD), sealed)
        return {
            "version": changed.version,
            "values": parsed,
            "pending": [],
            "unchecked": self._others(record) if news and self._config.cluster.is_managed else [],
            "warnings": [*warnings_for(parsed), *warnings],
        }

    def read(self) -> SettingsRecord:
        """It writes nothing."""
        config = self._config
        keys = (RECORD, "node_id", MOVED, HANDOVER, COPY, static_backups.PAUSED, f"{REPORT_PREFIX}%")
        rows = self._rows = self._meta.read(*keys)
        has_started = "node_id" in rows
        identity.check_owner(rows.get("node_id"), NodeId(seed_file.node_id_of(self._seed)))
        check_marks(config, rows.get(MOVED), rows.get(HANDOVER))
        check_engine(config, Watermark(config.directory).last_engine(), is_empty=not has_started)
        record = decoded_record(self._codec, rows.get(RECORD), has_started=has_started).for_backend(
            self._name
        )
        if not has_started:
            is_restored = not is_created_here(config.directory, self._seed)
            record = replace(record, restricts_programs=True, is_seed_restored=is_restored)
        now_s = SystemRuntime(lambda *_: None).now()
        if not record.files and scope.named_in(config):  # as the first start would
            record = record.with_file(self._name, BackendFile(scope.named_in(config)), now_s)
        if not has_started and not record.is_seed_restored:
            record = record.for_new_node(now_s)
        reports = (
            self._codec.decode(row, StandbyReport)
            for key, row in rows.items()
            if key.startswith(REPORT_PREFIX)
        )
        return record.with_obstacles_of(filter(None, reports))

    def _others(self, record: SettingsRecord) -> list[str]:
        return [name for name, known in record.backends.items() if name != self._name and known.is_present]

    def _check(
        self,
        runtime: SystemRuntime,
        stored: SettingsRecord,
        changed: SettingsRecord,
        news: Values,
        *,
        is_forced: bool,
    ) -> list[str]:
        """Returns warnings. Raises Invalid."""
        if not news:
            return []
        changes.check_sizes(news)
        if not is_forced:
            changes.check_absent(stored, self._others(stored), news)
        if news.get("tor.only") and self._listen and not is_loopback(self._listen):
            raise Invalid(
                f"tor.only: true: the node listens at {self._listen}; set `listen` to 127.0.0.1 first"
            )
        backup = self._trial_backup(stored) if news.get("channel_backup.command") else b""
        proposal = SettingsProposal(
            "", changed.values, tuple(news), stored.values, backup, is_forced=is_forced
        )
        checks = HostChecks(runtime, self._config, identity.backup_secret(self._seed), self._start_check)
        asyncio.run(checks.check(proposal))
        if backup or not news.get("channel_backup.command"):
            return []
        return [NO_TRIAL if stored.leader in ("", self._name) else NOT_NEWEST]

    def _trial_backup(self, record: SettingsRecord) -> bytes:
        """Nothing unless this host has the newest backup: a trial replaces the copy that the command keeps."""
        is_last_leader = self._name in (SOLE, record.leader) or "node_id" not in self._rows
        if not is_last_leader or self._rows.keys() & {COPY, static_backups.PAUSED}:
            return b""
        secret, named = identity.backup_secret(self._seed), str(record.value("channel_backup.file"))
        path = Path(named).expanduser() if named else self._config.directory / static_backups.FILE
        with suppress(OSError, MalformedMessage):
            sealed = static_backups.read_backup(path)
            if unpack(secret, sealed).channels:
                return sealed
        return b"" if record.is_seed_restored or self._meta.has_channels() else pack(secret, 0, ())

    def _with_lines_seen(self, record: SettingsRecord, values: Values) -> SettingsRecord:
        """An edit of these keys that no start has taken up is older than this command, and must not undo it."""
        if (seen := record.files.get(self._name)) is None:
            return record
        if "node_id" not in self._rows:  # `read` has taken the file up
            record = record.with_seen(self._name, file_of(self._config)._replace(values=seen, is_new=False))
        lines = {key: value for key, value in scope.named_in(self._config).items() if key in values}
        return replace(record, files=record.files | {self._name: seen | lines})


def in_force(config: BackendConfig) -> BackendConfig:
    """The configuration with the node's stored settings; unchanged if they cannot be read."""
    with suppress(Refused):
        return scope.with_values(config, backend_at(api_of(config), ANSWER_S).getconfig()["values"], "doctor")
    with suppress(Refused):
        return scope.with_values(config, OfflineSettings(config).read().values, "doctor")
    return config
