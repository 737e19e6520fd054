"""Removes frontends that stay offline from the membership, and readmits them if they return."""

from collections.abc import Callable

from node.backend.members.registry import MemberRegistry
from node.backend.members.tokens import JoinTokens
from node.backend.store.tables import MemberRow
from node.runtime import logs
from node.runtime.runtime import Runtime
from node.runtime.tls.certificates import MemberIdentity

MAX_DEPARTED = 256  # rows; an autoscaling group leaves one for every instance that it ever had

log = logs.get("members")


class AbsentMembers:
    def __init__(self, runtime: Runtime, registry: MemberRegistry, tokens: JoinTokens) -> None:
        self._runtime = runtime
        self._registry = registry
        self._tokens = tokens
        self._seen_s: dict[str, float] = {}  # by this leader, so a failover starts every wait again

    def seen(self, name: str) -> None:
        self._seen_s[name] = self._runtime.now()

    def remove_offline(self, is_linked: Callable[[str], bool]) -> list[str]:
        """Remove the frontends that have been offline too long, and return their names."""
        now_s = self._runtime.now()
        rows = [row for row in self._registry.active if row.remove_after_s]
        self._seen_s = {
            row.name: now_s if is_linked(row.name) else self._seen_s.get(row.name, now_s) for row in rows
        }
        gone = [row for row in rows if now_s - self._seen_s[row.name] > row.remove_after_s]
        for row in gone:
            self._registry.keep(row._replace(removed_s=int(now_s), departed=1))
            log.info("member_departed", member=row.name, after_s=row.remove_after_s)
        departed = [row for row in self._registry.rows.values() if row.departed]
        for row in sorted(departed, key=lambda row: row.removed_s)[:-MAX_DEPARTED]:
            self._registry.forget(row)
        return [row.name for row in gone]

    def departed(self, member: MemberIdentity) -> MemberRow | None:
        """The row of this certificate's holder, if it has left by itself and nobody has removed it."""
        row = self._registry.rows.get(member.name)
        is_its = row is not None and row.role == member.role.value and member.serial >= int(row.serial, 16)
        return row if row is not None and is_its and row.departed else None

    def readmit(self, row: MemberRow, source: str) -> None:
        """Otherwise one long network fault would cost the node every frontend. Raises Refused."""
        if token := self._tokens.reusable(row.token_id):
            self._tokens.check_room(token, self._registry.active, source, source)
        self._registry.keep(row._replace(removed_s=0, departed=0))
        log.info("member_returned", member=row.name, address=source)

    def revoke(self, token_id: str) -> None:
        """Disconnected members of a revoked token stay out."""
        for row in list(self._registry.rows.values()):
            if row.departed and row.token_id == token_id:
                self._registry.remove(row)
