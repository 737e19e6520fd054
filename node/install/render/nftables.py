"""Renders nftables.conf: which hosts may reach each port of the cluster."""

import ipaddress
from collections.abc import Iterable, Sequence
from urllib.parse import urlsplit

from msgspec import Struct

from node.errors import Refused
from node.install.render.haproxy import METRICS_PORT, PEER_PORT
from node.install.render.membership import DeployedMember, Deployment, RenderedFiles, ports_of
from node.install.templating import filled
from node.membership import join_protocol

Network = ipaddress.IPv4Network | ipaddress.IPv6Network
SSH_PORT = 22


class FirewallOptions(Struct, frozen=True, kw_only=True):
    """The options of `lnnode render nftables`, which add what the membership does not have."""

    host: str = ""
    monitoring: Sequence[str] = ()
    operators: Sequence[str] = ()
    subnet: Sequence[str] = ()
    port: int = PEER_PORT
    api_port: int | None = None
    database_ports: Sequence[int] = ()
    database_hosts: Sequence[str] = ()
    bitcoind_ports: Sequence[int] = ()


class FirewallRule(Struct, frozen=True):
    """Ports, and the sources that may reach them. None means any source."""

    ports: Sequence[int]
    sources: Sequence[Network] | None


EXAMPLE_FIREWALL = FirewallOptions(
    monitoring=("10.0.0.30",),
    operators=("10.0.0.0/24",),
    api_port=9741,
    database_ports=(5432,),
    bitcoind_ports=(28332, 38332),
)


def nftables(cluster: Deployment, wall: FirewallOptions) -> RenderedFiles:
    if not cluster.members:
        raise Refused("this node has no members: see `lnnode init`, or start from --example")
    chains = {
        name: found for name, found in _chains(cluster, wall).items() if any(each.ports for each in found)
    }
    if not chains:
        raise Refused(
            f"--host: {wall.host} is neither a member nor a balancer; see `lnnode members`, or give "
            "--database-port or --bitcoind-port"
        )
    text = filled(
        "nftables.conf",
        host=wall.host,
        followed=False,
        chains={name: _rules(found) for name, found in chains.items()},
        ssh=_rules([FirewallRule([SSH_PORT], _networks(wall.operators, "--operators"))]),
        guarded=_set({port for found in chains.values() for each in found for port in each.ports}),
    )
    notes = [] if wall.monitoring else ["Prometheus is not let in; give its address with --monitoring"]
    if not wall.subnet and cluster.managed and "backend" in chains:
        notes.append("a member that joins later is shut out until you render again; --subnet lets it in")
    if wall.database_ports and cluster.managed and len({*cluster.database_hosts, *wall.database_hosts}) < 2:
        notes.append(
            "no replica of PostgreSQL is known, so none is let in; name each server with --database-host"
        )
    return RenderedFiles({"nftables.conf": text}, tuple(notes))


def followed(openings: Sequence[join_protocol.AllowedPort]) -> str:
    """The rules of `lnnode firewall`, from what the leader has told this host's members."""
    found = [
        FirewallRule([each.port], None if each.sources is None else _networks(each.sources, "the roster"))
        for each in openings
    ]
    guarded = _set(each.port for each in openings)
    return filled("nftables.conf", followed=True, chains={"members": _rules(found)}, ssh=[], guarded=guarded)


def bitcoind_ports(urls: Iterable[str], host: str) -> list[int]:
    """Of the RPC and ZMQ endpoints that backends reach at this host's address; without a host, at any."""
    found = []
    for parts in map(urlsplit, urls):
        network = _network(parts.hostname or "")
        if parts.port and network and not network.is_loopback and (not host or network == _network(host)):
            found.append(parts.port)
    return found


