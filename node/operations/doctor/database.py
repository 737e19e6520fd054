"""The checks of a backend's database, SQLite or PostgreSQL."""

import sqlite3
from collections.abc import Iterator
from typing import TYPE_CHECKING

from node.errors import Refused
from node.operations.doctor.finding import Finding, Severity, bad, good, warn
from node.runtime.config.model import BackendConfig
from node.runtime.extras import pip_install

if TYPE_CHECKING:
    from node.operations.doctor.state import DatabaseSummary

INSTALL_POSTGRES = pip_install("postgres")


def database(config: BackendConfig, now_s: float) -> Iterator[Finding]:
    if config.database:
        yield from _postgres(config, now_s)
        return
    from node.backend.store.engine import MOVED  # noqa: PLC0415 - only here
    from node.backend.store.sqlite_store import DATABASE  # noqa: PLC0415 - as above
    from node.operations.doctor import state as doctor_state  # noqa: PLC0415 - as above

    yield from (problems := list(doctor_state.engine(config, is_empty=False)))
    path = config.directory / DATABASE
    if not path.exists():
        yield warn(
            f"database: {path} is not there", "expected before the first start; otherwise restore your backup"
        )
        return
    try:
        db = sqlite3.connect(f"file:{path}?mode=ro", uri=True, timeout=1.0)
        try:
            (answer,) = db.execute("PRAGMA quick_check").fetchone()
            epoch = db.execute("SELECT value FROM meta WHERE key = 'epoch'").fetchone()
            moved = db.execute("SELECT value FROM meta WHERE key = ?", (MOVED,)).fetchone()
        finally:
            db.close()
    except sqlite3.Error as error:
        if "locked" in str(error):
            yield good(f"database: {path} is held by a running backend; stop it to have its contents checked")
        else:
            yield bad(f"database: {path}: {error}", "restore your backup (docs/operate/backup-recovery.md)")
        return
    if moved and not problems:
        yield from doctor_state.engine(config, is_empty=False, moved=moved[0])
    elif answer == "ok":
        yield good(f"database: {path} is sound, epoch {int.from_bytes(epoch[0], 'big') if epoch else 0}")
    else:
        yield bad(
            f"database: {path}: {answer}",
            "do not start on it: restore your backup (docs/operate/backup-recovery.md)",
        )


def _postgres(config: BackendConfig, now_s: float) -> Iterator[Finding]:
    try:
        from node.operations.doctor import postgres as doctor_postgres  # noqa: PLC0415 - needs an extra
        from node.operations.doctor import state as doctor_state  # noqa: PLC0415 - likewise
    except ImportError as error:
        yield bad(f"database: {error}", INSTALL_POSTGRES)
        return
    found = list(doctor_postgres.examine(config.database, now_s))
    yield from found
    if all(each.level is not Severity.BAD for each in found):
        try:
            yield from doctor_state.postgres(config, lambda: contents(config))
        except Refused as error:
            yield bad(str(error), "see docs/operate/database.md")


def contents(config: BackendConfig) -> "DatabaseSummary":
    """Of its PostgreSQL database. Raises Refused."""
    try:
        from node.operations.doctor import postgres as doctor_postgres  # noqa: PLC0415 - needs an extra
    except ImportError as error:
        raise Refused(f"database: {error}; {INSTALL_POSTGRES}") from error
    return doctor_postgres.contents(config.database)
