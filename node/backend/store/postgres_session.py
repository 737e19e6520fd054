"""Sets up and checks each new PostgreSQL connection, which may reach another server than the last."""

from collections.abc import Callable

from node.runtime.postgres import PostgresConnection, PostgresHosts, PostgresMisconfigured, PostgresSession

SESSION_ID = "pid || ' ' || extract(epoch FROM backend_start)"  # a pid alone is reused
WHO = f"SELECT {SESSION_ID}, current_setting('fsync') FROM pg_stat_activity WHERE pid = pg_backend_pid()"  # noqa: S608 - constants
# Ending a wait for the synchronous replica would make a commit visible that a failover can still lose.
END_SESSIONS = (
    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event IS DISTINCT FROM 'SyncRep' "
    "AND datname = current_database() AND usename = current_user AND "
)


class FsyncOff(PostgresMisconfigured):
    """Checked on every connection: a promoted replica has settings of its own."""


def session_on(
    servers: PostgresHosts, name: str, then: Callable[[PostgresConnection], object] = lambda _: None
) -> PostgresSession:
    """`then`: what else a new connection needs before it is used."""
    last_id = ""

    def set_up(db: PostgresConnection) -> None:
        nonlocal last_id
        # The server may not know that the last connection is gone, and keep its locks.
        db.execute(f"{END_SESSIONS}{SESSION_ID} = %s".encode(), (last_id,))
        last_id, fsync = db.execute(WHO.encode()).fetchall()[0]
        if fsync != "on":
            raise FsyncOff("the server runs with fsync=off and may lose what it confirmed; switch it on")
        then(db)

    return PostgresSession(servers, name, set_up)