def _chains(cluster: Deployment, wall: FirewallOptions) -> dict[str, list[FirewallRule]]:
    """By role. Backends reach every member, for `lnnode doctor --cluster`."""
    host = _networks([wall.host] if wall.host else [], "--host")
    if host and host[0].num_addresses > 1:
        raise Refused(f"--host: {wall.host} is a network; give the address of one host")
    subnet, monitoring = _networks(wall.subnet, "--subnet"), _networks(wall.monitoring, "--monitoring")
    balancers = _networks(cluster.all_balancers, "balancers")
    backends, frontends, tors = (_sources(cluster.with_role(role)) for role in ("backend", "frontend", "tor"))
    towers = _sources(cluster.with_role("tower"))
    callers = [*balancers, *tors, *backends, *subnet]

    def ports(role: str, *fields: str) -> list[int]:
        here = (each for each in cluster.with_role(role) if not host or host[0] in _sources([each]))
        return ports_of(getattr(each, field) for each in here for field in fields)

    is_balancer = any(not host or host[0].network_address in each for each in balancers)
    api = [wall.api_port] if wall.api_port and ports("backend", "link") else []
    return {
        "balancer": [FirewallRule([wall.port], None), FirewallRule([METRICS_PORT], monitoring)]
        if is_balancer
        else [],
        "frontend": [
            FirewallRule(ports("frontend", "listen"), callers if balancers else None),
            FirewallRule(ports("frontend", "proxy_listen"), callers),
            FirewallRule(ports("frontend", "admin"), [*callers, *monitoring]),
        ],
        "backend": [
            FirewallRule(ports("backend", "link"), [*frontends, *backends, *subnet]),
            FirewallRule(
                ports("backend", "join"), [*frontends, *backends, *tors, *towers, *subnet] if subnet else None
            ),
            FirewallRule(ports("backend", "admin"), [*backends, *monitoring]),
            FirewallRule(api, [*tors, *_networks(wall.operators, "--operators")]),
        ],
        "tor": [FirewallRule(ports("tor", "admin"), [*backends, *monitoring])],
        "tower": [
            FirewallRule(ports("tower", "listen"), backends),
            FirewallRule(ports("tower", "admin"), [*backends, *monitoring]),
        ],
        "database": [FirewallRule(wall.database_ports, [*backends, *_database_hosts(cluster, wall)])],
        "bitcoind": [FirewallRule(wall.bitcoind_ports, backends)],
    }


def _database_hosts(cluster: Deployment, wall: FirewallOptions) -> list[Network]:
    """Any of them may become a replica of another."""
    names = [each for each in cluster.database_hosts if _network(each) is None]
    if wall.database_ports and names and len(cluster.database_hosts) > 1 and not wall.database_hosts:
        raise Refused(
            f"the database server {names[0]!r:.80} is known only by name, so these rules could shut a replica out; "
            "give the IP address of each server with --database-host"
        )
    return [
        *(each for each in map(_network, cluster.database_hosts) if each),
        *_networks(wall.database_hosts, "--database-host"),
    ]


def _sources(members: Iterable[DeployedMember]) -> list[Network]:
    """The members' IP addresses. A host name is replaced by the source address: a firewall must load without DNS."""
    found = []
    for member in members:
        own = [each for each in map(_network, (member.host, member.source)) if each]
        if not own:
            raise Refused(f"{member.name}: its IP address is not known yet; start it, and render again")
        found += own
    return found


def _network(text: str) -> Network | None:
    try:
        return None if "%" in text else ipaddress.ip_network(text, strict=False)
    except ValueError:
        return None


def _networks(texts: Iterable[str], option: str) -> list[Network]:
    found = []
    for text in texts:
        if (network := _network(text)) is None:
            raise Refused(f"{option}: {text!r:.80} is not valid; use an IP address or NETWORK/BITS")
        found.append(network)
    return found


def _rules(openings: Iterable[FirewallRule]) -> list[str]:
    rules = []
    for opening in (each for each in openings if each.ports):
        accept = f"tcp dport {_set(opening.ports)} accept"
        if opening.sources is None:
            rules.append(accept)
            continue
        # nft refuses a set whose networks overlap.
        v4 = ipaddress.collapse_addresses(n for n in opening.sources if isinstance(n, ipaddress.IPv4Network))
        v6 = ipaddress.collapse_addresses(n for n in opening.sources if isinstance(n, ipaddress.IPv6Network))
        for family, networks in (
            ("ip", list(map(_format_network, v4))),
            ("ip6", list(map(_format_network, v6))),
        ):
            if networks:
                rules.append(f"{family} saddr {{ {', '.join(networks)} }} {accept}")
    return rules


def _format_network(network: Network) -> str:
    return str(network.network_address if network.num_addresses == 1 else network)


def _set(ports: Iterable[int]) -> str:
    return f"{{ {', '.join(map(str, sorted(set(ports))))} }}"
