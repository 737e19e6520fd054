"""Cluster membership at the leader: its own certificate, members' rosters and health, and removals."""

import asyncio
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import NamedTuple

import msgspec

from node.backend.link.links import FrontendLink
from node.backend.members import firewall
from node.backend.members.departures import AbsentMembers
from node.backend.members.issuer import CertificateIssuer
from node.backend.members.networks import checked_network, normal_ip
from node.backend.members.registry import MemberRegistry, addresses, certified, with_ports
from node.backend.members.tokens import JoinTokens
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import META, MemberRow
from node.config.addresses import join_address, split_address
from node.config.cluster import check_host
from node.config.model import BackendConfig
from node.crypto.keys import is_valid_point
from node.errors import ErrorCode, Invalid, Misconfigured, Refused
from node.membership import files as member_files
from node.membership.join_protocol import (
    DEFAULT_PORTS,
    BackendEntry,
    EncryptedBackup,
    FrontendEntry,
    Roster,
)
from node.runtime import logs
from node.runtime.diagnosis.disk import DiskSpace
from node.runtime.diagnosis.host import HostMonitor
from node.runtime.runtime import Runtime
from node.runtime.tls.certificates import MemberIdentity, MemberRole, member_of, new_key, read_certificate
from node.runtime.tls.mutual import MutualTls, load

UPKEEP_INTERVAL_S = 1.0
DOWN_AFTER_S = 10.0  # without a call
MAX_BALANCERS = 64
BALANCERS, FIREWALL = "balancers", "firewall"
JOBS = {
    "frontend": "lnnode-frontend",
    "backend": "lnnode-backend",
    "tor": "lntor",
    "balancer": "haproxy",
    "tower": "lnnode-tower",
}
TAG_SIZE = 8

log = logs.get("members")


class MemberReport(NamedTuple):
    """A member's last call to this leader."""

    at_s: float
    trouble: str
    warning: str = ""
    backup_id: str = ""
    version: str = ""
    tower_key: str = ""
    disks: tuple[DiskSpace, ...] = ()


