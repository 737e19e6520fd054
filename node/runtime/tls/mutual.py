"""Mutual TLS 1.3 for the link: loads and reloads certificates, and checks names, roles and revocations.

OpenSSL checks chain, dates and purpose; name, role and revocation are checked here, on both sides, before the
protocol behind the connection exists. Files are read again when they change, so that a revocation counts within a
second, also for a link that is up.
"""

import asyncio
import datetime as dt
import ssl
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Protocol

from cryptography import x509

from node.config.model import TlsConfig
from node.errors import Refused
from node.rpc.clocks import SET_THE_CLOCK, is_about_dates
from node.runtime import logs
from node.runtime.private_files import stamps
from node.runtime.tls.certificates import (
    MemberIdentity,
    MemberRole,
    member_of,
    read_authorities,
    read_certificate,
    read_key,
    read_revocations,
)

EXPIRES_SOON_DAYS = 30
DAY_S = 86_400
FORWARDING = "lnnode-api/1"  # by ALPN on the join port: a standby passes an API call on
OTHERS_RIGHTS = 0o077
UNREADABLE_LIST_GRACE_S = 60.0  # for links that are up: a list that is being copied must not cut them

log = logs.get("tls")
ProtocolFactory = Callable[[], asyncio.Protocol]


class TlsCredentials:
    """An immutable snapshot of the certificate, key and CA files."""

    def __init__(self, config: TlsConfig, role: MemberRole, now_s: float) -> None:
        """Raises Refused with file, field and remedy."""
        certificate = read_certificate(
            _read(config.certificate, "certificate"), _describe_setting(config, "certificate")
        )
        self.authorities = _authorities(config)
        key_path = _path(config.key)
        key = read_key(_read(config.key, "key"), _describe_setting(config, "key"))
        if key_path.stat().st_mode & OTHERS_RIGHTS:
            raise Refused(f"tls.key: {key_path}: others may read it; chmod 600 {key_path}")
        if key.public_key() != certificate.public_key():
            raise Refused(
                f"tls.key: {key_path}: does not fit tls.certificate {_path(config.certificate)}; "
                "name the two files that were issued together"
            )
        issuer = next((each for each in self.authorities if each.subject == certificate.issuer), None)
        issuer = issuer or self.authorities[0]
        _check_dates(certificate, now_s, _describe_setting(config, "certificate"))
        _check_dates(issuer, now_s, _describe_setting(config, "authority"))
        try:
            self.member = member_of(certificate)
        except Refused as error:
            raise Refused(f"{_describe_setting(config, 'certificate')}: {error}") from error
        if self.member.role not in (role, MemberRole.SHARED):
            raise Refused(
                f"{_describe_setting(config, 'certificate')}: is that of a {self.member.role.value}, this is a {role.value}; "
                f"`lnnode certs issue NAME --role {role.value}`"
            )
        self.expires = min(certificate.not_valid_after_utc, issuer.not_valid_after_utc)
        self.server = _context(ssl.PROTOCOL_TLS_SERVER, config, ssl.CERT_REQUIRED)
        self.public = _context(ssl.PROTOCOL_TLS_SERVER, config, ssl.CERT_OPTIONAL)
        self.public.set_alpn_protocols([FORWARDING])
        self.client = _context(ssl.PROTOCOL_TLS_CLIENT, config, ssl.CERT_REQUIRED)


def _context(protocol: Any, config: TlsConfig, verify_mode: ssl.VerifyMode) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # a certificate names a member, wherever it runs
    context.verify_mode = verify_mode
    try:
        context.load_cert_chain(_path(config.certificate), _path(config.key))
        context.load_verify_locations(_path(config.authority))
    except OSError as error:
        raise Refused(
            f"tls: {explain(error)}; check certificate, key and authority with openssl x509"
        ) from error
    return context


