"""`lnnode backup`: copies the database through the running backend, or directly if none runs."""

from pathlib import Path

from node.backend.store.sqlite_store import DATABASE, SqliteStore
from node.config.model import BackendConfig
from node.errors import Refused
from node.runtime.http.api_client import BackendUnreachable, api_of, backend_at

TIMEOUT_S = 3_600.0


def take(config: BackendConfig, target: Path) -> str:
    """What was done, in a sentence. Raises Refused."""
    try:
        done = backend_at(api_of(config), TIMEOUT_S).backup(target=str(target))
    except BackendUnreachable:
        _copy(config, target)
        return f"{target}: copied; no backend was running"
    return f"{target}: holds epoch {done['epoch']} up to transaction {done['commits']} or later"


def _copy(config: BackendConfig, target: Path) -> None:
    path = config.directory / DATABASE
    if config.database or not path.exists():
        raise Refused(f"{path}: there is no such database, and no backend answers at {config.api_address}")
    store = SqliteStore(path)
    try:
        store.backup(target)
    finally:
        store.close()
