"""The client of the join endpoint: joining with a token, and a member's calls afterwards. Every call blocks."""

import hashlib
import http.client
import ipaddress
import ssl
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import msgspec
from msgspec.structs import replace

from node.config.addresses import join_address, split_address
from node.config.cluster import AUTHORITY_FILE, MEMBER_FILE, check_host, check_name
from node.config.model import FrontendConfig
from node.errors import ErrorCode, Refused
from node.membership.backups import keep_backup
from node.membership.files import (
    keep_member,
    keep_roster,
    make_directory,
    read_roster,
    required_roster,
)
from node.membership.join_protocol import (
    DEFAULT_PORTS,
    EncryptedBackup,
    JoinRequest,
    JoinResponse,
    JoinToken,
    MemberPorts,
    MemberSyncRequest,
    MoveRequest,
    RenewRequest,
    RenewResponse,
    Roster,
    parse_token,
)
from node.runtime.private_files import write_private
from node.runtime.tls.certificates import (
    Key,
    fingerprint,
    key_pem,
    new_key,
    pem_of,
    read_authorities,
    read_key,
    signing_request,
)
from node.runtime.tls.mutual import explain

__all__ = ["JoinResponse", "MemberPorts", "frontend_backends", "join", "parse_token", "read_roster", "sync"]

CONNECT_TIMEOUT_S = 3.0
ANSWER_TIMEOUT_S = 10.0
MAX_ANSWER_BYTES = 1 << 20
MAX_BACKUP_BYTES = 1 << 26  # in base64: over 150,000 channels
JOINING_KEYS = "joining-*.key"

T = TypeVar("T")


class JoinEndpointUnreachable(Refused):
    """A backend does not lead, or cannot be reached or trusted; another one may answer."""

    @property
    def is_port_open(self) -> bool:
        """Whether something answered, so that neither a stopped backend nor the firewall is the cause."""
        cause = self.__cause__
        is_refusal = isinstance(cause, ssl.SSLError | ConnectionResetError | BrokenPipeError)
        return is_refusal or self.error_code is ErrorCode.DATABASE_UNAVAILABLE


class _ErrorResponse(msgspec.Struct):
    error: str
    code: str = ""


def join(
    token: JoinToken,
    directory: Path,
    name: str,
    host: str = "",
    ports: MemberPorts | None = None,
    source: str = "",
) -> JoinResponse:
    """Become a member, with its files in `directory`. A join that was cut short can be repeated. Raises Refused.

    `source`: the local address to call from.
    """
    check_name(name)
    if host:
        check_host(host)
    ports = ports or DEFAULT_PORTS[token.role]
    key = _joining_key(token, directory)
    request = JoinRequest(token.secret, token.role, name, signing_request(key), host, ports)
    joined, local_host = _first_answer(token.backends, partial(_join_at, token, request, source))
    keep_roster(directory, joined.roster)
    keep_member(directory, key, joined.certificate.encode())
    own = _own_settings(token, joined.roster, directory, ports, host, local_host)
    return replace(joined, settings=joined.settings | own)


def _joining_key(token: JoinToken, directory: Path) -> Key:
    """Stored before the token is used: only the same key may present it again."""
    path = directory / JOINING_KEYS.replace("*", hashlib.sha256(token.text.encode()).hexdigest()[:16])
    make_directory(directory)
    try:
        return read_key(path.read_bytes(), str(path))
    except FileNotFoundError:
        if (directory / MEMBER_FILE).exists():
            raise Refused(
                f"{directory}: holds a member's certificate already; to join anew, run `lnnode remove NAME` "
                "on the backend and delete this directory"
            ) from None
    except OSError as error:
        raise Refused(f"{path}: {error.strerror}; run this as the user that began the join") from error
    key = new_key()
    write_private(path, key_pem(key))
    return key


def _join_at(token: JoinToken, request: JoinRequest, source: str, address: str) -> tuple[JoinResponse, str]:
    """The secret is sent only to a backend whose certificate is of a CA that the token pins."""
    unverified = _context()
    unverified.verify_mode = ssl.CERT_NONE
    try:
        offered = read_authorities(_exchange(address, unverified, "/ca", None)[0], f"{address}/ca")
    except JoinEndpointUnreachable:
        raise
    except Refused as error:
        raise JoinEndpointUnreachable(f"{address}: is no join endpoint") from error
    pinned = [each for each in offered if fingerprint(each) in token.ca]
    if not pinned:
        raise JoinEndpointUnreachable(
            f"{address}: its CA is not the one in the token: it is another node, or the CA was rotated, "
            "which takes a new token"
        )
    context = _context()
    context.load_verify_locations(cadata=b"".join(map(pem_of, pinned)).decode())
    answer, local_host = _exchange(address, context, "/join", request, source)
    return _decode_answer(answer, JoinResponse, address), local_host


def _own_settings(
    token: JoinToken, roster: Roster, directory: Path, ports: MemberPorts, host: str, local_host: str
) -> dict[str, Any]:
    """The new member's host settings. Only the peer port listens on all interfaces."""
    bound = host if _is_ip(host) and not ipaddress.ip_address(host).is_global else local_host
    cluster = {"directory": str(directory.absolute())}
    settings: dict[str, Any] = {"cluster": cluster}
    for field in ("proxy_listen", "link", "admin"):
        if port := getattr(ports, field):
            settings[field] = join_address(bound, port)
    if token.role == "frontend":
        settings["listen"] = join_address("::" if ":" in bound else "0.0.0.0", ports.listen)  # noqa: S104 - for peers
    if token.role == "tower":
        settings["listen"] = join_address(bound, ports.tower)
    if token.role == "standby":
        own = next(each for each in roster.backends if each.name == roster.name)
        cluster |= {"listen": join_address(bound, ports.join), "host": split_address(own.join)[1]}
    return settings


