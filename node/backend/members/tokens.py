"""Join tokens, stored hashed. Used ones stay as the record of who joined.

A token is valid once and for a short time, unless it is reusable: that kind admits only frontends, from one subnet.
"""

import hmac
from collections.abc import Iterable

from node.backend.members.networks import checked_network, is_in, is_same_ip
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import TOKENS, JoinTokenRow, MemberRow
from node.crypto.hashes import sha256
from node.errors import DoesNotExist, ErrorCode, Invalid, Refused
from node.runtime.runtime import Runtime
from node.runtime.token_bucket import TokenBucket

SECRET_SIZE = 32
TTL_S, MAX_TTL_S = 3_600, 7 * 86_400
STANDBY_TTL_S, MAX_STANDBY_TTL_S = 600, 900  # it brings the seed
REUSABLE_TTL_S, MAX_REUSABLE_TTL_S = 30 * 86_400, 365 * 86_400
REMOVE_AFTER_S, MIN_REMOVE_AFTER_S, MAX_REMOVE_AFTER_S = 300, 10, 30 * 86_400
MAX_MEMBERS = 256
MAX_OPEN_TOKENS = 100
MAX_TOKENS = 1_000  # beyond, the oldest are forgotten: last of all those that released the seed
MAX_FAILURES, FAILURE_EVERY_S = 10, 6.0  # of one address: at once, and from then on
MAX_SOURCES = 4_096


class JoinTokens:
    def __init__(self, runtime: Runtime, journal: Journal) -> None:
        self._runtime = runtime
        self._journal = journal
        self._failures: dict[str, TokenBucket] = {}  # by source address, the oldest first
        self.rows: dict[bytes, JoinTokenRow] = {}

    def load(self, store: Store) -> None:
        self.rows = {
            row.secret_hash: row for row in sorted(TOKENS.all.read(store), key=lambda row: row.created_s)
        }

    def create(
        self,
        role: str,
        ttl_s: float | None,
        max_members: int | None = None,
        subnet: str = "",
        remove_after_s: float | None = None,
    ) -> tuple[str, JoinTokenRow]:
        """The secret, which is kept nowhere, and its row. With `max_members` it is reusable. Raises Refused."""
        subnet = subnet and checked_network(subnet, "subnet")
        _check_scope(role, max_members, subnet, remove_after_s)
        usual_s, most_s = (STANDBY_TTL_S, MAX_STANDBY_TTL_S) if role == "standby" else (TTL_S, MAX_TTL_S)
        if max_members:
            usual_s, most_s = REUSABLE_TTL_S, MAX_REUSABLE_TTL_S
            remove_after_s = remove_after_s or REMOVE_AFTER_S
        ttl_s = usual_s if ttl_s is None else ttl_s
        if not 1 <= ttl_s <= most_s:
            raise Invalid(f"ttl_s: {ttl_s:g} is out of range for a {role} token; use 1 to {most_s}")
        now_s = int(self._runtime.now())
        if sum(map(self.is_open, self.rows.values())) >= MAX_OPEN_TOKENS:
            raise Refused(
                f"{MAX_OPEN_TOKENS} tokens are unused; wait until one is used or expires",
                error_code=ErrorCode.LIMIT_REACHED,
            )
        if len(self.rows) >= MAX_TOKENS:
            closed = (row for row in self.rows.values() if not self.is_open(row))
            oldest = min(closed, key=lambda row: (row.role == "standby" and bool(row.used_s), row.created_s))
            del self.rows[oldest.secret_hash]
            self._journal.write(TOKENS.delete, oldest.secret_hash)
        secret = self._runtime.entropy(SECRET_SIZE).hex()
        row = JoinTokenRow(sha256(secret.encode()), role, now_s, now_s + int(ttl_s))
        row = row._replace(
            max_members=max_members or 0, subnet=subnet, remove_after_s=int(remove_after_s or 0)
        )
        self._keep(row)
        return secret, row

    def revoke(self, token_id: str) -> JoinTokenRow:
        """Forget an unused or reusable one. Raises Refused."""
        rows = [row for row in self.rows.values() if id_of(row) == token_id.lower()]
        if not rows:
            raise DoesNotExist(
                f"token_id: no token has the id {token_id!r:.16}; `members` lists the unused ones"
            )
        if rows[0].used_s:
            raise Refused(
                f'token_id: it was used already; remove the member "{rows[0].used_by}" instead',
                error_code=ErrorCode.TOKEN_USED,
            )
        del self.rows[rows[0].secret_hash]
        self._journal.write(TOKENS.delete, rows[0].secret_hash)
        return rows[0]

    def is_open(self, row: JoinTokenRow) -> bool:
        return not row.used_s and self._runtime.now() < row.expires_s

    @property
    def open(self) -> list[JoinTokenRow]:
        return [row for row in self.rows.values() if self.is_open(row)]

    def reusable(self, token_id: str) -> JoinTokenRow | None:
        return next((row for row in self.rows.values() if row.max_members and id_of(row) == token_id), None)

    def check_room(self, row: JoinTokenRow, members: Iterable[MemberRow], source: str, host: str) -> None:
        """For one more member. Its `host` counts too, since the balancer sends peers there. Raises Refused."""
        check_subnet(row, source, host)
        if row.max_members and len(members_of(row, members)) >= row.max_members:
            raise Refused(
                f"token: has its limit of {row.max_members} members, and one that is gone leaves after "
                f"{row.remove_after_s} s; retry then, `lnnode remove` one, or make a token with a higher --max-members",
                error_code=ErrorCode.LIMIT_REACHED,
            )

    def check(self, secret: str, role: str, key_hash: bytes, source: str) -> JoinTokenRow:
        """The token, if it is unused or this key has used it. Raises Refused."""
        failures = self._failures_of(source)
        if failures.level < 1:
            raise Refused(
                f"too many failed joins from {source}; retry in {FAILURE_EVERY_S:g} s",
                error_code=ErrorCode.RATE_LIMITED,
            )
        try:
            return self._valid(secret, role, key_hash)
        except Refused:
            failures.level -= 1
            raise

    def use(self, row: JoinTokenRow, name: str, key_hash: bytes, source: str) -> None:
        self._keep(
            row._replace(used_s=int(self._runtime.now()), used_by=name, used_from=source, key_hash=key_hash)
        )

    def _valid(self, secret: str, role: str, key_hash: bytes) -> JoinTokenRow:
        given = sha256(secret.encode())
        found = [row for row in self.rows.values() if hmac.compare_digest(row.secret_hash, given)]
        remedy = f"make a new one with `lnnode token --role {role}`"
        if not found:
            raise Refused(
                f"token: this node did not issue it, or has revoked it; {remedy}",
                error_code=ErrorCode.TOKEN_INVALID,
            )
        (row,) = found
        is_expired = self._runtime.now() >= row.expires_s
        if row.role != role:
            raise Refused(
                f"token: is for a {row.role}, not a {role}; {remedy}", error_code=ErrorCode.TOKEN_INVALID
            )
        if row.used_s and (is_expired or row.key_hash != key_hash):
            raise used(row)
        if is_expired:
            remedy = f"make a new one with `{command_for(row)}`"
            ago_s = int(self._runtime.now()) - row.expires_s
            raise Refused(f"token: expired {ago_s} s ago; {remedy}", error_code=ErrorCode.TOKEN_EXPIRED)
        return row

    def _failures_of(self, source: str) -> TokenBucket:
        now_s = self._runtime.monotonic()
        bucket = self._failures.pop(source, TokenBucket(MAX_FAILURES, now_s))
        self._failures[source] = bucket
        if len(self._failures) > MAX_SOURCES:
            del self._failures[next(iter(self._failures))]
        bucket.refill(now_s, 1 / FAILURE_EVERY_S, MAX_FAILURES)
        return bucket

    def _keep(self, row: JoinTokenRow) -> None:
        self.rows[row.secret_hash] = row
        self._journal.write(TOKENS.put, *row)


