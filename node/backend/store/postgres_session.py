"""Sets up and checks each new PostgreSQL connection, which may reach another server than the last."""

import codecs
from collections.abc import Callable
from contextlib import closing

import psycopg

from node.errors import Refused
from node.membership.start_problem import StartProblem
from node.runtime.postgres import (
    PostgresConnection,
    PostgresHosts,
    PostgresMisconfigured,
    PostgresSession,
    text_of,
)

SESSION_ID = "pid || ' ' || extract(epoch FROM backend_start)"  # a pid alone is reused
WHO = f"SELECT {SESSION_ID}, current_setting('fsync') FROM pg_stat_activity WHERE pid = pg_backend_pid()"  # noqa: S608 - constants
# Ending a wait for the synchronous replica would make a commit visible that a failover can still lose.
END_SESSIONS = (
    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event IS DISTINCT FROM 'SyncRep' "
    "AND datname = current_database() AND usename = current_user AND "
)
FSYNC_OFF = StartProblem("database: fsync is off", "set fsync = on in postgresql.conf: money depends on it")
POOLED = StartProblem(
    "database: is reached through a connection pooler such as PgBouncer, which breaks the leader's lease",
    "name the PostgreSQL server itself in `database`",
)
NOT_UTF8 = StartProblem(
    "database: its encoding is not UTF8, so it cannot store every label or name",
    "create it with `CREATE DATABASE lnnode ENCODING UTF8 TEMPLATE template0`",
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


def is_pooled(db: PostgresConnection) -> bool:
    """A pooler answers the login itself, with a process id that is not the server's. A TCP proxy does not."""
    return db.execute("SELECT pg_backend_pid()").fetchone() != (db.info.backend_pid,)


def codec_of(db: PostgresConnection) -> str:
    """Python's codec for the text that the database can store. SQL_ASCII stores any bytes."""
    name = db.info.parameter_status("server_encoding") or "UTF8"
    try:
        return codecs.lookup("UTF8" if name == "SQL_ASCII" else name.replace("WIN", "cp")).name
    except LookupError:
        return "ascii"


def is_new_and_not_utf8(db: PostgresConnection) -> bool:
    """A node that exists has to start, and refuses the text that does not fit."""
    return codec_of(db) != "utf-8" and db.execute("SELECT to_regclass('lease')").fetchone() == (None,)


def server_problems(db: PostgresConnection) -> list[StartProblem]:
    """Why no node may be created on this server. Raises psycopg's errors."""
    is_fsync_off = db.execute("SHOW fsync").fetchone() != ("on",)
    return [FSYNC_OFF] * is_fsync_off + [POOLED] * is_pooled(db) + [NOT_UTF8] * is_new_and_not_utf8(db)


def database_problems(url: str) -> list[StartProblem]:
    """As `server_problems`, on a connection of its own. It blocks, and never raises."""
    try:
        with closing(PostgresHosts(url).connect("lnnode check")) as db:
            return server_problems(db)
    except Refused as error:
        return [StartProblem(str(error), "correct `database`")]
    except psycopg.Error as error:
        is_passing = not isinstance(error, PostgresMisconfigured)
        return [StartProblem(f"database: {text_of(error)}", "see docs/operate/database.md", is_passing)]
