"""The cluster's firewall policy, and from it who may reach which port of a member."""

from collections.abc import Iterable, Sequence

import msgspec
from msgspec import Struct

from node.backend.members.networks import checked_network, normal_ip
from node.backend.members.registry import MemberRegistry
from node.backend.store.tables import MemberRow
from node.errors import Invalid
from node.membership.join_protocol import AllowedPort, MemberPorts
from node.runtime.tls.certificates import MemberRole

MAX_NETWORKS = 64


class FirewallSpec(Struct, frozen=True):
    """The operator's networks. Without `subnet`, anybody may reach the join port."""

    subnet: tuple[str, ...] = ()
    monitoring: tuple[str, ...] = ()
    on_join: bool = False  # whether `lnnode join` enables the firewall of a new host


def checked_networks(texts: Sequence[str], field: str) -> tuple[str, ...]:
    """Raises Invalid."""
    if len(texts) > MAX_NETWORKS:
        raise Invalid(f"{field}: {len(texts)} are too many; name at most {MAX_NETWORKS}, or their network")
    return tuple(dict.fromkeys(checked_network(each, field) for each in texts))


def sources(rows: Iterable[MemberRow]) -> tuple[str, ...]:
    """A host name is left to the address that the member calls from: a firewall must load without DNS."""
    return tuple(dict.fromkeys(each for row in rows for each in (row.host, row.source) if normal_ip(each)))


def openings(
    row: MemberRow,
    registry: MemberRegistry,
    policy: FirewallSpec,
    balancers: Sequence[str],
    joining: Sequence[str],
) -> tuple[AllowedPort, ...]:
    """`balancers`: all that frontends trust. `joining`: the subnets of tokens.

    Backends reach every member, for `lnnode doctor --cluster`.
    """
    ports = msgspec.json.decode(row.ports, type=MemberPorts)
    backends = sources(registry.of_role(MemberRole.BACKEND))
    watchers = (*backends, *policy.monitoring)
    found: list[tuple[int, tuple[str, ...] | None]] = []
    if row.role == MemberRole.FRONTEND.value:
        callers = (*balancers, *sources(registry.of_role(MemberRole.TOR)), *backends)
        found = [
            (ports.listen, callers if balancers else None),
            (ports.proxy_listen, callers),
            (ports.admin, (*callers, *policy.monitoring)),
        ]
    elif row.role == MemberRole.BACKEND.value:
        joiners = (*sources(registry.active), *policy.subnet, *joining)
        found = [
            (ports.link, (*sources(registry.of_role(MemberRole.FRONTEND)), *backends)),
            (ports.join, joiners if policy.subnet else None),
            (ports.admin, watchers),
        ]
    elif row.role == MemberRole.BALANCER.value:
        found = [(ports.listen, None), (ports.admin, watchers)]
    elif row.role == MemberRole.TOWER.value:
        found = [(ports.tower, backends), (ports.public_tower, None), (ports.admin, watchers)]
    return tuple(AllowedPort(port, who and tuple(dict.fromkeys(who))) for port, who in found if port)
