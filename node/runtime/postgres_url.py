"""A PostgreSQL URL, checked and split into its hosts; no message shows any part of it."""

import os
import re
import secrets
from collections.abc import Mapping

import psycopg
from psycopg.conninfo import conninfo_to_dict

from node.errors import Refused

Host = dict[str, str]  # libpq's connection parameters

PER_HOST = ("host", "hostaddr", "port")
# The backend writes, so it uses only a primary; each of these allows one.
SESSION_ATTRIBUTES = ("read-write", "primary", "any")
LOCAL = re.compile(r"|[/@].*|localhost|127(\.\d+){3}|::1")  # a Unix socket, or loopback
# As libpq reads it: the credentials end at the first @, unless a / comes first.
URL = re.compile(r"postgres(?:ql)?://(?:(?P<credentials>[^@/]*)@)?(?P<place>[^?]*)")
MALFORMED = (
    "database: is no connection URL; say postgresql://USER:PASSWORD@HOST:PORT/NAME, and percent-encode "
    "special characters in its parts (@ as %40, / as %2F, % as %25), or put the password in ~/.pgpass"
)


def hosts_of(url: str) -> list[Host]:
    """The URL's hosts, in the order to try. Raises Refused, also if libpq would take a piece of the password
    for a host, port, role or database, since its errors quote those.
    """
    parts = URL.match(url)
    if parts and ("@" in parts["place"] or re.search(r"\?.*password=", parts["credentials"] or "")):
        raise Refused(MALFORMED)
    try:
        shared = {key: str(value) for key, value in conninfo_to_dict(url).items()}
    except (psycopg.ProgrammingError, ValueError):  # its text would show the password
        raise Refused(MALFORMED) from None
    lists = {key: shared.pop(key).split(",") for key in PER_HOST if key in shared}
    if not all(re.fullmatch("[0-9]*", port) for port in lists.get("port", ())):
        raise Refused(MALFORMED)
    count = max(map(len, lists.values()), default=1)
    if len(lists.get("port", ())) == 1:
        lists["port"] *= count
    if any(len(each) != count for each in lists.values()):
        raise Refused(
            "database: host, hostaddr and port are lists of different lengths; give one of each per server"
        )
    if shared.pop("target_session_attrs", "any") not in SESSION_ATTRIBUTES:
        raise Refused(
            "database: target_session_attrs: the backend writes, so it always looks for the primary; "
            "set read-write, or leave it out"
        )
    order = shared.get("load_balance_hosts", "disable")
    if order not in ("disable", "random"):
        raise Refused("database: load_balance_hosts: is not valid; use disable or random")
    hosts = [shared | {key: each[index] for key, each in lists.items()} for index in range(count)]
    if order == "random":  # libpq is given one host at a time, and shuffles only that host's addresses
        secrets.SystemRandom().shuffle(hosts)
    return hosts


def is_verified(url: str, environment: Mapping[str, str] = os.environ) -> bool:
    """Whether every server on another host must prove its name: by default libpq takes any certificate, or none."""
    for host in hosts_of(url):
        place = host.get("hostaddr") or host.get("host") or environment.get("PGHOST", "")
        is_local = LOCAL.fullmatch(place)
        implied = "verify-full" if host.get("sslrootcert") == "system" else ""
        if not is_local and (host.get("sslmode") or environment.get("PGSSLMODE") or implied) != "verify-full":
            return False
    return True
