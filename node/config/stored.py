"""The node-wide settings in the database, and the records by which leader and standbys agree on changes.

All are JSON, encrypted with a key from the seed: `channel_backup.command` runs in a shell on a backend's host, so
access to the database alone must not be enough to set it. Unknown fields are ignored, and new ones have defaults.
"""

from collections.abc import Iterable
from typing import Any, NamedTuple, TypeVar

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from node.config.admission import NEW_NODE_MIN_SAT
from node.config.fitness import Fitness
from node.config.scope import DEFAULTS, Values
from node.crypto.hashes import hkdf
from node.crypto.sealing import seal, unseal

# keys in the table `meta`
RECORD, PROPOSAL, REPORT_PREFIX = "settings", "settings_proposal", "standby:"
SUCCESSOR = "successor"
MAX_HISTORY = 50
MAX_FILES = 16  # of backends, including those that are gone
BY_COMMAND, BY_ROLLBACK = "config set", "config rollback"
SOLE = "this backend"  # its name on SQLite
BACKUP_KEYS = ("channel_backup.file", "channel_backup.command")
# The values with which a backend starts or not, depending on its host.
NEEDS_HOST: Values = {"assume_channels_valid": False, "features.zero_fee_commitments": True, "tor.only": True}
# What a node from `lnnode init` begins with. As defaults, they would change existing nodes.
OF_NEW_NODE: Values = {"admission.min_channel_sat": NEW_NODE_MIN_SAT, "exposure.enforce": True}

T = TypeVar("T")


class SettingsHistoryEntry(Struct, frozen=True):
    """`previous` and `author` are empty in the entries of 0.4.0."""

    version: int
    at_s: int
    source: str
    values: Values
    previous: Values = {}
    author: str = ""


class BackendFile(NamedTuple):
    """The node's settings in a backend's file. `id` survives edits, and is empty if unknown.

    `is_new`: no release without such ids can have seen this file.
    """

    values: Values
    id: str = ""
    is_new: bool = False


class KnownBackend(Struct, frozen=True):
    """What the node remembers of a backend, so that it can be considered while it is down."""

    file_id: str = ""
    obstacles: dict[str, str] = {}  # by key of NEEDS_HOST: why it cannot start with that value
    tried: Values = {}  # the values of BACKUP_KEYS with which a trial backup has succeeded there
    trial_failure: str = ""
    refused_keys: tuple[str, ...] = ()  # of its file's last edit
    refusal: str = ""
    is_present: bool = True  # false once it was removed


class LeaderApiInfo(Struct, frozen=True):
    """The leader's API address: standbys forward calls to it, and must not bind it."""

    host: str
    address: str
    has_password: bool = False
    has_tls: bool = False
    link: str = ""  # which they must not bind either


