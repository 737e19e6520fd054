"""Which database engine holds a node's state: changing `database` copies nothing, so such a start is refused."""

import sqlite3
from contextlib import closing
from pathlib import Path

from node.backend.store.sqlite_store import DATABASE
from node.backend.store.tables import META_OF_KEY
from node.backend.store.watermark import FILE
from node.errors import Refused
from node.runtime.config import BackendConfig

SQLITE, POSTGRES = "sqlite", "postgres"


def engine_of(config: BackendConfig) -> str:
    return POSTGRES if config.database else SQLITE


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
            f"database: names PostgreSQL, but this node's channels are in the SQLite file {path}, and nothing copies "
            "them; remove `database` from the configuration. Only if that file is obsolete, move it out of the data_dir"
        )


def _holds_node(path: Path) -> bool:
    """A refused start leaves an empty file behind; one that is locked or damaged may hold anything."""
    if not path.exists():
        return False
    try:
        with closing(sqlite3.connect(f"{path.absolute().as_uri()}?mode=ro", uri=True, timeout=0)) as db:
            return db.execute(META_OF_KEY.sql, ("node_id",)).fetchone() is not None
    except sqlite3.Error:
        return True
