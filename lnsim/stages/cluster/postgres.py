"""A temporary PostgreSQL server with full durability, which a backend shares with its standby."""

import asyncio
import contextlib
import os
import pwd
import shutil
import signal
import tempfile
from importlib.util import find_spec
from pathlib import Path

import psutil

from lnsim.process.process import ExternalProgram, ProcessFailed, ResourceUsage, Supervisor
from node.backend.store.store import Store
from node.errors import Refused

NAME = "database"  # of the process
DEBIAN = Path("/usr/lib/postgresql")
USER = "lnnode"
UNPRIVILEGED = "nobody"  # the server refuses to run as root
START_S = 60.0
LEASE_S = 60.0  # held while the graph is preloaded before the run


def binaries() -> Path | None:
    """The directory of the server's programs, which Debian keeps out of the PATH."""
    found = shutil.which("postgres")
    versions = sorted(DEBIAN.glob("*/bin/postgres"), key=lambda path: int(path.parts[-3]))
    return Path(found).parent if found else versions[-1].parent if versions else None


class PostgresServer:
    """`start` it; `close` it once its process is stopped."""

    _server: ExternalProgram  # from `start` on

    def __init__(self, asked_by: str) -> None:
        """Raises Refused, with the remedy, if PostgreSQL or psycopg is not installed."""
        found = binaries()
        if found is None:
            raise Refused(
                f"{asked_by}: needs PostgreSQL's server; apt-get install postgresql, or run with --world"
            )
        if find_spec("psycopg") is None:
            raise Refused(
                f"{asked_by}: needs the extra `postgres`; `make venv` installs it, or run with --world"
            )
        self._bin = found
        self._user = pwd.getpwnam(UNPRIVILEGED).pw_uid if os.getuid() == 0 else None
        self._directory = Path(tempfile.mkdtemp(prefix="lnsim-pg-"))  # a run's own is closed to other users
        self._data = self._directory / "data"
        self._children_cpu_s: dict[int, float] = {}  # by each pid that the server has had
        self._changing = asyncio.Lock()  # outages may overlap
        self.url = f"postgresql://{USER}@/postgres?host={self._directory}"

    async def start(self, supervisor: Supervisor, logs: Path) -> None:
        """Raises ProcessFailed."""
        if self._user is not None:
            os.chown(self._directory, self._user, -1)
        options = ["-U", USER, "-A", "trust", "-E", "UTF8", "--no-locale", "-N"]
        initdb = await asyncio.create_subprocess_exec(
            self._bin / "initdb",
            f"--pgdata={self._data}",
            *options,
            user=self._user,
            stdout=asyncio.subprocess.DEVNULL,
            stderr=asyncio.subprocess.PIPE,
        )
        _, said = await initdb.communicate()
        if initdb.returncode:
            raise ProcessFailed(
                f"initdb ended with status {initdb.returncode}\n{said.decode(errors='replace')}"
            )
        argv = [str(self._bin / "postgres"), "-D", str(self._data), "-k", str(self._directory), "-h", ""]
        self._server = ExternalProgram(NAME, argv, logs, self._is_ready, START_S)
        self._server.user = self._user
        # SIGQUIT acts like a crash: the server waits for no client, and recovers from its write-ahead log
        self._server.stop_signal = signal.SIGQUIT
        await supervisor.supervise(self._server)

    async def set_unreachable(self, *, is_unreachable: bool) -> None:
        """Raises ProcessFailed where it does not come back."""
        async with self._changing:
            if is_unreachable:
                await self._server.stop()
            elif not self._server.is_up:
                self._server.stopping = False
                await self._server.start()

    @property
    def pid(self) -> int | None:
        return self._server.pid

    def usage(self) -> ResourceUsage:
        """With the process of each connection, also of those that have ended. Shared memory counts for each."""
        own = self._server.usage()
        cpu_s, rss_mb = 0.0, own.rss_mb
        with contextlib.suppress(psutil.Error):
            if (pid := self.pid) is not None:
                ended = (server := psutil.Process(pid)).cpu_times()
                cpu_s = ended.children_user + ended.children_system
                for child in server.children():
                    cpu_s += sum(child.cpu_times()[:2])
                    rss_mb += child.memory_info().rss / 1e6
                # One that ends between the two readings is in neither.
                self._children_cpu_s[pid] = max(cpu_s, self._children_cpu_s.get(pid, 0.0))
        return ResourceUsage(own.cpu_s + sum(self._children_cpu_s.values()), rss_mb, own.log_kb)

    def open(self) -> Store:
        return open_store(self.url)

    def close(self) -> None:
        shutil.rmtree(self._directory, ignore_errors=True)

    async def _is_ready(self) -> bool:
        """Read postmaster.pid, as pg_ctl does."""
        with contextlib.suppress(OSError):
            return (self._data / "postmaster.pid").read_text().rstrip().endswith("ready")
        return False


def open_store(url: str) -> Store:
    """Create the schema, take the lease and open the store, before any backend runs."""
    from node.backend.store import lease, postgres_store  # noqa: PLC0415 - what they import is of an extra

    postgres_store.prepare(url)
    ours = lease.LeaderLease(url, LEASE_S)
    ours.attempt()
    return postgres_store.PostgresStore(url, ours)
