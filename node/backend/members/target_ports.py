"""The ports that the holder of a reusable token may register. Balancers and Tor send strangers' bytes there."""

from collections.abc import Iterable

import msgspec
from msgspec.structs import asdict, replace

from node.backend.members.networks import is_same_ip
from node.backend.store.tables import MemberRow
from node.errors import ErrorCode, Refused
from node.membership.join_protocol import MemberPorts
from node.runtime.tls.certificates import MemberRole

FIRST_UNPRIVILEGED = 1_024
# Of the services that share hosts with a node: PostgreSQL, PgBouncer, bitcoind's RPC and ZMQ, and Tor.
SERVICE_PORTS = frozenset({5432, 6432, 8332, 18332, 18443, 38332, 48332, 28332, 28333, 9050, 9051})
TARGETS = ("listen", "proxy_listen", "admin")


def check_new(ports: MemberPorts, host: str, members: Iterable[MemberRow]) -> None:
    """Raises Refused."""
    neighbours = [
        row for row in members if row.role != MemberRole.FRONTEND.value and is_same_ip(row.host, host)
    ]
    taken = SERVICE_PORTS.union(*(asdict(ports_of(row)).values() for row in neighbours))
    for name in TARGETS:
        if (port := getattr(ports, name)) and (port < FIRST_UNPRIVILEGED or port in taken):
            raise Refused(
                f"ports.{name}: {port} is privileged or another service's, and a reusable token cannot register it; "
                "choose another --port, or use a single-use token",
                error_code=ErrorCode.FORBIDDEN,
            )


def as_joined(row: MemberRow, reported: MemberPorts) -> tuple[MemberPorts, str]:
    """It may close a port that it joined with, but register no other. Returns its ports, and a warning."""
    joined = ports_of(row)
    moved = {
        name: getattr(joined, name)
        for name in TARGETS
        if getattr(reported, name) not in (0, getattr(joined, name))
    }
    warning = (
        f"its {', '.join(moved)} changed, which a reusable token does not allow; remove it, and join it again"
    )
    return replace(reported, **moved), warning if moved else ""


def ports_of(row: MemberRow) -> MemberPorts:
    return msgspec.json.decode(row.ports, type=MemberPorts)
