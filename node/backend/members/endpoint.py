"""The join endpoint: exchanges a token for a certificate, and serves the calls of certified members."""

from collections.abc import Awaitable, Callable
from typing import TypeVar

import msgspec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from node.backend.members import target_ports, tokens
from node.backend.members.membership import ClusterMembership, MemberReport
from node.backend.members.networks import is_same_ip
from node.backend.members.registry import certified, with_ports
from node.backend.members.standby_settings import standby_settings, standby_warnings
from node.backend.members.tokens import MAX_MEMBERS
from node.backend.store.journal import Journal
from node.backend.store.tables import JoinTokenRow, MemberRow
from node.config.cluster import check_host, check_name
from node.config.model import BackendConfig
from node.crypto.hashes import sha256
from node.errors import DoesNotExist, ErrorCode, Invalid, Refused
from node.membership.join_protocol import (
    DEFAULT_PORTS,
    EncryptedBackup,
    JoinRequest,
    JoinResponse,
    MemberPorts,
    MemberSyncRequest,
    MoveRequest,
    OnionAddressRequest,
    RenewRequest,
    RenewResponse,
    Roster,
)
from node.runtime import logs
from node.runtime.http.https_port import HttpsRequest, HttpsResponse
from node.runtime.runtime import Runtime
from node.runtime.tls.certificates import MemberRole, member_of, read_certificate, requested_key

MAX_ERROR_CHARACTERS = 300  # characters
ROLES = {
    "frontend": MemberRole.FRONTEND,
    "standby": MemberRole.BACKEND,
    "tor": MemberRole.TOR,
    "balancer": MemberRole.BALANCER,
    "tower": MemberRole.TOWER,
}
NEEDED_PORTS = {
    "frontend": ("listen",),
    "backend": ("link", "join"),
    "tor": (),
    "balancer": ("listen",),
    "tower": ("tower",),
}
STATUSES = {
    ErrorCode.UNAUTHORIZED: 401,
    ErrorCode.FORBIDDEN: 403,
    ErrorCode.TOKEN_INVALID: 403,
    ErrorCode.TOKEN_USED: 403,
    ErrorCode.TOKEN_EXPIRED: 403,
    ErrorCode.MEMBER_REMOVED: 403,
    ErrorCode.UNKNOWN_CALL: 404,
    ErrorCode.NAME_TAKEN: 409,
    ErrorCode.RATE_LIMITED: 429,
    ErrorCode.INTERNAL_ERROR: 500,
    ErrorCode.DATABASE_UNAVAILABLE: 503,
}

T = TypeVar("T")
log = logs.get("members")


