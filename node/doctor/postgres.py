"""`lnnode doctor` checks of PostgreSQL: whether it answers, and whether commits survive a failover."""

import re
from collections.abc import Iterator
from contextlib import closing

import psycopg

from node.backend.chain.wallet import choice
from node.backend.store.engine import HANDOVER
from node.backend.store.lease import READ, connect, refusal
from node.backend.store.postgres_session import server_problems
from node.backend.store.postgres_store import VERSION_KEY
from node.backend.store.store import COPY, SCHEMA, CommitPosition
from node.doctor.finding import Finding, bad, good, warn
from node.doctor.state import DatabaseSummary
from node.errors import Refused
from node.runtime.periodic_thread import since_boot_s
from node.runtime.postgres import PostgresConnection, text_of
from node.runtime.postgres_url import hosts_of, is_verified

MAX_DATABASE_SKEW_S = 2.0
NAME = "lnnode doctor"

# reset_val: as configured, before the session's own settings.
SETTINGS = (
    "SELECT name, reset_val FROM pg_settings "
    "WHERE name IN ('full_page_writes', 'synchronous_commit', 'synchronous_standby_names')"
)
UNLOGGED = "SELECT relname FROM pg_class WHERE relkind = 'r' AND relpersistence = 'u' AND pg_table_is_visible(oid) ORDER BY 1"
# state and sync_state are NULL for a role without pg_read_all_stats.
REPLICAS = (
    "SELECT application_name, sync_state FROM pg_stat_replication "
    "WHERE state IS DISTINCT FROM 'backup' AND application_name <> 'pg_basebackup' ORDER BY 1"
)
TABLES = (
    "SELECT to_regclass('lease'), to_regclass('channels'), has_schema_privilege(current_schema(), 'CREATE')"
)
UNWRITABLE = (
    "SELECT relname FROM pg_class WHERE relkind = 'r' AND relname = ANY(%s) AND pg_table_is_visible(oid) AND NOT ("
    "has_table_privilege(oid, 'INSERT') AND has_table_privilege(oid, 'UPDATE') AND has_table_privilege(oid, 'DELETE')"
    ") ORDER BY 1"
)
FACTS = "SELECT key, value FROM meta WHERE key = ANY(%s)"
LOSES_FUNDS = "a failover loses the last commits, and a revoked commitment may be broadcast"


def examine(url: str, now_s: float) -> Iterator[Finding]:
    began_s = since_boot_s()
    try:
        with closing(connect(url, NAME)) as db:
            ((server_s,),) = db.execute("SELECT extract(epoch FROM clock_timestamp())").fetchall()
            skew_s = abs(float(server_s) - now_s - (since_boot_s() - began_s))
            settings: dict[str, str] = dict(db.execute(SETTINGS).fetchall())
            yield from _durability(db, settings)
            yield from _replication(db, settings["synchronous_standby_names"], len(hosts_of(url)))
    except Refused as error:
        yield bad(str(error), "correct `database`")
        return
    except psycopg.Error as error:
        yield bad(
            f"database: {text_of(error)}",
            "start PostgreSQL, let it listen here and this host in (docs/operate/database.md), or correct `database`",
        )
        return
    if not is_verified(url):
        yield warn(
            "database: the server's certificate is not verified, so whoever is on the path can forge channel states",
            "add ?sslmode=verify-full&sslrootcert=CA_FILE to `database`",
        )
    if skew_s > MAX_DATABASE_SKEW_S:
        yield warn(f"clock: {skew_s:.1f} s from the database's", "run an NTP client on both hosts")
    else:
        yield good("database: PostgreSQL answers, and its clock is ours")


def contents(url: str) -> DatabaseSummary:
    """Raises Refused, also where a backend could not write to it."""
    try:
        with closing(connect(url, NAME)) as db:
            ((ours, theirs, may_create),) = db.execute(TABLES).fetchall()
            if ours is None and theirs is not None:
                raise Refused("database: belongs to another program; name a database of its own")
            if ours is None and not may_create:
                raise Refused("database: this role may not create tables; make it the database's owner")
            if ours is None:
                return DatabaseSummary()
            tables = ["lease", *re.findall(r"CREATE TABLE (\w+)", SCHEMA)]
            if closed := [name for (name,) in db.execute(UNWRITABLE, (tables,))]:
                raise Refused(
                    f"database: this role may not write to the table {closed[0]}; use the role that owns it"
                )
            facts = {
                key: bytes(value)
                for key, value in db.execute(FACTS, (["node_id", VERSION_KEY, COPY, HANDOVER, choice.KEY],))
            }
            ((epoch, commits, holder, left_s),) = db.execute(READ).fetchall()
    except psycopg.Error as error:
        raise refusal(error) from error
    schema = int.from_bytes(facts.get(VERSION_KEY, b""), "big")
    return DatabaseSummary(
        facts.get("node_id"),
        CommitPosition(epoch, commits),
        schema,
        COPY in facts,
        holder if left_s > 0 else "",
        facts.get(HANDOVER),
        facts.get(choice.KEY),
    )


def _durability(db: PostgresConnection, settings: dict[str, str]) -> Iterator[Finding]:
    for problem in server_problems(db):
        yield bad(problem.text, problem.remedy)
    if settings["full_page_writes"] != "on":
        yield warn(
            "database: full_page_writes is off, so a power failure can corrupt it",
            "set full_page_writes = on, unless the file system never writes part of a page (ZFS)",
        )
    if settings["synchronous_commit"] not in ("on", "remote_apply"):
        yield warn(
            f"database: synchronous_commit is {settings['synchronous_commit']}; the backend overrides it for "
            "its own sessions, which a connection pooler can undo",
            "set synchronous_commit = on",
        )
    if unlogged := [name for (name,) in db.execute(UNLOGGED)]:
        yield bad(
            f"database: unlogged tables are emptied by a crash and not replicated: {', '.join(unlogged)}",
            "run ALTER TABLE ... SET LOGGED on each",
        )


def _replication(db: PostgresConnection, synchronous_names: str, hosts: int) -> Iterator[Finding]:
    replicas = db.execute(REPLICAS).fetchall()
    states = {state for _, state in replicas}
    if not synchronous_names:
        remedy = "set synchronous_standby_names on every server that can become the primary"
        if hosts > 1:
            yield bad(f"database: replication is asynchronous or absent: {LOSES_FUNDS}", remedy)
        elif replicas or db.execute("SELECT 1 FROM pg_replication_slots").fetchall():
            yield warn(f"database: replication is asynchronous: {LOSES_FUNDS}", remedy)
    elif None in states:
        yield warn(
            "database: this role cannot see whether the replicas are synchronous",
            "GRANT pg_read_all_stats to it",
        )
    elif not states & {"sync", "quorum"}:
        yield bad(
            f"database: no synchronous replica is connected ({synchronous_names}), so every commit waits",
            "start the replica, or correct synchronous_standby_names",
        )
    elif lagging := [name for name, state in replicas if state not in ("sync", "quorum")]:
        yield warn(
            f"database: replication to {', '.join(lagging)} is asynchronous: {LOSES_FUNDS}",
            "promote only a synchronous replica",
        )
    else:
        yield good("database: replication is synchronous")