class ClusterMembership:
    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        config: BackendConfig,
        seed: bytes,
        node_id: bytes,
        links: Mapping[str, FrontendLink],
        host: HostMonitor,
    ) -> None:
        """Raises Refused for files of an offline CA that cannot be used."""
        self._runtime = runtime
        self._journal = journal
        self._config = config
        self._seed = seed
        self._node_id = node_id
        self._links = links
        self._host = host
        self._issuer: CertificateIssuer | None = None
        self.is_managed = config.cluster.is_managed
        self.tls = None if self.is_managed else load(config.tls, MemberRole.BACKEND, runtime.now)
        self.registry = MemberRegistry(runtime, journal, is_managed=self.is_managed)
        self.tokens = JoinTokens(runtime, journal)
        self.reports: dict[str, MemberReport] = {}
        self.departures = AbsentMembers(runtime, self.registry, self.tokens)
        self.balancers: tuple[str, ...] = ()  # those that are no members
        self.firewall = firewall.FirewallSpec()
        self.backup: EncryptedBackup | None = None
        self.backup_since_s = 0.0
        self.name = ""  # this backend's, where it has a certificate
        self.failure = ""  # why its own files cannot be written
        self.since_s = runtime.now()
        self._linked_s: dict[str, float] = {}  # when each frontend last had a link

    @property
    def issuer(self) -> CertificateIssuer:
        """Raises Refused."""
        if self._issuer is None:
            raise Misconfigured(
                "cluster.directory: is not set, so this node has no CA of its own; set up `cluster` as in "
                "docs/operate/multi-host.md, or issue certificates with `lnnode certs issue`"
            )
        return self._issuer

    def load(self, store: Store) -> None:
        """Raises Refused for a backend that was removed."""
        self.registry.load(store)
        self.tokens.load(store)
        self.balancers = tuple((store.meta(BALANCERS) or b"").decode().split())
        self.firewall = msgspec.json.decode(store.meta(FIREWALL) or b"{}", type=firewall.FirewallSpec)
        if self.is_managed:
            self.name = self._own_name()
            self._issuer = CertificateIssuer(
                self._runtime, self._journal, store, self.registry, self._seed, lambda: self._host.jump_s
            )
        elif self.tls is not None:
            self.name = self.tls.member.name
            self.registry.import_revocations(self.tls.revoked)
            self.registry.admit(self.tls.member)

    def _own_name(self) -> str:
        cluster = self._config.cluster
        held = member_files.read_member(cluster.path) or member_files.read_roster(cluster.path)
        name = held.name if held else cluster.name or "backend"
        if cluster.name not in ("", name):
            raise Misconfigured(
                f'cluster.name: is "{cluster.name}", but {cluster.path} is of "{name}"; remove it'
            )
        row = self.registry.rows.get(name)
        if row is not None and row.removed_s:
            raise Refused(
                f'this backend, "{name}", was removed from the cluster; join again with a new token',
                error_code=ErrorCode.MEMBER_REMOVED,
            )
        if row is not None and row.role != MemberRole.BACKEND.value:
            raise Misconfigured(
                f'cluster: "{name}" is a {row.role}; give the backend its own name and directory'
            )
        return name

    async def start(self) -> None:
        """Once the journal runs, and before anybody may link. Raises Refused."""
        self.since_s = self._runtime.now()
        if self.is_managed:
            member_files.make_directory(self._config.cluster.path)
            await self._keep_own_files()
            self.tls = MutualTls(self._config.tls, MemberRole.BACKEND, self._runtime.now)
        if self.tls is not None:
            self.tls.check_member = self.registry.admit

    async def run(self) -> None:
        """For ever, where there is TLS."""
        while self.tls is not None:
            await asyncio.sleep(UPKEEP_INTERVAL_S)
            if self.is_managed:
                for name in self.departures.remove_offline(self._links.__contains__):
                    self.reports.pop(name, None)
                linked_s = self._linked_s | dict.fromkeys(self._links, self._runtime.now())
                self._linked_s = {name: at_s for name, at_s in linked_s.items() if name in self.registry.rows}
                self.issuer.advance()
                await self._keep_own_files()
            self.tls.on_tick()
            if not self.is_managed:
                self.registry.import_revocations(self.tls.revoked)
                with suppress(Refused):  # revoked while it leads: frontends with the list drop it
                    self.registry.admit(self.tls.member)

    async def _keep_own_files(self) -> None:
        """A leader has the CA, so it never depends on the certificate that it finds."""
        directory, issuer = self._config.cluster.path, self.issuer
        held, row = member_files.read_member(directory), self.registry.rows.get(self.name)
        row = row or MemberRow(
            self.name, MemberRole.BACKEND.value, managed=1, joined_s=int(self._runtime.now())
        )
        is_usable = held is not None and f"{held.serial:x}" == row.serial and self._can_load()
        renewal = None
        if not is_usable or issuer.is_due(row):
            key = new_key()
            renewal = key, issuer.sign(key.public_key(), self.name, MemberRole.BACKEND)
        row = with_ports(row._replace(host=self._config.cluster.host), member_files.ports_of(self._config))
        if renewal and not row.serial:
            row = certified(row, _member(renewal[1]))
        self.registry.keep(row)
        roster, fingerprints = self.roster(row), issuer.authority.fingerprints
        await self._journal.stored()  # nobody sees a CA that the next leader might lack
        try:
            await self._runtime.run_blocking("cluster", partial(member_files.keep_roster, directory, roster))
            if renewal:
                await self._runtime.run_blocking(
                    "cluster", partial(member_files.keep_member, directory, *renewal)
                )
                self.registry.admit(_member(renewal[1]))
        except Refused as error:
            if str(error) != self.failure:
                log.error("certificate_not_written", error=str(error))
            self.failure = str(error)
        else:
            self.failure = ""
            issuer.trusts(self.name, fingerprints)

    def _can_load(self) -> bool:
        """At the start a new certificate costs less than finding out."""
        return self.tls is not None and not self.tls.files_error

    def roster(self, row: MemberRow) -> Roster:
        """What this member needs to know, and no more."""
        backends = sorted(self.registry.of_role(MemberRole.BACKEND), key=lambda each: each.name != self.name)
        is_frontend = row.role == MemberRole.FRONTEND.value
        tors = tuple(dict.fromkeys(each.source for each in self.registry.of_role(MemberRole.TOR)))
        joined = firewall.sources(self.registry.of_role(MemberRole.BALANCER))
        balancers = tuple(dict.fromkeys((*self.balancers, *joined)))
        joining = [each.subnet for each in self.tokens.open if each.subnet]
        return Roster(
            row.name,
            row.role,
            self._node_id.hex(),
            self._config.network,
            authority=self.issuer.authority.bundle.decode(),
            backends=tuple(
                BackendEntry(each.name, addresses(each)["link"], addresses(each)["join"]) for each in backends
            ),
            renew=self.issuer.is_due(row),
            frontends=self._frontends_for(row),
            proxy_from=tuple(dict.fromkeys((*balancers, *tors))) if is_frontend else (),
            limits_exempt=tors if is_frontend else (),
            openings=firewall.openings(row, self.registry, self.firewall, balancers, joining),
            firewall_on_join=self.firewall.on_join,
            targets=self._targets() if row.role == MemberRole.BACKEND.value else {},
            backup_id=self.backup.id if self.backup and is_frontend else "",
            host=row.host,
        )

    def _targets(self) -> dict[str, tuple[str, ...]]:
        found: dict[str, list[str]] = {job: [] for job in JOBS.values()}
        for row in self.registry.active:
            found[JOBS[row.role]].append(addresses(row)["admin"])
        port = DEFAULT_PORTS["balancer"].admin
        found[JOBS["balancer"]] += [join_address(each, port) for each in self.balancers if "/" not in each]
        return {job: tuple(dict.fromkeys(filter(None, each))) for job, each in found.items() if any(each)}

    def offer_backup(self, digest: bytes, sealed: bytes) -> None:
        """The static channel backup, for frontends to keep. `digest`: of the channels in it."""
        if not self.is_managed:
            return
        run = self.backup.run if self.backup else self._runtime.entropy(TAG_SIZE).hex()
        backup = EncryptedBackup(digest[:TAG_SIZE].hex(), run, sealed)
        if self.backup is None or backup.id != self.backup.id:
            self.backup, self.backup_since_s = backup, self._runtime.now()

    def has_backup(self, row: MemberRow) -> bool | None:
        """Whether this frontend keeps the newest static channel backup; None where there is nothing to keep."""
        if self.backup is None or row.role != MemberRole.FRONTEND.value:
            return None
        report = self.reports.get(row.name)
        return report is not None and report.backup_id == self.backup.id and self.state(row) != "down"

    def _frontends_for(self, member: MemberRow) -> tuple[FrontendEntry, ...]:
        if member.role == MemberRole.BALANCER.value:  # one name that does not resolve would stop HAProxy
            rows = self.registry.of_role(MemberRole.FRONTEND)
            return tuple(_entry(row._replace(host=normal_ip(row.host) or row.source)) for row in rows)
        if member.role != MemberRole.TOR.value:
            return ()
        found = {row.name: _entry(row) for row in self.registry.of_role(MemberRole.FRONTEND)}
        for name, link in self._links.items():  # on the Unix socket, and so on this host
            if name not in self.registry.rows and (listen := self._on_this_host(link.address)):
                found.setdefault(listen, FrontendEntry(name, listen))
        return tuple(found.values())

    def _on_this_host(self, address: str) -> str:
        try:
            _, host, port = split_address(address)
        except Refused:
            return ""
        try:
            check_host(host)
        except Refused:  # all interfaces
            host = self._config.cluster.host
        return join_address(host, port) if port else ""

    def state(self, row: MemberRow) -> str:
        if row.name == self.name:
            return "leader"
        if row.role == MemberRole.FRONTEND.value:
            link = self._links.get(row.name)
            if link is None:
                return "down"
            return "draining" if link.draining else "serving" if link.status and link.status.ready else "up"
        if not self.is_managed:
            return "unknown"  # a standby with an offline CA does not call the leader
        report = self.reports.get(row.name)
        if report is None or report.trouble or self._runtime.now() - report.at_s > DOWN_AFTER_S:
            return "down"
        return "standby" if row.role == MemberRole.BACKEND.value else "up"

    def unlinked_s(self, row: MemberRow) -> float:
        return self._runtime.now() - max(self._linked_s.get(row.name, self.since_s), row.joined_s)

    def towers(self) -> dict[str, tuple[bytes, str] | None]:
        """By name, each tower's key and address; None until it has called this leader."""
        found: dict[str, tuple[bytes, str] | None] = {}
        for row in self.registry.of_role(MemberRole.TOWER):
            report, address = self.reports.get(row.name), addresses(row)["tower"]
            key = bytes.fromhex(report.tower_key if report else "")
            found[row.name] = (key, address) if address and is_valid_point(key) else None
        return found

    def tower_error(self, name: str) -> str:
        """Why this member would not punish a breach now. Empty also for a name that is no member's."""
        row, report = self.registry.rows.get(name), self.reports.get(name)
        if row is None or self.state(row) != "down" or self._runtime.now() - self.since_s < DOWN_AFTER_S:
            return ""
        is_recent = report is not None and self._runtime.now() - report.at_s <= DOWN_AFTER_S
        return report.trouble if report and is_recent else "it does not call the leader"

    def remove(self, name: str) -> MemberRow:
        """Its certificates are refused and its link ends, from now on. Raises Refused."""
        if name == self.name:
            raise Refused(f'name: "{name}" is the leader; stop it, and remove it once the standby leads')
        if self.tls is None or self.tls.member.role is MemberRole.SHARED:
            raise Refused(
                "members have no certificates of their own here, so none can be removed; stop it instead"
            )
        known = self.registry.rows.get(name)
        row = known if known and known.departed else self.registry.named(name)
        self.registry.remove(row)
        self.reports.pop(name, None)
        if link := self._links.get(name):
            link.died()  # its peers need not wait for it
        self.tls.cut(lambda member: member.name == name)
        log.warning("member_removed", member=name, role=row.role)
        return row

    def change_balancers(self, add: Iterable[str], remove: Iterable[str]) -> None:
        """Raises Refused."""
        _ = self.issuer
        added, removed = (
            [checked_network(each, "add", "a balancer's IP address") for each in add],
            [checked_network(each, "remove", "a balancer's IP address") for each in remove],
        )
        if unknown := [each for each in removed if each not in self.balancers]:
            raise Invalid(
                f"remove: {unknown[0]} is not listed; the balancers are: {', '.join(self.balancers) or 'none'}"
            )
        changed = tuple(each for each in dict.fromkeys((*self.balancers, *added)) if each not in removed)
        if len(changed) > MAX_BALANCERS:
            raise Invalid(f"add: at most {MAX_BALANCERS} balancers can be listed; name their network instead")
        if changed != self.balancers:
            self.balancers = changed
            self._journal.write(META.put, BALANCERS, " ".join(changed).encode())

    def change_firewall(self, policy: firewall.FirewallSpec) -> None:
        """Raises Refused."""
        _ = self.issuer
        self.firewall = policy
        self._journal.write(META.put, FIREWALL, msgspec.json.encode(policy))


def _entry(row: MemberRow) -> FrontendEntry:
    return FrontendEntry(row.name, *(addresses(row)[each] for each in ("listen", "proxy_listen", "admin")))


def _member(certificate: bytes) -> MemberIdentity:
    return member_of(read_certificate(certificate, "the new certificate"))
