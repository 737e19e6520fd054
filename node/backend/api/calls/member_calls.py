"""Calls about who belongs to the cluster, and about their certificates."""

from node.backend.api import members
from node.backend.api.calls.calls import Calls
from node.backend.api.views import View
from node.backend.members.firewall import Policy, checked_networks
from node.backend.members.standby_settings import standby_warnings
from node.backend.members.tokens import id_of
from node.errors import Invalid, Misconfigured
from node.runtime import logs
from node.runtime.addresses import split_address
from node.runtime.membership.join_protocol import Token, TokenRole

log = logs.get("members")


class MemberCalls(Calls):
    async def members(self) -> View:
        """List the members with their addresses, state and certificate expiry, the tokens, and the CA."""
        return members.members(self._node)

    async def token(
        self,
        *,
        role: TokenRole,
        ttl_s: float | None = None,
        confirm_seed: bool = False,
        max_members: int | None = None,
        subnet: str = "",
        remove_after_s: float | None = None,
    ) -> View:
        """Create a join token. A standby's token releases the seed, and needs `confirm_seed`.

        It works once, and only from `subnet` if that is given. With `max_members` and `subnet`, a frontend token is
        reusable. A frontend that stays away for `remove_after_s` leaves the membership: by default after 300 s with a
        reusable token, and otherwise never.
        """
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
            "token": Token(role, secret, pins, tuple(each.join for each in backends), bool(max_members)).text,
            "role": role,
            "id": id_of(row),
            "expires_s": row.expires_s,
            "max_members": row.max_members or None,
            "subnet": row.subnet,
            "remove_after_s": row.remove_after_s or None,
            "warnings": list(standby_warnings(node.config)) if role == "standby" else [],
        }

    async def revoketoken(self, *, token_id: str) -> View:
        """Revoke an unused or reusable join token; members that have joined stay. `token` and `members` give its id."""
        row = self._node.membership.tokens.revoke(token_id)
        self._node.membership.departures.revoke(id_of(row))
        log.info("token_revoked", role=row.role, token=id_of(row))
        await self._node.journal.stored()
        return {"id": id_of(row), "role": row.role}

    async def remove(self, *, name: str) -> View:
        """Remove a member: revoke its certificates and end its link, at once and for every later leader."""
        row = self._node.membership.remove(name)
        self._node.settings.forget(name)
        await self._node.journal.stored()
        return {"name": row.name, "role": row.role, "token_id": row.token_id}

    async def balancers(self, *, add: tuple[str, ...] = (), remove: tuple[str, ...] = ()) -> View:
        """Change or list the addresses and networks whose PROXY headers joined frontends trust."""
        if add or remove:
            self._node.membership.change_balancers(add, remove)
            await self._node.journal.stored()
        return {"balancers": list(self._node.membership.balancers)}

    async def firewall(
        self,
        *,
        subnet: tuple[str, ...] | None = None,
        monitoring: tuple[str, ...] | None = None,
        on_join: bool | None = None,
    ) -> View:
        """Change or show the policy of the hosts' firewalls. What is left out stays.

        `subnet`: who may reach the join port besides members; if empty, anybody. `monitoring`: who may reach the admin
        ports. `on_join`: whether `lnnode join` enables the firewall of a new host.
        """
        membership = self._node.membership
        old = membership.firewall
        new = Policy(
            old.subnet if subnet is None else checked_networks(subnet, "subnet"),
            old.monitoring if monitoring is None else checked_networks(monitoring, "monitoring"),
            old.on_join if on_join is None else on_join,
        )
        if new != old:
            membership.change_firewall(new)
            await self._node.journal.stored()
        return {"subnet": list(new.subnet), "monitoring": list(new.monitoring), "on_join": new.on_join}

    async def renew(self, *, name: str = "") -> View:
        """Have one member, or all, replace key and certificate now. `members` shows the progress."""
        membership = self._node.membership
        _ = membership.issuer
        rows = [membership.registry.named(name)] if name else membership.registry.active
        for row in rows:
            membership.registry.keep(row._replace(must_renew=1))
        await self._node.journal.stored()
        return {"members": [row.name for row in rows]}

    async def rotate_ca(self) -> View:
        """Begin to replace the CA and every certificate, unless that is under way. `members` shows the progress."""
        self._node.membership.issuer.rotate()
        await self._node.journal.stored()
        return members.authority(self._node.membership)
