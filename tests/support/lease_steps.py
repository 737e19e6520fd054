"""Taking, renewing and losing the leader's lease on PostgreSQL."""

from node.backend.store.lease import LeaderLease
from node.backend.store.postgres_store import PostgresStore
from node.backend.store.tables import META

LONG_S = 30.0


def led(url, lease_s=LONG_S):
    lease = LeaderLease(url, lease_s)
    assert lease.attempt() is None
    return PostgresStore(url, lease)


def put(store, value=b"x"):
    store.commit([(META.put, [("key", value)])])


def expire(postgres, url):
    """The database's clock says that the term is over."""
    postgres.execute("UPDATE lease SET until = clock_timestamp() - interval '1 second'", url)


def stop_renewing(store):
    store._lease._pulse.stop(1)
