"""PostgreSQL as the database of an election."""

from contextlib import closing
from functools import partial

import psycopg

from node.backend.store.lease import LeaderLease, connect
from node.backend.store.lease_holder import DatabaseFailure, LeaseDatabase
from node.backend.store.postgres_store import PostgresStore, is_transient_error, prepare
from node.backend.store.store import StoreUnavailable
from node.backend.store.tables import Parameters
from node.config.model import BackendConfig
from node.runtime.postgres import PostgresMisconfigured, text_of


class StandbyReader:
    """A connection for each of a standby's rare reads, so that a long one delays no takeover."""

    def __init__(self, url: str) -> None:
        self._url = url

    def rows(self, sql: str, parameters: Parameters = ()) -> list[tuple[object, ...]]:
        """Raises StoreUnavailable."""
        try:
            with closing(connect(self._url, "lnnode standby")) as db:
                return db.execute(sql.replace("?", "%s").encode(), parameters, binary=True).fetchall()
        except psycopg.Error as error:
            raise StoreUnavailable(f"database: {text_of(error)}") from error


def postgres_of(config: BackendConfig) -> LeaseDatabase:
    url = config.database
    lease = LeaderLease(url, config.lease_s)
    return LeaseDatabase(
        lease,
        partial(prepare, url, lease.servers),
        partial(PostgresStore, url, lease, require_replication=config.require_replication),
        _explain,
        StandbyReader(url),
    )


def _explain(error: Exception) -> DatabaseFailure:
    assert isinstance(error, psycopg.Error)
    return DatabaseFailure(
        text_of(error), is_transient_error(error), isinstance(error, PostgresMisconfigured)
    )
