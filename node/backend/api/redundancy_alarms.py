"""Alarms for lost redundancy, and the hosts whose loss would stop the node."""

from collections.abc import Iterator

from node.backend.api.cause_alarms import ChainUnreachable, NoFrontend
from node.backend.members.membership import DOWN_AFTER_S
from node.backend.node import Node
from node.inputs.text import printable
from node.runtime.diagnosis.alarm import Alarm, Subject
from node.runtime.diagnosis.database import CANNOT_COMMIT
from node.schema.cluster import SinglePoint

LOCAL_HOSTS = ("localhost", "127.0.0.1", "::1")


class CommitsNotReplicated(Alarm, subject=Subject.DATABASE, caused_by=CANNOT_COMMIT):
    """PostgreSQL has or had a replica, and confirms commits without it. Losing the primary's disk would leave only
    revoked states.

    Start the replica, check the firewall between the servers, and set `synchronous_standby_names`. Promote no replica
    meanwhile. If it is gone for good, drop its slot, take it out of `database`, and restart the leader.
    """


class StandbyUnfit(Alarm, subject=Subject.CLUSTER, caused_by=(*CANNOT_COMMIT, ChainUnreachable)):
    """A standby could not serve: it has stopped reporting, its bitcoind or disk fails, or no frontend reaches it.

    Run `lnnode doctor` on its host, and check the firewall in front of its `link`.
    """


class AddressUnreachable(Alarm, subject=Subject.CLUSTER, caused_by=(*CANNOT_COMMIT, NoFrontend)):
    """A cluster dials its announced addresses every minute. The onion address, or another that has answered this
    leader before, has failed twice.

    Run `lnnode doctor --cluster`. Check the balancer, the port forwarding or Tor.
    """


def redundancy_alarms(node: Node) -> Iterator[Alarm]:
    monitor = node.redundancy
    if monitor.expects_replica and monitor.replication and not monitor.replication.is_synchronous:
        yield CommitsNotReplicated(
            "PostgreSQL waits for no synchronous replica, so commits reach one disk only",
            "start the replica, check its firewall, and set synchronous_standby_names; promote no replica meanwhile",
        )
    for address, why in monitor.unreachable.items():
        yield AddressUnreachable(
            f"the node does not answer at its announced address {address}: {printable(why)}",
            "run `lnnode doctor --cluster`",
            urgent=False,
        )
    if node.runtime.now() - node.membership.since_s > DOWN_AFTER_S:
        yield from _standbys(node)


def _standbys(node: Node) -> Iterator[Alarm]:
    settings, membership = node.settings, node.membership
    # Without a membership, a standby may have come back under another name, as a container does.
    has_any = any(map(settings.is_up, settings.standbys))
    for name in settings.standbys:
        row = membership.registry.rows.get(name)
        if row is not None and (row.removed_s or membership.state(row) == "down"):  # see `StandbyDown`
            continue
        if settings.is_up(name):
            why = "; ".join(node.succession.problems(name))
        else:
            why = "" if has_any or membership.is_managed else "it has stopped reporting"
        if why:
            text = f'the standby "{printable(name)}" could not serve: {printable(why)}'
            yield StandbyUnfit(text, "run `lnnode doctor` on its host", urgent=False)


def single_points(node: Node) -> Iterator[SinglePoint]:
    """By what works now. `lnd-api` is no member, so it is not known here."""
    membership, settings, replication = node.membership, node.settings, node.redundancy.replication
    here, rows = node.config.cluster.host or settings.name, membership.registry.rows

    def host_of(name: str) -> str:
        return (rows[name].host or name) if name in rows else here

    def is_local(host: str) -> bool:
        return host in ("", *LOCAL_HOSTS) or host.startswith("/")

    standbys = [name for name in settings.standbys if not node.succession.objection(name)]
    hosts = {
        "backend": {here, *(host_of(name) if name in rows else name for name in standbys)},
        "frontend": {
            here if link.process else host_of(name) if name in rows else name
            for name, link in node.switchboard.links.items()
        },
        "bitcoind": {here if is_local(each) else each for each in node.config.bitcoind.hosts},
    }
    for name in standbys:
        hosts["bitcoind"] |= {
            host_of(name) if is_local(each) else each for each in settings.standbys[name].report.bitcoinds
        }
    if replication is None or not (replication.is_synchronous and replication.replicas):
        servers = replication.hosts if replication else ("",)
        hosts["database"] = {" or ".join(here if is_local(each) else each for each in servers)}
    for role in ("balancer", "tor"):
        hosts[role] = {
            row.host
            for row in membership.registry.active
            if row.role == role and membership.state(row) != "down"
        }
    hosts["balancer"] |= {each for each in membership.balancers if "/" not in each}
    return ({"role": role, "host": min(found)} for role, found in hosts.items() if len(found) == 1)
