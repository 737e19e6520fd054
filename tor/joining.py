"""lntor's membership of a node's cluster: it joins with a token, and then authenticates by certificate.

The client side of the backend's join endpoint; blocking. The files are those that every member keeps.
"""

import base64
import contextlib
import hashlib
import http.client
import ssl
from importlib import metadata
from pathlib import Path
from typing import Annotated, TypeVar

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from msgspec import Meta, Struct

from node.rpc.clocks import SET_THE_CLOCK, is_about_dates
from tor.backend import MAX_SAID, STEPS, TIMEOUT_S, AnnounceResponse
from tor.config import MAX_APIS, split_address
from tor.errors import PermanentError, TransientError
from tor.keyfile import write_atomically

T = TypeVar("T")

TOKEN_PREFIX = "lnjoin1."  # noqa: S105 - what every token begins with
MEMBER_FILE, AUTHORITY_FILE, ROSTER_FILE = "member.pem", "authority.pem", "cluster.json"
JOINING_FILE = "joining.key"
FILES = (AUTHORITY_FILE, ROSTER_FILE, MEMBER_FILE)
MAX_ANSWER = 1 << 20  # bytes
LIMIT_S = STEPS * TIMEOUT_S * MAX_APIS  # of one call, tried at every backend
NEW_TOKEN = "run `lnnode token --role tor` on the backend"  # noqa: S105 - a remedy


class LntorJoinToken(Struct, frozen=True):
    """`ca`: SHA-256 fingerprints of the CA certificates that may vouch for `backends`."""

    role: str
    secret: str
    ca: Annotated[tuple[str, ...], Meta(min_length=1)]
    backends: Annotated[tuple[str, ...], Meta(min_length=1)]


class RosterBackend(Struct, frozen=True):
    join: str = ""


class RosterFrontend(Struct, frozen=True):
    name: str
    listen: str = ""
    proxy_listen: str = ""
    admin: str = ""


class LntorRoster(Struct, frozen=True):
    """The leader's list of backends and frontends, as lntor reads it."""

    name: str
    node_id: Annotated[str, Meta(pattern=r"^0[23][0-9a-f]{64}\Z")]
    authority: str
    backends: tuple[RosterBackend, ...]
    frontends: tuple[RosterFrontend, ...] = ()
    renew: bool = False


class _CertificateResponse(Struct, frozen=True):
    certificate: str


class _JoinResponse(_CertificateResponse, frozen=True):
    roster: LntorRoster


class _AnnouncedResponse(Struct, frozen=True):
    announced: bool


class _ErrorBody(Struct, frozen=True):
    error: str


def parse_token(text: str) -> LntorJoinToken:
    """No message shows the token."""
    bare = "".join(text.split()).strip("'\"`")
    body = bare.removeprefix(TOKEN_PREFIX)
    try:
        token = msgspec.json.decode(
            base64.urlsafe_b64decode(body + "=" * (-len(body) % 4)), type=LntorJoinToken
        )
    except (ValueError, msgspec.DecodeError):
        token = None
    if token is None or body == bare:
        raise PermanentError(
            f"TOKEN: is not a whole join token, which begins with {TOKEN_PREFIX}; {NEW_TOKEN}"
        )
    if token.role != "tor":
        raise PermanentError(
            f"TOKEN: is for a {token.role:.20}, so use it with `lnnode join`; for Tor, {NEW_TOKEN}"
        )
    return token


