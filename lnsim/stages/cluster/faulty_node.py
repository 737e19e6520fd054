"""`lnnode backend` on a database that can be slowed or made unreachable. Run it with `python -m`.

The delay and the outage are set by files in its data directory, so they survive a crash.
"""

import sys
import time
from pathlib import Path

from lnsim.stages.outage import DatabaseOutage
from node.backend.store.sqlite_store import DATABASE, SqliteStore
from node.backend.store.store import Statements, Store
from node.cli import run_backend
from node.config.loading import load
from node.config.model import BackendConfig

ARGV = (sys.executable, "-m", "lnsim.stages.cluster.faulty_node")
DELAY_FILE, UNREACHABLE_FILE = "commit_delay_s", "away"


class SlowStore(SqliteStore):
    """A store that sleeps before each commit, in the committing thread, and can simulate an outage."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory / DATABASE)
        self._delay_file, self._unreachable_file = directory / DELAY_FILE, directory / UNREACHABLE_FILE
        self._outage = DatabaseOutage()

    def commit(self, statements: Statements) -> None:
        if delay_s := read_delay(self._delay_file):
            time.sleep(delay_s)
        with self._outage.around(is_unreachable=self._unreachable_file.exists()):
            super().commit(statements)


def read_delay(path: Path) -> float:
    try:
        return float(path.read_text())
    except FileNotFoundError:
        return 0.0


def write_delay(directory: Path, delay_s: float) -> None:
    """Write the delay file atomically."""
    new = directory / f"{DELAY_FILE}.new"
    new.write_text(str(delay_s))
    new.replace(directory / DELAY_FILE)


def write_unreachable(directory: Path, *, is_unreachable: bool) -> None:
    if is_unreachable:
        (directory / UNREACHABLE_FILE).touch()
    else:
        (directory / UNREACHABLE_FILE).unlink(missing_ok=True)


def _open(config: BackendConfig) -> Store:
    config.directory.mkdir(parents=True, exist_ok=True)
    return SlowStore(config.directory)


if __name__ == "__main__":
    run_backend(load(BackendConfig, Path(sys.argv[1])), _open)
