"""PostgreSQL as the database of an election."""

from functools import partial

import psycopg

from node.backend.store.lease import LeaderLease
from node.backend.store.lease_holder import DatabaseFailure, LeaseDatabase
from node.backend.store.postgres_store import PostgresStore, is_transient_error, prepare
from node.config.model import BackendConfig
from node.runtime.postgres import PostgresMisconfigured, text_of


def postgres_of(config: BackendConfig) -> LeaseDatabase:
    url = config.database
    lease = LeaderLease(url, config.lease_s)
    return LeaseDatabase(
        lease, partial(prepare, url, lease.servers), partial(PostgresStore, url, lease), _explain
    )


def _explain(error: Exception) -> DatabaseFailure:
    assert isinstance(error, psycopg.Error)
    return DatabaseFailure(
        text_of(error), is_transient_error(error), isinstance(error, PostgresMisconfigured)
    )