class MembershipClient:
    """The membership whose files are in `directory`. Mutable: it remembers which backend answered last."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._leader = ""
        self._version = _release()

    @property
    def has_joined(self) -> bool:
        return (self.directory / MEMBER_FILE).exists()

    def roster(self) -> LntorRoster:
        """The last one received, so that the service starts while no backend runs."""
        path = self.directory / ROSTER_FILE
        try:
            return msgspec.json.decode(self._read(ROSTER_FILE), type=LntorRoster)
        except msgspec.DecodeError as error:
            raise PermanentError(
                f"{path}: is damaged ({error}); run `lntor init` with a new token"
            ) from error

    def trusts(self) -> list[str]:
        return list(_by_fingerprint(self._read(AUTHORITY_FILE)))

    def join(self, token: LntorJoinToken, name: str, metrics_port: int = 0) -> LntorRoster:
        """Uses the token up. Files of an earlier membership are replaced only once the backend has agreed."""
        key = self._joining_key()
        body = {"secret": token.secret, "role": "tor", "name": name, "csr": _signing_request(key)}
        said = []
        for address in token.backends[:MAX_APIS]:
            try:
                context = _context(_pinned(address, token))
                joined = _post(
                    address, context, "join", body | {"ports": {"admin": metrics_port}}, _JoinResponse
                )
            except TransientError as error:
                if is_about_dates(error.__cause__):  # the backend answers, so the firewall is not the cause
                    raise
                said.append(str(error))
                continue
            self._store(joined.roster)
            self._write(MEMBER_FILE, _pem(key) + joined.certificate.encode())
            (self.directory / JOINING_FILE).unlink()
            return joined.roster
        raise TransientError(
            f"{'; '.join(said)}; check that the backend runs, and that its firewall lets this host in"
        )

    def _joining_key(self) -> ec.EllipticCurvePrivateKey:
        """Kept before it is used: if the answer is lost, the backend repeats it for the same token and key."""
        with contextlib.suppress(PermanentError, ValueError):
            kept = serialization.load_pem_private_key(self._read(JOINING_FILE), None)
            if isinstance(kept, ec.EllipticCurvePrivateKey):
                return kept
        key = ec.generate_private_key(ec.SECP256R1())
        self._write(JOINING_FILE, _pem(key))
        return key

    def ask(self) -> LntorRoster:
        """Fetch the leader's roster. Nothing is written, and the leader does not count it as a sign of life."""
        return self._call("sync", {"trusts": self.trusts(), "probe": True}, LntorRoster)

    def sync(self, trouble: str = "") -> LntorRoster:
        """Follow the leader's roster, and renew the certificate when it says so. `trouble`: why we serve no peer."""
        roster = self._call(
            "sync", {"trusts": self.trusts(), "version": self._version, "trouble": trouble}, LntorRoster
        )
        self._store(roster)
        if roster.renew:
            key = ec.generate_private_key(ec.SECP256R1())
            issued = self._call("renew", {"csr": _signing_request(key)}, _CertificateResponse)
            self._write(MEMBER_FILE, _pem(key) + issued.certificate.encode())
        return roster

    def tell(self, address: str, *, announce: bool) -> AnnounceResponse:
        answer = self._call("onion_address", {"address": address, "announce": announce}, _AnnouncedResponse)
        return AnnounceResponse(self._leader, answer.announced)

    def _call(self, name: str, body: object, kind: type[T]) -> T:
        """At whichever backend leads: a standby does not listen."""
        context = _context(self._read(AUTHORITY_FILE).decode(errors="replace"))
        path = self.directory / MEMBER_FILE
        try:
            context.load_cert_chain(path)
        except OSError as error:
            raise PermanentError(f"{path}: {error.strerror}; run `lntor init` with a new token") from error
        addresses = [each.join for each in self.roster().backends if each.join]
        said = []
        for address in sorted(addresses, key=lambda each: each != self._leader)[:MAX_APIS]:
            try:
                answer = _post(address, context, name, body, kind)
            except TransientError as error:
                said.append(str(error))
            else:
                self._leader = address
                return answer
        raise TransientError("; ".join(said) or "no backend is known")

    def _store(self, roster: LntorRoster) -> None:
        if not _by_fingerprint(roster.authority.encode()):
            raise PermanentError("the backend sent no CA certificate; the previous one stays in use")
        for name, data in (
            (AUTHORITY_FILE, roster.authority.encode()),
            (ROSTER_FILE, msgspec.json.encode(roster)),
        ):
            if not (self.directory / name).exists() or self._read(name) != data:
                self._write(name, data)

    def _write(self, name: str, data: bytes) -> None:
        write_atomically(self.directory / name, data, 0o600)

    def _read(self, name: str) -> bytes:
        path = self.directory / name
        try:
            return path.read_bytes()
        except OSError as error:
            remedy = (
                "run lntor as Tor's user" if isinstance(error, PermissionError) else "run `lntor init TOKEN`"
            )
            raise PermanentError(f"cluster.directory: {path}: {error.strerror}; {remedy}") from error