class MutualTls:
    """A process's TLS state: its credentials, reloaded when the files change, and its open connections."""

    def __init__(self, config: TlsConfig, role: MemberRole, now: Callable[[], float]) -> None:
        """Raises Refused."""
        self._config = config
        self._role = role
        self._now = now
        self._stamp = stamps(config.certificate, config.key, config.authority, config.revoked)
        self._material = TlsCredentials(config, role, now())
        self.revoked = _read_revoked(config, self._material.authorities)
        self.files_error = ""  # why the changed certificate, key or CA file is not in use
        self.crl_error = ""  # why the CRL is unusable; nobody is admitted meanwhile
        self.check_member: Callable[[MemberIdentity], None] = lambda _: (
            None
        )  # raises Refused for one that may not link
        self._list_read_s = now()
        self._warned_s = 0.0
        self._live: dict[asyncio.Transport, MemberIdentity] = {}
        self._warn_of_expiry()

    @property
    def member(self) -> MemberIdentity:
        return self._material.member

    @property
    def expires_s(self) -> float:
        """The earlier of the expiry times of its certificate and of the issuing CA."""
        return self._material.expires.timestamp()

    @property
    def server_context(self) -> ssl.SSLContext:
        return self._material.server

    @property
    def public_context(self) -> ssl.SSLContext:
        """For a port that also serves callers without a certificate."""
        return self._material.public

    @property
    def client_context(self) -> ssl.SSLContext:
        return self._material.client

    def admit(self, transport: asyncio.Transport) -> MemberIdentity:
        """The member at the other end. Raises Refused if OpenSSL accepted it and our own checks do not."""
        self._reread()
        member = peer_of(transport)
        if member is None:
            raise Refused("it showed no certificate")
        wanted = MemberRole.FRONTEND if self._role is MemberRole.BACKEND else MemberRole.BACKEND
        if member.role not in (wanted, MemberRole.SHARED):
            raise Refused(f'"{member.name}" is a {member.role.value}, not a {wanted.value}')
        if since := self.revoked.get(member.serial):
            raise Refused(
                f'"{member.name}", certificate {member.serial:x}, is revoked since {since:%Y-%m-%d}'
            )
        if self.crl_error:
            raise Refused(f'"{member.name}" may be revoked: {self.crl_error}')
        self.check_member(member)
        self._live[transport] = member
        return member

    def on_tick(self) -> None:
        """Reload changed files, and apply them to open connections too. Called once a second."""
        self._reread()
        self._warn_of_expiry()
        is_blind = bool(self.crl_error) and self._now() - self._list_read_s > UNREADABLE_LIST_GRACE_S
        self.cut(lambda member: is_blind or member.serial in self.revoked)

    def cut(self, is_revoked: Callable[[MemberIdentity], bool]) -> None:
        """End these members' links now."""
        for transport, member in list(self._live.items()):
            if transport.is_closing():
                del self._live[transport]
            elif is_revoked(member):
                log.error("link_revoked", member=member.name, serial=f"{member.serial:x}")
                del self._live[transport]
                transport.abort()

    def _reread(self) -> None:
        config = self._config
        stamp = stamps(config.certificate, config.key, config.authority, config.revoked)
        if not self.crl_error:
            self._list_read_s = self._now()
        before = (self.files_error, self.crl_error)
        if stamp == self._stamp and not any(before):
            return
        self._stamp = stamp
        self.files_error = self.crl_error = ""
        try:
            self._material = TlsCredentials(config, self._role, self._now())
        except Refused as error:  # half written, perhaps: what was read before stays in force
            self.files_error = str(error)
        try:  # even if our own certificate failed to load
            self.revoked |= _read_revoked(config, self._material.authorities)
        except Refused as error:
            self.crl_error = str(error)
        if self.files_error not in ("", before[0]):
            log.error("tls_files_unusable", error=self.files_error)
        if self.crl_error not in ("", before[1]):
            log.error("tls_files_unusable", error=self.crl_error, effect="no new link is admitted")
        if not self.files_error and not self.crl_error:
            log.info("tls_files_read", member=self.member.name, revoked=len(self.revoked))

    def _warn_of_expiry(self) -> None:
        """Log a warning once a day if the certificate expires soon."""
        now_s = self._now()
        days = int((self.expires_s - now_s) // DAY_S)
        if days < EXPIRES_SOON_DAYS and now_s - self._warned_s >= DAY_S:
            self._warned_s = now_s
            log.warning("certificate_expires_soon", member=self.member.name, days=days)


class TlsAuthenticator(Protocol):
    """Authenticates the clients of a TLS port."""

    @property
    def server_context(self) -> ssl.SSLContext: ...
    def admit(self, transport: asyncio.Transport) -> object:
        """Raises Refused."""
        ...


class CertificateCheckProtocol(asyncio.Protocol):
    """Checks the other end's certificate, and only then creates the application's protocol."""

    def __init__(self, tls: TlsAuthenticator, factory: ProtocolFactory) -> None:
        self._tls = tls
        self._factory = factory
        self.inner: asyncio.Protocol | None = None
        self.refused = ""

    def connection_made(self, transport: Any) -> None:
        try:
            self._tls.admit(transport)
        except Refused as error:
            self.refused = str(error)
            transport.abort()
            return
        self.inner = self._factory()
        transport.set_protocol(self.inner)
        self.inner.connection_made(transport)


def load(config: TlsConfig, role: MemberRole, now: Callable[[], float]) -> MutualTls | None:
    """None where nothing is configured. Raises Refused."""
    return MutualTls(config, role, now) if config.configured else None


def check(config: TlsConfig, role: MemberRole) -> None:
    """Raises Refused if a process with this configuration would not start, or could not link."""
    material = TlsCredentials(config, role, time.time())
    if since := _read_revoked(config, material.authorities).get(material.member.serial):
        raise Refused(
            f"{_describe_setting(config, 'certificate')}: is revoked since {since:%Y-%m-%d}; issue a new one"
        )
    certificate = read_certificate(
        _read(config.certificate, "certificate"), _describe_setting(config, "certificate")
    )
    if all(each.subject != certificate.issuer for each in material.authorities):
        raise Refused(
            f"{_describe_setting(config, 'certificate')}: was not issued by a CA in {_path(config.authority)}"
        )


def peer_of(transport: asyncio.Transport) -> MemberIdentity | None:
    """The member at the other end of a TLS connection; None where there is no TLS. Raises Refused."""
    link = transport.get_extra_info("ssl_object")
    raw = None if link is None else link.getpeercert(binary_form=True)
    return None if raw is None else member_of(x509.load_der_x509_certificate(raw))


def explain(error: BaseException) -> str:
    """What went wrong with a TLS handshake, in words."""
    hint = f"; {SET_THE_CLOCK}" if is_about_dates(error) else ""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate is invalid: {error.verify_message}{hint}"
    if isinstance(error, ssl.SSLError):
        return (error.reason or str(error)).lower().replace("_", " ") + hint
    return str(error) or type(error).__name__


def _authorities(config: TlsConfig) -> list[x509.Certificate]:
    return read_authorities(_read(config.authority, "authority"), _describe_setting(config, "authority"))


def _read_revoked(config: TlsConfig, authorities: list[x509.Certificate]) -> dict[int, dt.datetime]:
    if not config.revoked:
        return {}
    return read_revocations(
        _read(config.revoked, "revoked"), authorities, _describe_setting(config, "revoked")
    )


def _path(name: str) -> Path:
    return Path(name).expanduser()


def _describe_setting(config: TlsConfig, field: str) -> str:
    return f"tls.{field}: {_path(getattr(config, field))}"


def _read(name: str, field: str) -> bytes:
    try:
        return _path(name).read_bytes()
    except OSError as error:
        raise Refused(
            f"tls.{field}: {_path(name)}: {error.strerror}; `lnnode certs` makes the files, copy them here"
        ) from error


def _check_dates(certificate: x509.Certificate, now_s: float, what: str) -> None:
    now = dt.datetime.fromtimestamp(now_s, dt.UTC)
    if now > certificate.not_valid_after_utc:
        raise Refused(
            f"{what}: expired on {certificate.not_valid_after_utc:%Y-%m-%d}; issue a new one or join with a new token, unless this "
            f"host's clock is wrong: it shows {now:%Y-%m-%d}"
        )
    if now < certificate.not_valid_before_utc:
        raise Refused(
            f"{what}: begins on {certificate.not_valid_before_utc:%Y-%m-%d %H:%M}; check the clock, which "
            f"shows {now:%Y-%m-%d %H:%M} UTC"
        )
