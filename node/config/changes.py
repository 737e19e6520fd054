"""What a request to change the node's settings means. The leader and `lnnode config` without one share it."""

from collections.abc import Iterable, Sequence
from math import isfinite

import msgspec

from node.config import scope
from node.config.scope import DEFAULTS, Values
from node.config.stored import SettingsHistoryEntry, SettingsRecord
from node.errors import ErrorCode, Invalid, Refused
from node.schema.status import StoredSettings

MAX_VALUE_CHARACTERS = 65_536
MAX_NUMBER = 2**63 - 1  # of the link's messages and the database's columns
MAX_AUTHOR_CHARACTERS = 100


def requested(
    record: SettingsRecord, values: Values | None, unset: Sequence[str], to_version: int | None
) -> Values:
    """The arguments of `setconfig` as parsed values by key. Raises Invalid."""
    if to_version is not None:
        if values or unset:
            raise Invalid("to_version: cannot be combined with `values` or `unset`; make two calls")
        return undone(record.full_history, record.version, to_version)
    if not values and not unset:
        raise Invalid('values: is empty; give keys and values, such as {"alias": "mynode"}, or `unset`')
    parsed = {key: scope.parsed(key, value) for key, value in (values or {}).items()}
    for key in unset:
        scope.check_key(key)
        if key in (values or ()):
            raise Invalid(f"unset: {key} is in `values` too; name it once")
        parsed[key] = DEFAULTS[key]
    return parsed


def undone(history: Sequence[SettingsHistoryEntry], version: int, to_version: int) -> Values:
    """The values that return the settings to an earlier version. Raises Invalid."""
    oldest = history[0].version - 1 if history else version
    if not oldest <= to_version < version:
        known = f"use {oldest} to {version - 1}" if oldest < version else "they were never changed"
        raise Invalid(f"to_version: {to_version} is no earlier version of the settings that is kept; {known}")
    values: Values = {}
    for entry in reversed([entry for entry in history if entry.version > to_version]):
        if unknown := entry.values.keys() - entry.previous.keys():
            raise Invalid(
                f"to_version: the value of {min(unknown)} before version {entry.version} was not recorded; "
                "set it with `lnnode config set`"
            )
        values |= entry.previous
    return values


def check_version(record: SettingsRecord, if_version: int | None) -> None:
    """Raises Refused."""
    if if_version not in (None, record.version):
        raise Refused(
            f"if_version: is {if_version}, but the settings are at version {record.version} by now; read them again",
            error_code=ErrorCode.SETTINGS_CHANGED,
        )


def check_sizes(values: Values) -> None:
    """Raises Invalid."""
    for key, value in values.items():
        if (size := len(str(value))) > MAX_VALUE_CHARACTERS:
            raise Invalid(f"{key}: has {size} characters; use at most {MAX_VALUE_CHARACTERS}")
        if isinstance(value, int | float) and not (value <= MAX_NUMBER and isfinite(value)):
            raise Invalid(f"{key}: {value} is too large; use at most {MAX_NUMBER}")


def check_absent(record: SettingsRecord, names: Iterable[str], values: Values) -> None:
    """Raise Invalid for new values with which one of these backends could not start when it was last seen."""
    for name in names:
        if why := record.obstacle(name, values):
            raise Invalid(
                f"on {name}, which is down: it could not start with this change: {why}. If that has changed, start "
                "it first; if it is gone, add --force"
            )


def author_of(claimed: str, origin: str) -> str:
    """For the history. Raises Invalid."""
    if len(claimed) > MAX_AUTHOR_CHARACTERS or not claimed.isprintable():
        raise Invalid(
            f"author: {claimed!r:.40} is not a name; use up to {MAX_AUTHOR_CHARACTERS} printable characters"
        )
    return f"{claimed} via {origin}" if claimed else origin


def view_of(record: SettingsRecord, backend: str, pending: list[str]) -> StoredSettings:
    """The result of `getconfig`."""
    file = record.files.get(backend, {})
    return {
        "version": record.version,
        "values": {key: record.value(key) for key in DEFAULTS},
        "pending": pending,
        "overridden": [key for key in record.commanded if key in file and file[key] != record.value(key)],
        "history": msgspec.to_builtins(record.full_history),
        "programs_need_local_socket": record.programs_need_local_socket,
    }