class SettingsRecord(Struct, frozen=True):
    """`values`: the non-default settings. `commanded`: keys last set by `config set`, which beat files.

    `files`: for each backend, the settings in its file when it was last seen. `leader`: the last one.
    `is_seed_restored`: the seed is older than the database, so a backup elsewhere may know more channels.
    """

    version: int = 0
    values: Values = {}
    commanded: tuple[str, ...] = ()
    files: dict[str, Values] = {}
    history: tuple[SettingsHistoryEntry, ...] = ()
    leaders_api: LeaderApiInfo | None = None
    backends: dict[str, KnownBackend] = {}
    leader: str = ""
    is_seed_restored: bool = False
    restricts_programs: bool = False  # the default of `programs_need_local_socket`

    def changed(self, values: Values, source: str, now_s: float, author: str = "") -> "SettingsRecord":
        """With these keys changed; None for a key of a later release stands for its default."""
        is_command = source in (BY_COMMAND, BY_ROLLBACK)
        others = [key for key in self.commanded if key not in values]
        record = replace(self, commanded=(*others, *(values if is_command else ())))
        for name, backend in self.backends.items():
            if values.keys() & backend.refused_keys:  # settled
                record = record.with_backend(name, refused_keys=(), refusal="")
        news = {key: value for key, value in values.items() if value != self.value(key)}
        if not news:
            return record
        for name in self.backends if news.keys() & BACKUP_KEYS else ():
            record = record.with_backend(name, trial_failure="")
        previous = {key: self.value(key) for key in news}
        change = SettingsHistoryEntry(self.version + 1, int(now_s), source, news, previous, author)
        return replace(
            record,
            version=change.version,
            values={key: each for key, each in (self.values | news).items() if each != DEFAULTS.get(key)},
            history=(*self.history, change)[-MAX_HISTORY:],
        )

    def for_new_node(self, now_s: float) -> "SettingsRecord":
        """With OF_NEW_NODE, except what the operator has set. Any admission rule replaces the minimum size."""
        chosen = {*self.values, *self.commanded}
        if any(key.startswith("admission.") for key in chosen):
            chosen.add("admission.min_channel_sat")
        values = {key: value for key, value in OF_NEW_NODE.items() if key not in chosen}
        return self.changed(values, BY_COMMAND, now_s, "lnnode init")

    def value(self, key: str) -> object:
        return self.values.get(key, DEFAULTS.get(key))

    @property
    def programs_need_local_socket(self) -> bool:
        chosen = self.value("programs_need_local_socket")
        return self.restricts_programs if chosen is None else bool(chosen)

    @property
    def full_history(self) -> list[SettingsHistoryEntry]:
        """With the previous values that 0.4.0 did not store, where the earlier entries show them."""
        known = dict(DEFAULTS) if self.history and self.history[0].version == 1 else {}
        entries = []
        for entry in self.history:
            previous = {key: known[key] for key in entry.values if key in known}
            entries.append(replace(entry, previous=previous | entry.previous))
            known |= entry.values
        return entries

    # backends

    def backend(self, name: str) -> KnownBackend:
        return self.backends.get(name, KnownBackend())

    def with_backend(self, name: str, **facts: Any) -> "SettingsRecord":
        return replace(self, backends=self.backends | {name: replace(self.backend(name), **facts)})

    def without_backend(self, name: str) -> "SettingsRecord":
        """Its file stays known, so that a successor of the same name is seen to have a new one."""
        gone = KnownBackend(self.backend(name).file_id, is_present=False)
        return replace(self, backends=self.backends | {name: gone})

    def for_backend(self, name: str) -> "SettingsRecord":
        """As this backend reads it after `lnnode db migrate`, which changes its name."""
        if name == SOLE or SOLE not in self.files:
            record = self
            for other in self.backends.keys() - {SOLE} if name == SOLE else ():
                record = record.without_backend(other)
            return record
        files, backends = dict(self.files), dict(self.backends)
        files[name], backends[name] = files.pop(SOLE), backends.pop(SOLE, KnownBackend())
        return replace(self, files=files, backends=backends)

    def with_obstacles_of(self, reports: "Iterable[StandbyReport]") -> "SettingsRecord":
        record = self
        for report in reports:
            if report.obstacles is not None:
                record = record.with_backend(report.name, obstacles=report.obstacles)
        return record

    def obstacle(self, name: str, values: Values) -> str:
        """Why this backend could not start with one of these values, as far as is known."""
        obstacles = self.backend(name).obstacles
        return next((why for key, why in obstacles.items() if values.get(key) is NEEDS_HOST.get(key, ())), "")

    def untried(self, name: str) -> tuple[str, ...]:
        """The backup settings with which no trial backup has succeeded on this backend."""
        tried = self.backend(name).tried
        return tuple(key for key in BACKUP_KEYS if self.value(key) not in ("", tried.get(key)))

    def with_trial(self, name: str, keys: Iterable[str]) -> "SettingsRecord":
        """After a trial backup has succeeded there with the present values of these keys."""
        tried = {key: self.value(key) for key in keys if key in BACKUP_KEYS}
        return self.with_backend(name, tried=self.backend(name).tried | tried, trial_failure="")

    # files

    def edits(self, backend: str, file: BackendFile, *, is_unnamed: bool = False) -> Values:
        """What was edited in a backend's file since it was last seen. A new file is no edit.

        `is_unnamed`: the backend's name may have changed, as a container's host name does.
        """
        before = self.files.get(backend)
        if before is not None:
            if self._is_replaced(backend, file):
                return {}
            gone = [key for key in before if key not in (*file.values, *self.commanded)]
            edits = {key: DEFAULTS.get(key) for key in gone if before[key] == self.value(key)}
            return edits | {key: value for key, value in file.values.items() if before.get(key) != value}
        if is_unnamed and (names := self._names_of(file)):
            return {
                key: value for key, value in file.values.items() if self.files[names[-1]].get(key) != value
            }
        # A file that was never seen may be old, so it only adds what nobody has ever set.
        taken = set(self.commanded)
        if file.is_new or not is_unnamed:
            taken.update(self.values, *self.files.values(), *(entry.values for entry in self.history))
        return {key: value for key, value in file.values.items() if key not in taken}

    def _is_replaced(self, backend: str, file: BackendFile) -> bool:
        known_id = self.backend(backend).file_id
        return bool(file.id) and (file.id != known_id if known_id else file.is_new)

    def _names_of(self, file: BackendFile) -> list[str]:
        return [name for name in self.files if file.id and self.backend(name).file_id == file.id]

    def has_seen(self, backend: str, file: BackendFile) -> bool:
        return self.files.get(backend) == file.values and file.id in ("", self.backend(backend).file_id)

    def with_seen(self, backend: str, file: BackendFile, *, is_unnamed: bool = False) -> "SettingsRecord":
        """With this as the file that later edits are compared to."""
        record, known = self, self.backend(backend)
        for name in self._names_of(file) if is_unnamed and backend not in self.files else ():
            record = record.with_backend(name, obstacles={})  # its former name
        if self._is_replaced(backend, file):
            known = KnownBackend()
        elif self.files.get(backend) != file.values:
            known = replace(known, refused_keys=(), refusal="")
        others = [(name, values) for name, values in self.files.items() if name != backend]
        files = dict([*others, (backend, file.values)][-MAX_FILES:])
        backends = record.backends | {
            backend: replace(known, file_id=file.id or known.file_id, is_present=True)
        }
        return replace(
            record, files=files, backends={name: backends[name] for name in backends if name in files}
        )

    def with_file(
        self, backend: str, file: BackendFile | Values, now_s: float, *, is_unnamed: bool = False
    ) -> "SettingsRecord":
        """With the edits of a backend's file applied, unchecked."""
        file = file if isinstance(file, BackendFile) else BackendFile(file)
        edits = self.edits(backend, file, is_unnamed=is_unnamed)
        seen = self.with_seen(backend, file, is_unnamed=is_unnamed)
        return seen.changed(edits, f"the file of {backend}", now_s, backend)

    def with_refused_file(
        self, backend: str, file: BackendFile, why: str, *, is_unnamed: bool = False
    ) -> "SettingsRecord":
        """A refused edit is not tried again, so it cannot strike at a later takeover."""
        keys = tuple(self.edits(backend, file, is_unnamed=is_unnamed))
        seen = self.with_seen(backend, file, is_unnamed=is_unnamed)
        return seen.with_backend(backend, refused_keys=keys, refusal=why)

    def differences(self, file: Values) -> list[str]:
        """The keys in which a file differs from what the files together have set. One without settings has none."""
        keys = sorted({*self.values, *file} - {*self.commanded}) if file else []
        return [key for key in keys if file.get(key, DEFAULTS.get(key)) != self.value(key)]


