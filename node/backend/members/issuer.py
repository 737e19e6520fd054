"""Issues member certificates from the managed CA, and advances its rotation."""

import datetime as dt
from collections.abc import Callable

from msgspec.structs import replace

from node.backend.members.authority import (
    ROTATE_BEFORE_S,
    VALID_FROM,
    ClusterCa,
    new_signer,
    sealed,
    unsealed,
)
from node.backend.members.registry import MemberRegistry
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import META, MemberRow
from node.runtime import logs
from node.runtime.runtime import Runtime
from node.runtime.tls.certificates import CLOCK_SKEW, MemberRole, PublicKey, certify
from node.runtime.tls.mutual import DAY_S

CERTIFICATE_DAYS = 90
RENEW_BEFORE_S = 60 * 86_400  # its expiry: a member may be off for that long
CLIENT_NOTICE_S = 10.0  # for which a new CA is shown before it signs, if clients of the API follow it
CLIENT_GONE_S = 3_600.0
STORED = "authority"
RANDOM_BITS = 64  # of a serial number, below the microsecond of its issue

log = logs.get("members")


class CertificateIssuer:
    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        store: Store,
        registry: MemberRegistry,
        seed: bytes,
        jump_s: Callable[[], float],
    ) -> None:
        """The first start creates the CA. `jump_s`: as `SteadyClock.jump_s`. Raises Refused."""
        self._jump_s = jump_s
        self._runtime = runtime
        self._journal = journal
        self._registry = registry
        self._seed = seed
        self._issued_us = 0
        self._changed_s, self._client_s = runtime.monotonic(), float("-inf")
        self._trusts: dict[str, tuple[str, ...]] = {}  # as each member last reported
        if stored := store.meta(STORED):
            self.authority = unsealed(stored, seed)
        else:
            self._keep(ClusterCa(new_signer(runtime.now())))

    def _now_s(self) -> float:
        """OpenSSL goes by the system clock, so a certificate must last by that too."""
        return self._runtime.now() + max(0.0, self._jump_s())

    def sign(self, key: PublicKey, name: str, role: MemberRole) -> bytes:
        """Its serial number is above all that this name has had, whatever the clock says."""
        now_s, row = self._now_s(), self._registry.rows.get(name)
        known_us = int(row.serial, 16) >> RANDOM_BITS if row else 0
        self._issued_us = max(int(now_s * 1e6), known_us + 1, self._issued_us + 1)
        serial = self._issued_us << RANDOM_BITS | int.from_bytes(self._runtime.entropy(RANDOM_BITS // 8))
        # With a clock that is behind, a renewal would expire before the certificate that it retires.
        now = dt.datetime.fromtimestamp(
            max(now_s, row.expires_s - CERTIFICATE_DAYS * DAY_S if row else 0), dt.UTC
        )
        return certify(
            self.authority.signing,
            key,
            name,
            role,
            now,
            CERTIFICATE_DAYS,
            serial,
            calls_leader=True,
            valid_from=VALID_FROM,
        )

    def is_due(self, row: MemberRow) -> bool:
        """Whether this member is to get a new certificate."""
        is_old = row.expires_s - self._now_s() < RENEW_BEFORE_S
        return bool(row.must_renew) or is_old or row.issuer != self.authority.subject

    def is_locked_out(self, row: MemberRow) -> bool:
        """Whether its certificate has expired, or is one that an earlier release dated into the future."""
        return not row.issued_s - CLOCK_SKEW.total_seconds() <= self._now_s() <= row.expires_s

    def trusts(self, name: str, fingerprints: tuple[str, ...]) -> None:
        self._trusts[name] = fingerprints

    def bundle_for_client(self) -> bytes:
        self._client_s = self._runtime.monotonic()
        return self.authority.bundle

    def rotate(self) -> None:
        """Begin a rotation, unless one is under way."""
        if not self.authority.rotation:
            self._keep(replace(self.authority, incoming=new_signer(self._runtime.now())))

    @property
    def waiting_for(self) -> list[str]:
        """The members that the next step of the rotation would lock out."""
        authority, members = self.authority, self._registry.active
        if authority.incoming is not None:
            return [
                row.name for row in members if authority.fingerprints[1] not in self._trusts.get(row.name, ())
            ]
        return [row.name for row in members if authority.outgoing and row.issuer != authority.subject]

    def advance(self) -> None:
        now_s = self._runtime.monotonic()
        has_clients = now_s - self._client_s < CLIENT_GONE_S
        if self.authority.incoming and has_clients and now_s - self._changed_s < CLIENT_NOTICE_S:
            return
        if self.authority.rotation and not self.waiting_for:
            self._keep(self.authority.advanced())
        elif self.authority.expires_s - self._runtime.now() < ROTATE_BEFORE_S:
            self.rotate()

    def _keep(self, authority: ClusterCa) -> None:
        self.authority, self._changed_s = authority, self._runtime.monotonic()
        self._journal.write(META.put, STORED, sealed(authority, self._seed))
        log.info(
            "authority_changed", fingerprint=authority.fingerprints[0], rotation=authority.rotation or None
        )
