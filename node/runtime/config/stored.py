"""The node-wide settings in the database, and the records by which leader and standbys agree on changes.

All are JSON, encrypted with a key from the seed: `channel_backup.command` runs in a shell on a backend's host, so
access to the database alone must not be enough to set it. Unknown fields are ignored, and new ones have defaults.
"""

from typing import TypeVar

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from node.crypto.hashes import hkdf
from node.crypto.sealing import seal, unseal
from node.runtime.config.scope import DEFAULTS, Values

# keys in the table `meta`
RECORD, PROPOSAL, REPORT_PREFIX = "settings", "settings_proposal", "standby:"
MAX_HISTORY = 50
MAX_FILES = 16  # of backends, including those that are gone
BY_COMMAND = "config set"

T = TypeVar("T")


class SettingsHistoryEntry(Struct, frozen=True):
    version: int
    at_s: int
    source: str
    values: Values


class LeaderApiInfo(Struct, frozen=True):
    """The leader's API address: standbys forward calls to it, and must not bind it."""

    host: str
    address: str
    has_password: bool = False
    has_tls: bool = False


class SettingsRecord(Struct, frozen=True):
    """`values`: the non-default settings. `commanded`: keys last set by `config set`, which beat files.

    `files`: for each backend, the settings in its file when it was last seen.
    """

    version: int = 0
    values: Values = {}
    commanded: tuple[str, ...] = ()
    files: dict[str, Values] = {}
    history: tuple[SettingsHistoryEntry, ...] = ()
    leaders_api: LeaderApiInfo | None = None

    def changed(self, values: Values, source: str, now_s: float) -> "SettingsRecord":
        """With these keys changed; None for a key of a later release stands for its default."""
        others = [key for key in self.commanded if key not in values]
        record = replace(self, commanded=(*others, *(values if source == BY_COMMAND else ())))
        news = {key: value for key, value in values.items() if value != self.value(key)}
        if not news:
            return record
        change = SettingsHistoryEntry(self.version + 1, int(now_s), source, news)
        return replace(
            record,
            version=change.version,
            values={key: each for key, each in (self.values | news).items() if each != DEFAULTS.get(key)},
            history=(*self.history, change)[-MAX_HISTORY:],
        )

    def value(self, key: str) -> object:
        return self.values.get(key, DEFAULTS.get(key))

    def with_file(
        self, backend: str, file: Values, now_s: float, *, overrides: bool = False
    ) -> "SettingsRecord":
        """Apply the edits made to a backend's file since it was last seen. Its unchanged values are ignored.

        A file that was never seen may be old: it only adds what is not set, unless it `overrides` other files.
        """
        before = self.files.get(backend)
        if before is None:
            taken = {*self.commanded, *(() if overrides else self.values)}
            edits = {key: value for key, value in file.items() if key not in taken}
        else:
            edits = {key: DEFAULTS.get(key) for key in before if key not in (*file, *self.commanded)}
            edits |= {key: value for key, value in file.items() if before.get(key) != value}
        files = [*((name, each) for name, each in self.files.items() if name != backend), (backend, file)]
        return replace(self.changed(edits, f"the file of {backend}", now_s), files=dict(files[-MAX_FILES:]))

    def differences(self, file: Values) -> list[str]:
        """The keys in which a file differs from what the files together have set."""
        keys = sorted({*self.values, *file} - {*self.commanded})
        return [key for key in keys if file.get(key, DEFAULTS.get(key)) != self.value(key)]


class SettingsProposal(Struct, frozen=True):
    """Settings that the leader asks the standbys to check before it stores them. `keys`: those that would change."""

    id: str
    values: Values
    keys: tuple[str, ...]


class StandbyReport(Struct, frozen=True):
    """A standby's state, and its verdict on a proposal. `epoch` is the leader's; `at_s` is a heartbeat.

    `alike`: its values of `ALIKE_ON_HOSTS`. `objection`: why it refuses the proposal with the id `checked`.
    """

    name: str
    release: str
    epoch: int
    at_s: float
    file: Values = {}
    alike: Values = {}
    checked: str = ""
    objection: str = ""


class SettingsCodec:
    def __init__(self, seed: bytes) -> None:
        self._secret = hkdf(seed, b"lnnode settings")

    def encode(self, value: SettingsRecord | SettingsProposal | StandbyReport) -> bytes:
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
        }
        return hkdf(self._secret, labels[kind])
