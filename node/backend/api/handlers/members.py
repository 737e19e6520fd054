"""API handlers: the cluster's members, join tokens, firewall and certificates."""

from collections.abc import Sequence

from node.backend.api.handlers.base import Handlers
from node.backend.api.member_alarms import member_warning
from node.backend.api.redundancy_alarms import single_points
from node.backend.members.firewall import FirewallSpec, checked_networks
from node.backend.members.membership import ClusterMembership
from node.backend.members.registry import addresses
from node.backend.members.standby_settings import standby_warnings
from node.backend.members.tokens import id_of, members_of
from node.backend.node import Node
from node.backend.store.tables import JoinTokenRow, MemberRow
from node.config.addresses import split_address
from node.errors import Invalid, Misconfigured
from node.membership.join_protocol import JoinToken, TokenRole
from node.runtime import logs
from node.schema.cluster import (
    AuthorityInfo,
    Balancers,
    FirewallPolicy,
    MemberInfo,
    MembershipInfo,
    NewToken,
    Removal,
    Renewal,
    RevokedToken,
    TokenInfo,
    TrustedAuthorities,
)

log = logs.get("members")


class MemberHandlers(Handlers):
    async def members(self) -> MembershipInfo:
        return _membership_info(self._node)

    async def token(
        self,
        *,
        role: TokenRole,
        ttl_s: float | None,
        confirm_seed: bool,
        max_members: int | None,
        subnet: str,
        remove_after_s: float | None,
    ) -> NewToken:
        node, membership = self._node, self._node.membership
        pins = membership.issuer.authority.fingerprints
        if role in ("frontend", "standby") and split_address(node.config.link_address)[0] != "tcp":
            raise Misconfigured(f"link: is a Unix socket, which a {role} cannot join; set it to HOST:PORT")
        if role == "standby" and not node.config.database:
            raise Misconfigured("database: a standby needs PostgreSQL; move there with `lnnode db migrate`")
        if role == "standby" and not confirm_seed:
            raise Invalid("confirm_seed: whoever uses a standby's token gets the seed; set it to true")
        secret, row = membership.tokens.create(role, ttl_s, max_members, subnet, remove_after_s)
        backends = membership.roster(membership.registry.rows[membership.name]).backends
        log.info("token_created", role=role, token=id_of(row), expires_s=row.expires_s)
        await node.journal.stored()
        return {
            "token": JoinToken(
                role, secret, pins, tuple(each.join for each in backends), bool(max_members)
            ).text,
            "role": role,
            "id": id_of(row),
            "expires_s": row.expires_s,
            "max_members": row.max_members or None,
            "subnet": row.subnet,
            "remove_after_s": row.remove_after_s or None,
            "warnings": list(standby_warnings(node.config)) if role == "standby" else [],
        }

    async def revoketoken(self, *, token_id: str) -> RevokedToken:
        row = self._node.membership.tokens.revoke(token_id)
        self._node.membership.departures.revoke(id_of(row))
        log.info("token_revoked", role=row.role, token=id_of(row))
        await self._node.journal.stored()
        return {"id": id_of(row), "role": row.role}

    async def remove(self, *, name: str) -> Removal:
        row = self._node.membership.remove(name)
        self._node.settings.forget(name)
        await self._node.journal.stored()
        return {"name": row.name, "role": row.role, "token_id": row.token_id}

    async def balancers(self, *, add: Sequence[str], remove: Sequence[str]) -> Balancers:
        if add or remove:
            self._node.membership.change_balancers(add, remove)
            await self._node.journal.stored()
        return {"balancers": list(self._node.membership.balancers)}

    async def firewall(
        self, *, subnet: Sequence[str] | None, monitoring: Sequence[str] | None, on_join: bool | None
    ) -> FirewallPolicy:
        membership = self._node.membership
        old = membership.firewall
        new = FirewallSpec(
            old.subnet if subnet is None else checked_networks(subnet, "subnet"),
            old.monitoring if monitoring is None else checked_networks(monitoring, "monitoring"),
            old.on_join if on_join is None else on_join,
        )
        if new != old:
            membership.change_firewall(new)
            await self._node.journal.stored()
        return {"subnet": list(new.subnet), "monitoring": list(new.monitoring), "on_join": new.on_join}

    async def renew(self, *, name: str) -> Renewal:
        membership = self._node.membership
        _ = membership.issuer
        rows = [membership.registry.named(name)] if name else membership.registry.active
        for row in rows:
            membership.registry.keep(row._replace(must_renew=1))
        await self._node.journal.stored()
        return {"members": [row.name for row in rows]}

    async def authorities(self) -> TrustedAuthorities:
        membership = self._node.membership
        bundle = membership.issuer.bundle_for_client() if membership.is_managed else b""
        await self._node.journal.stored()
        return {"certificates": bundle.decode()}

    async def rotate_ca(self) -> AuthorityInfo:
        self._node.membership.issuer.rotate()
        await self._node.journal.stored()
        return _authority_info(self._node.membership)