def _is_ip(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def sync(directory: Path) -> Roster:
    """Ask the leader whether this member is admitted; changes nothing. Raises Refused."""
    addresses = [each.join for each in required_roster(directory).backends]
    return _first_answer(addresses, partial(_call, directory, "/sync", MemberSyncRequest(probe=True), Roster))


def move(directory: Path, request: MoveRequest | None, source: str = "") -> tuple[Roster, str]:
    """Register a new address; with None, only ask. Also returns our address in that call. Raises Refused."""
    path, body = ("/move", request) if request else ("/sync", MemberSyncRequest(probe=True))

    def ask(address: str) -> tuple[Roster, str]:
        answer, local_host = _exchange(address, _member_context(directory), path, body, source)
        return _decode_answer(answer, Roster, address), local_host

    return _first_answer([each.join for each in required_roster(directory).backends], ask)


def sync_and_renew(directory: Path, report: MemberSyncRequest, address: str) -> Roster:
    """Report to this backend, store its roster, and renew the certificate if asked to. Raises Refused."""
    path = directory / AUTHORITY_FILE
    try:
        trusts = tuple(map(fingerprint, read_authorities(path.read_bytes(), str(path))))
    except OSError as error:
        raise Refused(f"{path}: {error.strerror}; let this user read it, or join again") from error
    roster = _call(directory, "/sync", replace(report, trusts=trusts), Roster, address)
    keep_roster(directory, roster)
    for key_file in directory.glob(JOINING_KEYS):
        key_file.unlink(missing_ok=True)
    if roster.renew:
        key = new_key()
        renewed = _call(directory, "/renew", RenewRequest(signing_request(key)), RenewResponse, address)
        keep_member(directory, key, renewed.certificate.encode())
    return roster


def fetch_backup(directory: Path, address: str) -> None:
    """Store the leader's static channel backup. Raises Refused."""
    keep_backup(directory, _call(directory, "/backup", {}, EncryptedBackup, address))


def frontend_backends(config: FrontendConfig) -> tuple[str, ...]:
    """The link addresses that a frontend tries. Raises Refused."""
    if not config.cluster.is_managed:
        return config.backends
    return links_of(config, required_roster(config.cluster.path))


def links_of(config: FrontendConfig, roster: Roster) -> tuple[str, ...]:
    """The backends' link addresses: the configured ones first, then the roster's."""
    named = () if config.backend == FrontendConfig().backend else config.backends
    return tuple(dict.fromkeys((*named, *(each.link for each in roster.backends if each.link))))


def _first_answer(addresses: Iterable[str], ask: Callable[[str], T]) -> T:
    failures, answered = [], None
    for address in addresses:
        try:
            return ask(address)
        except JoinEndpointUnreachable as error:
            failures.append(str(error))
            answered = error if error.is_port_open else answered
    if answered is not None:
        raise answered
    raise JoinEndpointUnreachable(
        f"no backend answers ({'; '.join(failures)}); check that one runs, and the firewall"
    )


def _context() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # certificates name members, and only a backend's is valid for a server
    return context


def _call(directory: Path, path: str, request: object, kind: type[T], address: str) -> T:
    return _decode_answer(_exchange(address, _member_context(directory), path, request)[0], kind, address)


def _member_context(directory: Path) -> ssl.SSLContext:
    context = _context()
    try:
        context.load_verify_locations(directory / AUTHORITY_FILE)
        context.load_cert_chain(directory / MEMBER_FILE)
    except OSError as error:
        raise Refused(f"cluster.directory: {directory}: {explain(error)}; run `lnnode join TOKEN`") from error
    return context


def _exchange(
    address: str, context: ssl.SSLContext, path: str, request: object, source: str = ""
) -> tuple[bytes, str]:
    """Make one request. Returns the response body and our local IP address."""
    _, host, port = split_address(address)
    try:
        connection = http.client.HTTPSConnection(
            host,
            port,
            timeout=CONNECT_TIMEOUT_S,
            source_address=(source, 0) if source else None,
            context=context,
        )
        try:
            connection.connect()
            local_host = connection.sock.getsockname()[0]
            connection.sock.settimeout(ANSWER_TIMEOUT_S)
            body = None if request is None else msgspec.json.encode(request)
            connection.request("GET" if body is None else "POST", path, body)
            response = connection.getresponse()
            answer = response.read(MAX_BACKUP_BYTES if path == "/backup" else MAX_ANSWER_BYTES)
        finally:
            connection.close()
    except (OSError, ValueError, http.client.HTTPException) as error:
        raise JoinEndpointUnreachable(f"{address}: {explain(error)}") from error
    if response.status == http.HTTPStatus.OK:
        return answer, local_host
    failure = _decode_answer(answer, _ErrorResponse, address)
    if response.status == http.HTTPStatus.SERVICE_UNAVAILABLE and context.verify_mode != ssl.CERT_NONE:
        raise JoinEndpointUnreachable(f"{address}: {failure.error}", error_code=ErrorCode.parse(failure.code))
    raise Refused(failure.error, error_code=ErrorCode.parse(failure.code))


def _decode_answer(answer: bytes, kind: type[T], address: str) -> T:
    try:
        return msgspec.json.decode(answer, type=kind)
    except msgspec.MsgspecError as error:
        raise JoinEndpointUnreachable(f"{address}: is no join endpoint") from error
