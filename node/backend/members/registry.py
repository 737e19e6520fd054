"""The members and revocations in the database, and which certificates they admit."""

import datetime as dt
from collections.abc import Mapping

import msgspec

from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import MEMBERS, REVOCATIONS, CertificateRevocationRow, MemberRow
from node.config.addresses import join_address
from node.errors import DoesNotExist, ErrorCode, Refused
from node.membership.join_protocol import MemberPorts
from node.runtime import logs
from node.runtime.runtime import Runtime
from node.runtime.tls.certificates import MemberIdentity, MemberRole

log = logs.get("members")


class MemberRegistry:
    """With the managed CA, a row is added when a member joins; with an offline CA, when it is first seen."""

    def __init__(self, runtime: Runtime, journal: Journal, *, is_managed: bool) -> None:
        self._runtime = runtime
        self._journal = journal
        self._is_managed = is_managed
        self.rows: dict[str, MemberRow] = {}
        self._revoked_s: dict[str, int] = {}  # by serial number

    def load(self, store: Store) -> None:
        self.rows = {row.name: row for row in MEMBERS.all.read(store) if row.managed == self._is_managed}
        self._revoked_s = dict(REVOCATIONS.all.read(store))

    @property
    def active(self) -> list[MemberRow]:
        return [row for _, row in sorted(self.rows.items()) if not self.removed_s(row)]

    def of_role(self, role: MemberRole) -> list[MemberRow]:
        return [row for row in self.active if row.role == role.value]

    def removed_s(self, row: MemberRow) -> int:
        """0 for a member."""
        return row.removed_s or self._revoked_s.get(row.serial, 0)

    def named(self, name: str) -> MemberRow:
        """Raises DoesNotExist."""
        row = self.rows.get(name)
        if row is None or self.removed_s(row):
            known = ", ".join(each.name for each in self.active) or "none"
            raise DoesNotExist(f"name: {name!r:.80} is not a member; the members are: {known}")
        return row

    def keep(self, row: MemberRow) -> None:
        if self.rows.get(row.name) != row:
            self.rows[row.name] = row
            self._journal.write(MEMBERS.put, *row)

    def remove(self, row: MemberRow) -> None:
        now_s = int(self._runtime.now())
        self.keep(row._replace(removed_s=now_s, revoked_until_s=max(now_s, row.issued_s), departed=0))

    def forget(self, row: MemberRow) -> None:
        """Of a removed member of the managed CA, which admits no certificate without a row."""
        del self.rows[row.name]
        self._journal.write(MEMBERS.delete, row.name)

    def import_revocations(self, listed: Mapping[int, dt.datetime]) -> None:
        """From the offline CA's list, for the next leader, whose copy may be older or missing."""
        for serial, since in listed.items():
            row = CertificateRevocationRow(f"{serial:x}", int(since.timestamp()))
            if row.serial not in self._revoked_s:
                self._revoked_s[row.serial] = row.revoked_s
                self._journal.write(REVOCATIONS.add, *row)

    def admit(self, member: MemberIdentity) -> None:
        """Note the certificate that a member uses; with the managed CA that retires its older ones. Raises Refused."""
        self.check(member)
        row = self.rows.get(member.name)
        if member.role is MemberRole.SHARED or (row is not None and row.serial == f"{member.serial:x}"):
            return
        if row is None:
            row = MemberRow(member.name, member.role.value, managed=0, joined_s=int(self._runtime.now()))
        elif self._is_managed:
            log.info("certificate_renewed", member=member.name, serial=f"{member.serial:x}")
        self.keep(certified(row, member))

    def check(self, member: MemberIdentity) -> None:
        """Raises Refused for the holder of this certificate."""
        if reason := self._rejection_reason(member):
            remedy = "join again with a new token" if self._is_managed else "issue it a new certificate"
            raise Refused(f'"{member.name}" {reason}; {remedy}', error_code=ErrorCode.MEMBER_REMOVED)

    def _rejection_reason(self, member: MemberIdentity) -> str:
        row = self.rows.get(member.name)
        if since_s := self._revoked_s.get(f"{member.serial:x}"):
            return f"is revoked since {day(since_s)}"
        if not self._is_managed:
            is_revoked = row is not None and member.issued_s <= row.revoked_until_s
            return f"was removed on {day(row.revoked_until_s)}" if row and is_revoked else ""
        if row is None or row.role != member.role.value:
            return f"is not a {member.role.value} of this cluster"
        if row.departed:
            return f"left on {day(row.removed_s)}, after {row.remove_after_s} s without contact"
        if row.removed_s:
            return f"was removed on {day(row.removed_s)}"
        # A newer one than we know is admitted: it may have been issued after the backup that we run on.
        return "has a newer certificate than this one" if member.serial < int(row.serial, 16) else ""


def certified(row: MemberRow, member: MemberIdentity) -> MemberRow:
    return row._replace(
        role=member.role.value,
        serial=f"{member.serial:x}",
        issuer=member.issuer,
        issued_s=member.issued_s,
        expires_s=member.expires_s,
        must_renew=0,
        removed_s=0,
    )


def with_ports(row: MemberRow, ports: MemberPorts) -> MemberRow:
    return row._replace(ports=msgspec.json.encode(ports).decode())


def addresses(row: MemberRow) -> dict[str, str]:
    """By the fields of `MemberPorts`: HOST:PORT, or nothing."""
    ports = msgspec.structs.asdict(msgspec.json.decode(row.ports, type=MemberPorts))
    return {name: join_address(row.host, port) if port else "" for name, port in ports.items()}


def day(time_s: float) -> str:
    return f"{dt.datetime.fromtimestamp(time_s, dt.UTC):%Y-%m-%d}"