class JoinEndpoint:
    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        config: BackendConfig,
        membership: ClusterMembership,
        seed: bytes,
        may_speak: Callable[[], bool],
        onion_address: Callable[..., Awaitable[object]],
    ) -> None:
        self._runtime = runtime
        self._journal = journal
        self.config = config  # in force; a standby that joins gets it
        self._membership = membership
        self._registry = membership.registry
        self._seed = seed
        self._may_speak = may_speak
        self._onion_address = onion_address

    async def answer(self, request: HttpsRequest) -> HttpsResponse:
        """Handle a request, and answer once its effects are durable."""
        try:
            answer = await self._call(request)
            await self._journal.stored()
        except Refused as error:
            if request.path == "/join":
                log.warning("join_refused", address=request.source, code=error.error_code.value)
            return _failure(error)
        except Exception:  # an unauthenticated request must not stop the backend
            log.exception("api_error", call=request.path[:MAX_ERROR_CHARACTERS])
            return _failure(Refused("internal error, see the log", error_code=ErrorCode.INTERNAL_ERROR))
        if isinstance(answer, bytes):
            return HttpsResponse(200, answer, "application/x-pem-file")
        return HttpsResponse(200, msgspec.json.encode(answer))

    async def _call(self, request: HttpsRequest) -> object:
        if not self._may_speak():
            raise Refused("this backend does not lead", error_code=ErrorCode.DATABASE_UNAVAILABLE)
        match request.method, request.path:
            case "GET", "/ca":
                return self._membership.issuer.authority.bundle
            case "POST", "/join":
                return self._join(_body(request, JoinRequest), request.source)
            case "POST", "/sync":
                report = _body(request, MemberSyncRequest)
                if not report.probe:
                    self._readmit(request)
                return self._sync(self._caller(request), report, request.source)
            case "POST", "/move":
                move = _body(request, MoveRequest)
                self._readmit(request)
                return self._move(self._caller(request), move.host or request.source, request.source)
            case "POST", "/backup":
                return self._backup(self._caller(request))
            case "POST", "/renew":
                return self._renew(self._caller(request), _body(request, RenewRequest))
            case "POST", "/onion_address":
                if self._caller(request).role != MemberRole.TOR.value:
                    raise Refused("only a tor member may announce an address", error_code=ErrorCode.FORBIDDEN)
                onion = _body(request, OnionAddressRequest)
                return await self._onion_address(address=onion.address, announce=onion.announce)
            case _:
                raise Refused(
                    "no such call; this is the join endpoint, not the API", error_code=ErrorCode.UNKNOWN_CALL
                )

    def _caller(self, request: HttpsRequest) -> MemberRow:
        if request.member is None:
            raise Refused("this call needs a member's certificate", error_code=ErrorCode.UNAUTHORIZED)
        self._registry.admit(request.member)
        return self._registry.rows[request.member.name]

    def _readmit(self, request: HttpsRequest) -> None:
        departures = self._membership.departures
        if request.member and (row := departures.departed(request.member)):
            self._check_size()
            departures.readmit(row, request.source)

    def _backup(self, caller: MemberRow) -> EncryptedBackup:
        if caller.role != MemberRole.FRONTEND.value:
            raise Refused("only a frontend keeps the static channel backup", error_code=ErrorCode.FORBIDDEN)
        if (backup := self._membership.backup) is None:
            raise DoesNotExist("there is no static channel backup yet")
        return backup

    def _join(self, request: JoinRequest, source: str) -> JoinResponse:
        """Without a pause between check and use, so that of two callers with one token one fails."""
        membership, key = self._membership, requested_key(request.csr)
        key_hash = sha256(key.public_bytes(Encoding.X962, PublicFormat.CompressedPoint))
        token = membership.tokens.check(request.secret, request.role, key_hash, source)
        role, host = ROLES[token.role], request.host or source
        ports = request.ports or DEFAULT_PORTS[token.role]
        check_name(request.name)
        check_host(host)
        _check_ports(role.value, ports)
        if self._is_repeated(token, request.name, key_hash):
            tokens.check_subnet(token, source, host)
        elif self._may_replace(token, request.name, role):
            others = (row for row in self._registry.active if row.name != request.name)
            membership.tokens.check_room(token, others, source, host)
            membership.reports.pop(request.name, None)
        else:
            membership.tokens.check_room(token, self._registry.active, source, host)
            self._check_place(request.name)
        if token.max_members:
            target_ports.check_new(ports, host, self._registry.active)
        certificate = membership.issuer.sign(key, request.name, role)
        row = MemberRow(request.name, role.value, 1, int(self._runtime.now()), host, source)
        row = row._replace(remove_after_s=token.remove_after_s)
        if token.max_members:
            row = row._replace(token_id=tokens.id_of(token), joining_key=key_hash.hex())
        else:
            membership.tokens.use(token, row.name, key_hash, source)
        row = certified(with_ports(row, ports), member_of(read_certificate(certificate, request.name)))
        self._registry.keep(row)
        membership.departures.seen(row.name)
        membership.issuer.trusts(row.name, ())
        log.info("member_joined", member=row.name, role=token.role, address=source, token=tokens.id_of(token))
        if role is not MemberRole.BACKEND:
            return JoinResponse(certificate.decode(), membership.roster(row))
        log.warning("seed_released", member=row.name, address=source, token=tokens.id_of(token))
        return JoinResponse(
            certificate.decode(),
            membership.roster(row),
            standby_settings(self.config, host),
            self._seed.hex(),
            standby_warnings(self.config),
        )

    def _is_repeated(self, token: JoinTokenRow, name: str, key_hash: bytes) -> bool:
        """The same key again, whose first answer may have been lost. Raises Refused for a used token otherwise."""
        row = self._registry.rows.get(name)
        is_same = row is not None and not row.removed_s and name not in self._membership.reports
        if row is not None and token.max_members:
            return is_same and (row.token_id, row.joining_key) == (tokens.id_of(token), key_hash.hex())
        if token.used_s and not (row and is_same and name == token.used_by and row.joined_s <= token.used_s):
            raise tokens.used(token)
        return bool(token.used_s)

    def _may_replace(self, token: JoinTokenRow, name: str, role: MemberRole) -> bool:
        """A member that cannot renew joins again under its name. A reusable token replaces only its own kind."""
        row = self._registry.rows.get(name)
        if row is None or row.removed_s or row.role != role.value or name == self._membership.name:
            return False
        return self._membership.issuer.is_locked_out(row) and bool(row.token_id or not token.max_members)

    def _check_place(self, name: str) -> None:
        row = self._registry.rows.get(name)
        if row is not None and not row.removed_s:
            raise Refused(
                f'name: "{name}" is a member already; choose another, or run `lnnode remove {name}` on the backend',
                error_code=ErrorCode.NAME_TAKEN,
            )
        self._check_size()

    def _check_size(self) -> None:
        if len(self._registry.active) >= MAX_MEMBERS:
            raise Refused(
                f"the cluster has {MAX_MEMBERS} members; `lnnode remove` those that are gone",
                error_code=ErrorCode.LIMIT_REACHED,
            )

    def _sync(self, row: MemberRow, request: MemberSyncRequest, source: str) -> Roster:
        if not request.probe:
            ports, warning = request.ports, ""
            if ports is not None and row.token_id:
                ports, warning = target_ports.as_joined(row, ports)
            if ports is not None:
                row = with_ports(row, ports)
            self._registry.keep(row._replace(source=source))
            self._membership.reports[row.name] = MemberReport(
                self._runtime.now(),
                request.trouble[:MAX_ERROR_CHARACTERS],
                (warning or request.warning)[:MAX_ERROR_CHARACTERS],
                request.backup_id,
                request.version,
                request.tower_key,
                request.disks,
            )
            self._membership.departures.seen(row.name)
            self._membership.issuer.trusts(row.name, request.trusts)
        return self._membership.roster(row)

    def _move(self, row: MemberRow, host: str, source: str) -> Roster:
        """security: balancers send strangers' bytes to the new address, so the limits of a reusable token apply."""
        if row.role != MemberRole.FRONTEND.value or not is_same_ip(host, source):
            raise Refused(
                f"address: only a frontend can move, and only to the address that it calls from, which is {source}; "
                f"for {host!r:.80}, run `lnnode remove {row.name}` and join with a new token",
                error_code=ErrorCode.FORBIDDEN,
            )
        if token := self._membership.tokens.reusable(row.token_id):
            tokens.check_subnet(token, source, source)
        if row.token_id:
            target_ports.check_new(target_ports.ports_of(row), source, self._registry.active)
        self._registry.keep(row := row._replace(host=source, source=source))
        self._membership.departures.seen(row.name)
        log.info("member_moved", member=row.name, address=source)
        return self._membership.roster(row)

    def _renew(self, row: MemberRow, request: RenewRequest) -> RenewResponse:
        """Name and role are those of the row, whatever the request says."""
        issuer = self._membership.issuer
        if not issuer.is_due(row):
            raise Refused("this certificate is not due for renewal; `lnnode certs renew` forces it")
        return RenewResponse(issuer.sign(requested_key(request.csr), row.name, MemberRole(row.role)).decode())


def _check_ports(role: str, ports: MemberPorts) -> None:
    for name in NEEDED_PORTS[role]:
        if not getattr(ports, name):
            raise Invalid(f"ports.{name}: is missing; a {role} needs it")


def _body(request: HttpsRequest, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(request.body or b"{}", type=kind)
    except (msgspec.MsgspecError, UnicodeError, RecursionError) as error:
        raise Invalid(f"the body is not a valid request: {error}") from error


def _failure(error: Refused) -> HttpsResponse:
    body = msgspec.json.encode({"error": str(error), "code": error.error_code})
    return HttpsResponse(STATUSES.get(error.error_code, 400), body)
