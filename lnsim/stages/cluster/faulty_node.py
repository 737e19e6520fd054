"""`lnnode` with a disk, a bitcoind connection and a system clock that a workload can break.

Run it with `python -m`, the directory of its `ProcessFaults`, and the arguments of `lnnode`.
"""

import asyncio
import mmap
import random
import sys
import time
from functools import partial
from pathlib import Path

from lnsim.process.clock import OFFSET_S
from lnsim.stages.cluster.host_faults import CLOCK_ERROR, FAULTS, read_faults
from lnsim.stages.outage import DatabaseOutage
from node import cli, standalone
from node.backend.store.sqlite_store import SqliteStore
from node.backend.store.store import Statements
from node.errors import FatalError
from node.runtime.http.client import HttpClient

POLL_S = 0.1
BUSY = 503, b"Work queue depth exceeded"


def inject(directory: Path) -> None:
    vars(standalone)["SqliteStore"] = partial(_FaultyStore, faults=directory / FAULTS)
    vars(standalone)["HttpClient"] = partial(_FaultyHttpClient, faults=directory / FAULTS)
    with (directory / CLOCK_ERROR).open("rb") as file:
        error_s, now = mmap.mmap(file.fileno(), OFFSET_S.size, access=mmap.ACCESS_READ), time.time
    time.time = lambda: now() + float(OFFSET_S.unpack_from(error_s)[0])


class _FaultyStore(SqliteStore):
    def __init__(self, path: Path, *, faults: Path) -> None:
        self._faults_file, self._outage = faults, DatabaseOutage()
        self._check_disk()
        super().__init__(path)

    def commit(self, statements: Statements) -> None:
        while (faults := read_faults(self._faults_file)).is_database_frozen:
            time.sleep(POLL_S)
        self._check_disk()
        time.sleep(faults.commit_delay_s)
        with self._outage.around(is_unreachable=faults.is_database_away):
            super().commit(statements)

    def _check_disk(self) -> None:
        if disk := read_faults(self._faults_file).disk:
            raise FatalError(f"the disk is {disk}, by a workload")


class _FaultyHttpClient(HttpClient):
    def __init__(self, base_url: str, *, faults: Path) -> None:
        super().__init__(base_url)
        self._faults_file, self._random = faults, random.Random()

    async def post(
        self, path: str, body: bytes, headers: dict[str, str], timeout_s: float
    ) -> tuple[int, bytes]:
        async with asyncio.timeout(timeout_s):
            while (faults := read_faults(self._faults_file)).bitcoind == "frozen":  # noqa: ASYNC110 - a file
                await asyncio.sleep(POLL_S)
        if faults.bitcoind == "down":
            raise ConnectionRefusedError(f"nothing answers at {self._base_url}")
        methods = faults.rpc_error_methods
        is_hit = not methods or any(f'"{method}"'.encode() in body for method in methods)
        if not is_hit or self._random.random() >= faults.rpc_error_share:
            return await super().post(path, body, headers, timeout_s)
        if self._random.random() < 1 / 2:
            return BUSY
        await super().post(path, body, headers, timeout_s)
        raise ConnectionResetError("bitcoind closed the connection")


if __name__ == "__main__":
    inject(Path(sys.argv.pop(1)))
    cli.main()