def _check_scope(role: str, max_members: int | None, subnet: str, remove_after_s: float | None) -> None:
    for field, value in (("max_members", max_members), ("remove_after_s", remove_after_s)):
        if value is not None and role != "frontend":
            raise Invalid(f"{field}: is for frontend tokens only, and this one is for a {role}; leave it out")
    if max_members is not None and not 1 <= max_members <= MAX_MEMBERS:
        raise Invalid(f"max_members: {max_members} is out of range; use 1 to {MAX_MEMBERS}")
    if max_members and not subnet:
        raise Invalid(
            "subnet: is missing; a reusable token needs its frontends' network, such as 10.0.0.0/24"
        )
    if remove_after_s is not None and not MIN_REMOVE_AFTER_S <= remove_after_s <= MAX_REMOVE_AFTER_S:
        raise Invalid(
            f"remove_after_s: {remove_after_s:g} is out of range; use {MIN_REMOVE_AFTER_S} to {MAX_REMOVE_AFTER_S}"
        )


def check_subnet(row: JoinTokenRow, source: str, host: str) -> None:
    """Raises Refused."""
    for what, address in (("this host calls from", source), ("--address is", host)):
        if row.subnet and not is_in(address, row.subnet):
            raise Refused(
                f"token: is for hosts in {row.subnet}, and {what} {address}; use an IP address in that subnet, "
                "or make a token with another --subnet",
                error_code=ErrorCode.FORBIDDEN,
            )
    if row.max_members and not is_same_ip(host, source):  # the balancer would send peers to another host
        raise Refused(
            f"token: is reusable, so it admits a host only at the address that it calls from, which is {source}, and "
            f"--address is {host}; use that, or a single-use token",
            error_code=ErrorCode.FORBIDDEN,
        )


def members_of(row: JoinTokenRow, members: Iterable[MemberRow]) -> list[str]:
    return [each.name for each in members if each.token_id == id_of(row)]


def command_for(row: JoinTokenRow) -> str:
    """That makes another token of its kind."""
    scope = f" --max-members {row.max_members} --subnet {row.subnet}" if row.max_members else ""
    return f"lnnode token --role {row.role}{scope}"


def id_of(row: JoinTokenRow) -> str:
    """Names a token in logs and lists, and reveals nothing of it."""
    return row.secret_hash[:4].hex()


def used(row: JoinTokenRow) -> Refused:
    return Refused(
        f'token: was used already, by "{row.used_by}"; make a new one with `lnnode token --role {row.role}`',
        error_code=ErrorCode.TOKEN_USED,
    )