def _membership_info(node: Node) -> MembershipInfo:
    membership = node.membership
    registry, tokens = membership.registry, membership.tokens
    replication = node.redundancy.replication
    servers = (*replication.hosts, *replication.replicas) if replication else ()
    return {
        "node_id": node.node_id.hex(),
        "network": node.config.network,
        "managed": membership.is_managed,
        "balancers": list(membership.balancers),
        "service_discovery": membership.is_managed,
        "members": [_member_info(node, row) for row in registry.active],
        "removed": [
            {"name": row.name, "role": row.role, "removed_s": removed_s, "departed": bool(row.departed)}
            for row in registry.rows.values()
            if (removed_s := registry.removed_s(row))
        ],
        "tokens": [
            _token_info(row, registry.active)
            for row in tokens.rows.values()
            if row.used_s or tokens.is_open(row)
        ],
        "authority": _authority_info(membership) if membership.is_managed else None,
        "database_hosts": sorted({each for each in servers if each and not each.startswith("/")}),
        "single_points": list(single_points(node)),
    }


def _authority_info(membership: ClusterMembership) -> AuthorityInfo:
    current = membership.issuer.authority
    return {
        "fingerprint": current.fingerprints[0],
        "expires_s": current.expires_s,
        "rotation": current.rotation,
        "waiting_for": membership.issuer.waiting_for,
    }


def _member_info(node: Node, row: MemberRow) -> MemberInfo:
    membership = node.membership
    report, state, ports = membership.reports.get(row.name), membership.state(row), addresses(row)
    is_here = state == "leader" or row.name in node.switchboard.links
    return {
        "name": row.name,
        "role": row.role,
        "host": row.host,
        "source": row.source,
        "state": state,
        "version": node.version if state == "leader" else report.version if report else "",
        "trouble": report.trouble if report else "",
        "warning": member_warning(membership, row),
        "has_backup": membership.has_backup(row),
        "remove_after_s": row.remove_after_s or None,
        "joined_s": row.joined_s,
        "seen_s": int(node.runtime.now()) if is_here else int(report.at_s) if report else None,
        "listen": ports["listen"] or ports["tower"],
        "proxy_listen": ports["proxy_listen"],
        "link": ports["link"],
        "join": ports["join"],
        "admin": ports["admin"],
        "serial": row.serial,
        "expires_s": row.expires_s,
        "renewing": membership.is_managed and membership.issuer.is_due(row),
    }


def _token_info(row: JoinTokenRow, active: list[MemberRow]) -> TokenInfo:
    return {
        "id": id_of(row),
        "role": row.role,
        "created_s": row.created_s,
        "expires_s": row.expires_s,
        "used_s": row.used_s or None,
        "used_by": row.used_by,
        "used_from": row.used_from,
        "max_members": row.max_members or None,
        "subnet": row.subnet,
        "members": members_of(row, active),
    }
