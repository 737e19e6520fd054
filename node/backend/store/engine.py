"""Refuses to start on SQLite when the node's state is in PostgreSQL, and the reverse.

During and after `lnnode db migrate` both hold some. A SQLite file with the mark MOVED never starts, and a PostgreSQL
database with the mark HANDOVER starts only beside a SQLite file whose MOVED is the same. So one transaction in the
SQLite file switches both, and exactly one of them can start at any moment.
"""

import sqlite3
from contextlib import closing
from pathlib import Path

from node.backend.store.sqlite_store import DATABASE
from node.backend.store.store import Store
from node.backend.store.tables import META, META_OF_KEY
from node.backend.store.watermark import FILE
from node.config.model import BackendConfig
from node.errors import Refused

SQLITE, POSTGRES = "sqlite", "postgres"
MOVED, HANDOVER = "moved", "handover"  # keys in `meta`; the value names one migration


def engine_of(config: BackendConfig) -> str:
    return POSTGRES if config.database else SQLITE


def check_migration(config: BackendConfig, store: Store) -> None:
    """Raises Refused for the copy that a migration has retired or not yet finished."""
    handover = store.meta(HANDOVER)
    check_marks(config, store.meta(MOVED), handover)
    if handover is not None:
        store.commit([(META.delete, [(HANDOVER,)])])  # from now on a standby may lead too


def check_marks(config: BackendConfig, moved: bytes | None, handover: bytes | None) -> None:
    """As `check_migration`, given the configured database's marks. Changes nothing."""
    path = config.directory / DATABASE
    if moved is not None:
        raise Refused(
            f"database: is not set, but `lnnode db migrate` left this node in PostgreSQL, and {path} is obsolete; set "
            f"`database`. Only if that is lost for good, move this file and {config.directory / FILE} away, and "
            "recover from the static channel backup (docs/operate/backup-recovery.md)"
        )
    if handover is None:
        return
    try:
        is_ours = _meta(path, MOVED) == handover
    except sqlite3.Error:
        is_ours = False
    if not is_ours:
        raise Refused(
            "database: `lnnode db migrate` has retired this PostgreSQL database, or has not finished; on the host "
            "that ran it, remove `database` to start on SQLite, or run it again"
        )


def check_engine(config: BackendConfig, last_engine: str, *, is_empty: bool) -> None:
    """Raises Refused where the node's state is in the other engine; --accept-older-database does not override this.

    `last_engine`: from the watermark, empty if it has none. `is_empty`: no node has used the configured database.
    """
    if last_engine == engine_of(config):
        return
    if last_engine == POSTGRES:
        raise Refused(
            f"database: is not set, but this node last ran on PostgreSQL, and SQLite ({config.directory / DATABASE}) "
            "does not have its channels; set `database` again. Only if the PostgreSQL database is lost for good, "
            f"remove {config.directory / FILE} and start with --accept-older-database: channels are then force-closed"
        )
    path = config.directory / DATABASE
    if config.database and (is_empty or last_engine == SQLITE) and _holds_node(path):
        raise Refused(
            f"database: names PostgreSQL, but this node's channels are in the SQLite file {path}; move them "
            "with `lnnode db migrate`, or remove `database`. Only if that file is obsolete, move it out of the data_dir"
        )


def _holds_node(path: Path) -> bool:
    """A refused start leaves an empty file behind; one that is locked or damaged may hold anything."""
    try:
        return _meta(path, "node_id") is not None and _meta(path, MOVED) is None
    except sqlite3.Error:
        return True


def _meta(path: Path, key: str) -> bytes | None:
    """Raises sqlite3.Error."""
    if not path.exists():
        return None
    with closing(sqlite3.connect(f"{path.absolute().as_uri()}?mode=ro", uri=True, timeout=0)) as db:
        row = db.execute(META_OF_KEY.sql, (key,)).fetchone()
    return None if row is None else bytes(row[1])
