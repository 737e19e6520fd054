"""Join tokens: stored hashed, valid once and for a short time. Used ones stay as the record of who joined."""

import hmac

from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import TOKENS, TokenRow
from node.crypto.hashes import sha256
from node.errors import ErrorCode, Invalid, Missing, Refused
from node.runtime.bucket import Bucket
from node.runtime.runtime import Runtime

SECRET_SIZE = 32
TTL_S, MAX_TTL_S = 3_600, 7 * 86_400
STANDBY_TTL_S, MAX_STANDBY_TTL_S = 600, 900  # it brings the seed
MAX_OPEN_TOKENS = 100
MAX_TOKENS = 1_000  # beyond, the oldest are forgotten: last of all those that released the seed
MAX_FAILURES, FAILURE_EVERY_S = 10, 6.0  # of one address: at once, and from then on
MAX_SOURCES = 4_096


class Tokens:
    def __init__(self, runtime: Runtime, journal: Journal) -> None:
        self._runtime = runtime
        self._journal = journal
        self._failures: dict[str, Bucket] = {}  # by source address, the oldest first
        self.rows: dict[bytes, TokenRow] = {}

    def load(self, store: Store) -> None:
        self.rows = {
            row.secret_hash: row for row in sorted(TOKENS.all.read(store), key=lambda row: row.created_s)
        }

    def create(self, role: str, ttl_s: float | None) -> tuple[str, TokenRow]:
        """The secret, which is kept nowhere, and its row. Raises Refused."""
        usual_s, most_s = (STANDBY_TTL_S, MAX_STANDBY_TTL_S) if role == "standby" else (TTL_S, MAX_TTL_S)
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
        row = TokenRow(sha256(secret.encode()), role, now_s, now_s + int(ttl_s))
        self._keep(row)
        return secret, row

    def revoke(self, token_id: str) -> TokenRow:
        """Forget an unused one. Raises Refused."""
        rows = [row for row in self.rows.values() if id_of(row) == token_id.lower()]
        if not rows:
            raise Missing(f"token_id: no token has the id {token_id!r:.16}; `members` lists the unused ones")
        if rows[0].used_s:
            raise Refused(
                f'token_id: it was used already; remove the member "{rows[0].used_by}" instead',
                error_code=ErrorCode.TOKEN_USED,
            )
        del self.rows[rows[0].secret_hash]
        self._journal.write(TOKENS.delete, rows[0].secret_hash)
        return rows[0]

    def is_open(self, row: TokenRow) -> bool:
        return not row.used_s and self._runtime.now() < row.expires_s

    def check(self, secret: str, role: str, key_hash: bytes, source: str) -> TokenRow:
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

    def use(self, row: TokenRow, name: str, key_hash: bytes, source: str) -> None:
        self._keep(
            row._replace(used_s=int(self._runtime.now()), used_by=name, used_from=source, key_hash=key_hash)
        )

    def _valid(self, secret: str, role: str, key_hash: bytes) -> TokenRow:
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
            ago_s = int(self._runtime.now()) - row.expires_s
            raise Refused(f"token: expired {ago_s} s ago; {remedy}", error_code=ErrorCode.TOKEN_EXPIRED)
        return row

    def _failures_of(self, source: str) -> Bucket:
        now_s = self._runtime.monotonic()
        bucket = self._failures.pop(source, Bucket(MAX_FAILURES, now_s))
        self._failures[source] = bucket
        if len(self._failures) > MAX_SOURCES:
            del self._failures[next(iter(self._failures))]
        bucket.refill(now_s, 1 / FAILURE_EVERY_S, MAX_FAILURES)
        return bucket

    def _keep(self, row: TokenRow) -> None:
        self.rows[row.secret_hash] = row
        self._journal.write(TOKENS.put, *row)


def id_of(row: TokenRow) -> str:
    """Names a token in logs and lists, and reveals nothing of it."""
    return row.secret_hash[:4].hex()


def used(row: TokenRow) -> Refused:
    return Refused(
        f'token: was used already, by "{row.used_by}"; make a new one with `lnnode token --role {row.role}`',
        error_code=ErrorCode.TOKEN_USED,
    )
