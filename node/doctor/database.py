"""The checks of a backend's database, SQLite or PostgreSQL."""

import os
import sqlite3
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from node.config.model import BackendConfig
from node.doctor.finding import Finding, Severity, bad, good, of_alarm, warn
from node.errors import Refused
from node.runtime.diagnosis.alarm import Alarm
from node.runtime.diagnosis.database import DatabaseDamaged, DatabaseUnavailable, database_unavailable
from node.runtime.extras import pip_install
from node.runtime.periodic_thread import since_boot_s

if TYPE_CHECKING:
    from node.doctor.state import DatabaseSummary

INSTALL_POSTGRES = pip_install("postgres")
NAME = "lnnode doctor"
ANSWER_S = 3.0
LOCKED = (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED)


def database(config: BackendConfig, now_s: float) -> Iterator[Finding]:
    if config.database:
        yield from _postgres(config, now_s)
        return
    from node.backend.store.engine import MOVED  # noqa: PLC0415 - only here
    from node.backend.store.sqlite_store import DATABASE  # noqa: PLC0415 - as above
    from node.doctor import state as doctor_state  # noqa: PLC0415 - as above

    yield from (problems := list(doctor_state.engine(config, is_empty=False)))
    path = config.directory / DATABASE
    if not path.exists():
        yield warn(
            f"database: {path} is not there",
            "expected before the first start; otherwise check data_dir, and that its disk is mounted",
        )
        return
    try:
        with closing(_read_only(path)) as db:
            (answer,) = db.execute("PRAGMA quick_check").fetchone()
            epoch = db.execute("SELECT value FROM meta WHERE key = 'epoch'").fetchone()
            moved = db.execute("SELECT value FROM meta WHERE key = ?", (MOVED,)).fetchone()
    except sqlite3.Error as error:
        if _code(error) in LOCKED:
            yield good(f"database: {path} is held by a running backend; stop it to have its contents checked")
        else:
            yield of_alarm(_unreadable(path, error))
        return
    if moved and not problems:
        yield from doctor_state.engine(config, is_empty=False, moved=moved[0])
    elif answer == "ok":
        yield good(f"database: {path} is sound, epoch {int.from_bytes(epoch[0], 'big') if epoch else 0}")
    else:
        yield of_alarm(_damage_alarm(path, answer))


def database_alarms(config: BackendConfig) -> Iterator[Alarm]:
    """Whether the database answers at all. It takes at most `ANSWER_S`."""
    from node.backend.store.sqlite_store import DATABASE  # noqa: PLC0415 - only here

    if config.database:
        with suppress(ImportError, Refused):  # the full examination reports these
            from node.runtime.postgres import why_unreachable  # noqa: PLC0415 - needs an extra

            if why := why_unreachable(config.database, NAME, ANSWER_S):
                yield database_unavailable(why)
    elif os.path.exists(path := config.directory / DATABASE):  # noqa: PTH110 - false without permission, too
        try:
            with closing(_read_only(path)) as db:
                db.execute("SELECT count(*) FROM sqlite_master")
        except sqlite3.Error as error:
            if _code(error) not in LOCKED:
                yield _unreadable(path, error)


def _read_only(path: Path) -> sqlite3.Connection:
    return sqlite3.connect(f"{path.absolute().as_uri()}?mode=ro", uri=True, timeout=1.0)


def _code(error: sqlite3.Error) -> int:
    return getattr(error, "sqlite_errorcode", 0) & 0xFF


def _unreadable(path: Path, error: sqlite3.Error) -> Alarm:
    """A restore can lose channels, so only SQLite's own verdict of corruption leads to one."""
    if _code(error) in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB):
        return _damage_alarm(path, error)
    return DatabaseUnavailable(
        f"{path} cannot be read: {error}",
        "check its disk, and this user's access to the file and its directory; this is no sign of damage, so keep it",
    )


def _damage_alarm(path: Path, proof: object) -> Alarm:
    return DatabaseDamaged(
        f"{path} is damaged: {proof}",
        "do not start on it; keep a copy, check the disk, and read docs/operate/backup-recovery.md before you "
        "restore your backup",
    )


def _postgres(config: BackendConfig, now_s: float) -> Iterator[Finding]:
    began_s = since_boot_s()
    try:
        from node.doctor import postgres as doctor_postgres  # noqa: PLC0415 - needs an extra
        from node.doctor import state as doctor_state  # noqa: PLC0415 - likewise
    except ImportError as error:
        yield bad(f"database: {error}", INSTALL_POSTGRES)
        return
    if alarms := list(database_alarms(config)):
        yield from map(of_alarm, alarms)
        return
    found = list(doctor_postgres.examine(config.database, now_s + since_boot_s() - began_s))
    yield from found
    if all(each.level is not Severity.BAD for each in found):
        try:
            yield from doctor_state.postgres(config, lambda: contents(config))
        except Refused as error:
            yield bad(str(error), "see docs/operate/database.md")


def contents(config: BackendConfig) -> "DatabaseSummary":
    """Of its PostgreSQL database. Raises Refused."""
    try:
        from node.doctor import postgres as doctor_postgres  # noqa: PLC0415 - needs an extra
    except ImportError as error:
        raise Refused(f"database: {error}; {INSTALL_POSTGRES}") from error
    return doctor_postgres.contents(config.database)