def _release() -> str:
    try:
        return metadata.version("lnsim")
    except metadata.PackageNotFoundError:
        return ""


def _signing_request(key: ec.EllipticCurvePrivateKey) -> str:
    """The backend chooses the subject."""
    request = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).sign(key, hashes.SHA256())
    return request.public_bytes(serialization.Encoding.PEM).decode()


def _pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def _by_fingerprint(bundle: bytes) -> dict[str, str]:
    try:
        certificates = x509.load_pem_x509_certificates(bundle)
    except ValueError:
        return {}
    ders = (each.public_bytes(serialization.Encoding.DER) for each in certificates)
    return {hashlib.sha256(der).hexdigest(): ssl.DER_cert_to_PEM_cert(der) for der in ders}


def _pinned(address: str, token: LntorJoinToken) -> str:
    """Fetch the server's CA certificates, and return those that the token pins. No secret is sent."""
    _, bundle = _request(address, _context(None), "GET", "ca", None)
    pinned = "".join(pem for fingerprint, pem in _by_fingerprint(bundle).items() if fingerprint in token.ca)
    if not pinned:
        raise TransientError(
            f"{address}: does not have the token's CA: it is another node, or the CA was rotated"
        )
    return pinned


def _context(authority: str | None) -> ssl.SSLContext:
    """None: the server is not verified."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # certificates name members, and only a backend's is valid for a server
    if authority is None:
        context.verify_mode = ssl.CERT_NONE
        return context
    try:
        context.load_verify_locations(cadata=authority)
    except (ssl.SSLError, ValueError, TypeError) as error:
        raise PermanentError(
            f"{AUTHORITY_FILE}: holds no certificate; run `lntor init` with a new token"
        ) from error
    return context


def _post(address: str, context: ssl.SSLContext, name: str, body: object, kind: type[T]) -> T:
    status, raw = _request(address, context, "POST", name, msgspec.json.encode(body))
    try:
        if status == http.HTTPStatus.OK:
            return msgspec.json.decode(raw, type=kind)
        said = _printable(msgspec.json.decode(raw, type=_ErrorBody).error)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise TransientError(f"{address}: unexpected answer to {name} (status {status})") from error
    may_pass = status >= http.HTTPStatus.INTERNAL_SERVER_ERROR
    raise (TransientError if may_pass else PermanentError)(f"{address}: {said}")


def _request(
    address: str, context: ssl.SSLContext, method: str, name: str, body: bytes | None
) -> tuple[int, bytes]:
    host, port = split_address(address, "a backend's address")
    connection = http.client.HTTPSConnection(host, port, timeout=TIMEOUT_S, context=context)
    try:
        connection.request(method, f"/{name}", body, {"Content-Type": "application/json"})
        response = connection.getresponse()
        return response.status, response.read(MAX_ANSWER)
    except ssl.SSLError as error:
        why = (error.reason or "closed").lower().replace("_", " ")
        hint = f"; {SET_THE_CLOCK}" if is_about_dates(error) else ""
        raise TransientError(f"{address}: TLS failed ({why}){hint}") from error
    except (OSError, ValueError, http.client.HTTPException) as error:
        raise TransientError(f"{address}: no answer ({getattr(error, 'strerror', None) or error})") from error
    finally:
        connection.close()


def _printable(text: str) -> str:
    return "".join(each if each.isprintable() else " " for each in text[:MAX_SAID])
