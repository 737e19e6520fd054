"""Databases of both kinds, as a backend opens them."""

from node.backend.store.sqlite_store import SqliteStore


class SqlitePlace:
    """A database that can be opened again and again."""

    def __init__(self, directory) -> None:
        self.path = directory / "x.sqlite"

    def open(self):
        return SqliteStore(self.path)


class PostgresPlace:
    """The same on a server; each opening is a backend's start."""

    def __init__(self, url, lease_s=30.0) -> None:
        self.url, self.lease_s = url, lease_s

    def open(self):
        from node.backend.store.lease import LeaderLease
        from node.backend.store.postgres_store import PostgresStore, prepare

        prepare(self.url)
        lease = LeaderLease(self.url, self.lease_s)
        left_s = lease.attempt()
        assert left_s is None, f"led by {lease.holder} for {left_s} s"
        try:
            return PostgresStore(self.url, lease)
        except BaseException:
            lease.release()
            raise