class SettingsProposal(Struct, frozen=True):
    """Settings that the leader asks the standbys to check before it stores them. `keys`: those that would change.

    `stored`: the values so far. `backup`: the newest static channel backup, for a trial; empty where there must be
    none. `only`: the one standby that is asked. `is_forced`: a bitcoind that does not answer is no objection.
    """

    id: str
    values: Values
    keys: tuple[str, ...]
    stored: Values = {}
    backup: bytes = b""
    only: str = ""
    is_forced: bool = False


class StandbyReport(Struct, frozen=True):
    """A standby's state, and its verdict on a proposal. `epoch` is the leader's; `at_s` is a heartbeat.

    `alike`: its values of `ALIKE_ON_HOSTS`. `objection`: why it refuses the proposal with the id `checked`.
    `obstacles`: as in `KnownBackend`; None until it has looked. A standby of 0.4.0 has no `file_id`.
    """

    name: str
    release: str
    epoch: int
    at_s: float
    file: Values = {}
    alike: Values = {}
    checked: str = ""
    objection: str = ""
    file_id: str = ""
    is_file_new: bool = False
    obstacles: dict[str, str] | None = None
    fitness: Fitness | None = None
    start_error: str = ""  # why it would exit instead of leading
    bitcoinds: tuple[str, ...] = ()  # their hosts

    @property
    def backend_file(self) -> BackendFile:
        return BackendFile(self.file, self.file_id, self.is_file_new)


class Successor(Struct, frozen=True):
    """The standby to which the leader of `epoch` has handed over. `count`: of automatic handovers in a row."""

    name: str
    epoch: int
    at_s: float
    count: int = 0


class SettingsCodec:
    def __init__(self, seed: bytes) -> None:
        self._secret = hkdf(seed, b"lnnode settings")

    def encode(self, value: SettingsRecord | SettingsProposal | StandbyReport | Successor) -> bytes:
        return seal(self._key(type(value)), msgspec.json.encode(value))

    def decode(self, sealed: bytes | None, kind: type[T]) -> T | None:
        """Decrypt a record. None if no backend of this node wrote it as this kind."""
        plain = None if sealed is None else unseal(self._key(kind), sealed)
        return None if plain is None else msgspec.json.decode(plain, type=kind)

    def _key(self, kind: type) -> bytes:
        labels: dict[type, bytes] = {
            SettingsRecord: b"record",
            SettingsProposal: b"proposal",
            StandbyReport: b"report",
            Successor: b"successor",
        }
        return hkdf(self._secret, labels[kind])
