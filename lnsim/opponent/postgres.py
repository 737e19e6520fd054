"""A real PostgreSQL for the node's tables. Calls block, so virtual time stands still meanwhile."""

import asyncio
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from lnsim.process.process import ProcessFailed, Supervisor
from lnsim.stages.cluster.postgres import PostgresServer
from node.errors import Refused


@contextmanager
def running_postgres() -> Iterator[str]:
    """The URL of a temporary server. Raises Refused."""
    with (
        closing(PostgresServer("--postgres")) as server,
        tempfile.TemporaryDirectory() as logs,
        asyncio.Runner() as runner,
    ):
        supervisor = Supervisor(Path(logs), lambda *_: None)
        try:
            runner.run(server.start(supervisor, Path(logs)))
            yield server.url
        except ProcessFailed as error:
            raise Refused(f"--postgres: {error}") from error
        finally:
            runner.run(supervisor.stop())


@contextmanager
def new_database(server_url: str, seed: int) -> Iterator[str]:
    """The URL of an empty one, which is dropped afterwards."""
    import psycopg  # noqa: PLC0415 - of an extra

    name = f"seed_{seed:d}"
    with psycopg.connect(server_url, autocommit=True) as db:
        db.execute(f"CREATE DATABASE {name}".encode())
        try:
            yield server_url.replace("/postgres?", f"/{name}?")
        finally:
            db.execute(f"DROP DATABASE {name} WITH (FORCE)".encode())
