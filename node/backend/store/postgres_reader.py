"""The PostgreSQL connection for reports. Its failures concern neither commits nor the lease."""

from collections.abc import Callable
from copy import copy

import psycopg

from node.backend.store.lease import LeaderLease
from node.backend.store.postgres_session import session_on
from node.backend.store.tables import Parameters
from node.runtime.postgres import PostgresConnection

READER_NAME = "lnnode reader"


class PostgresReader:
    """Connects at its first use, to the server that the store commits to."""

    def __init__(
        self, lease: LeaderLease, writer: PostgresConnection, translate: Callable[[psycopg.Error], Exception]
    ) -> None:
        self.writer = writer  # the store keeps it current
        self._followed: PostgresConnection | None = None
        self._lease = lease
        self._translate = translate
        self._servers = copy(lease.servers)  # a slow report must not make the lease avoid its server
        self._session = session_on(self._servers, READER_NAME, self._set_up)

    def rows(self, sql: str, parameters: Parameters = ()) -> list[tuple[object, ...]]:
        if self._followed is not self.writer:  # a deposed primary may answer for ever, with old rows
            self._followed = self.writer
            self._session.disconnect()
            self._servers.prefer(self._followed)
        try:
            with self._session.use() as db:
                return db.execute(sql.replace("?", "%s").encode(), parameters).fetchall()
        except psycopg.Error as error:
            self._session.disconnect()
            raise self._translate(error) from error

    def _set_up(self, db: PostgresConnection) -> None:
        ours = self._lease.epoch, self._lease.commits
        if not db.execute("SELECT 1 FROM lease WHERE epoch = %s AND commits >= %s", ours).fetchall():
            raise psycopg.OperationalError("this server does not have the backend's lease and latest commit")
        db.execute("SET default_transaction_read_only = on")

    def close(self) -> None:
        self._session.close()
