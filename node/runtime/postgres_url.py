"""A PostgreSQL URL, checked and split into its hosts; no message shows any part of it."""

import re

import psycopg
from psycopg.conninfo import conninfo_to_dict

from node.errors import Refused

Host = dict[str, str]  # libpq's connection parameters

PER_HOST = ("host", "hostaddr", "port")
# As libpq reads it: the credentials end at the first @, unless a / comes first.
URL = re.compile(r"postgres(?:ql)?://(?:(?P<credentials>[^@/]*)@)?(?P<place>[^?]*)")
MALFORMED = (
    "database: is no connection URL; say postgresql://USER:PASSWORD@HOST:PORT/NAME, and percent-encode "
    "special characters in its parts (@ as %40, / as %2F, % as %25), or put the password in ~/.pgpass"
)


def hosts_of(url: str) -> list[Host]:
    """In the URL's order. Raises Refused, also where libpq would take a piece of the password for a host, port, role
    or database: its errors quote those.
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
    shared.pop("target_session_attrs", None)  # only a primary will do, whatever the URL says
    return [shared | {key: each[index] for key, each in lists.items()} for index in range(count)]
