"""Issues, revokes and reads the X.509 certificates that name each cluster member and its role.

Each member has its own certificate from a private CA, and can be revoked separately. The simple alternative,
one self-signed certificate for all, names no member: its holder may claim to be any.
"""

import datetime as dt
import re
import secrets
from collections.abc import Sequence
from enum import Enum

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from msgspec import Struct

from node.errors import Invalid, Refused

ORGANIZATION = "lnnode"
CLOCK_SKEW = dt.timedelta(hours=1)  # a new certificate is good on hosts whose clocks are a little behind
MAX_NAME = 64  # characters, X.520's limit for a common name
Key = ec.EllipticCurvePrivateKey
PublicKey = ec.EllipticCurvePublicKey
REVOCATION_LIST = re.compile(rb"-----BEGIN X509 CRL-----.*?-----END X509 CRL-----", re.DOTALL)

USAGES = {
    "backend": (ExtendedKeyUsageOID.SERVER_AUTH,),
    "frontend": (ExtendedKeyUsageOID.CLIENT_AUTH,),
    "balancer": (ExtendedKeyUsageOID.CLIENT_AUTH,),
    "tor": (ExtendedKeyUsageOID.CLIENT_AUTH,),
    "tower": (ExtendedKeyUsageOID.CLIENT_AUTH,),
    "shared": (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH),
}


class MemberRole(Enum):
    BACKEND = "backend"
    FRONTEND = "frontend"
    SHARED = "shared"
    TOR = "tor"
    BALANCER = "balancer"
    TOWER = "tower"


class MemberIdentity(Struct, frozen=True):
    """The name, role, serial number and validity in a member's certificate."""

    name: str
    role: MemberRole
    serial: int
    issuer: str = ""  # the subject of its CA
    issued_s: int = 0
    expires_s: int = 0

    def speaks_for(self, name: str) -> bool:
        """Whether a frontend may use this id: that of its certificate, unless the certificate is shared."""
        return self.role is MemberRole.SHARED or name == self.name


class IssuedCertificate(Struct, frozen=True):
    """A certificate and its key, as PEM files hold them."""

    certificate: bytes
    key: bytes


def new_authority(now: dt.datetime, days: int, *, valid_from: dt.datetime | None = None) -> IssuedCertificate:
    key = new_key()
    # OpenSSL finds an issuer by its name, and during a rotation two CAs are trusted.
    name = _subject(f"authority {secrets.token_hex(8)}", "authority")
    builder = _builder(name, name, key.public_key(), now, days, valid_from=valid_from).add_extension(
        x509.BasicConstraints(ca=True, path_length=0), critical=True
    )
    return _sign_certificate(builder.add_extension(_key_usage(authority=True), critical=True), key, key)


def new_shared(now: dt.datetime, days: int) -> IssuedCertificate:
    """A self-signed certificate that all members share."""
    key = new_key()
    name = _subject("shared", MemberRole.SHARED.value)
    return _sign_certificate(
        _leaf(_builder(name, name, key.public_key(), now, days), MemberRole.SHARED), key, key
    )


def issue(
    authority: IssuedCertificate, name: str, role: MemberRole, now: dt.datetime, days: int
) -> IssuedCertificate:
    """A member's certificate. Raises Refused for a name that no certificate can carry."""
    if not 1 <= len(name) <= MAX_NAME or not name.isprintable() or set(name) & set("/\\ "):
        raise Refused(
            f'"{name}" is not a valid member name; use 1 to {MAX_NAME} letters, no spaces, no slashes'
        )
    key = new_key()
    return IssuedCertificate(certify(authority, key.public_key(), name, role, now, days), key_pem(key))


def certify(
    authority: IssuedCertificate,
    key: PublicKey,
    name: str,
    role: MemberRole,
    now: dt.datetime,
    days: int,
    serial: int | None = None,
    *,
    calls_leader: bool = False,
    valid_from: dt.datetime | None = None,
) -> bytes:
    """A certificate for a key that stays with its owner. `calls_leader`: a backend is a TLS client too."""
    issuer = read_certificate(authority.certificate, "the authority")
    signer = read_key(authority.key, "the authority's key")
    builder = _leaf(
        _builder(_subject(name, role.value), issuer.subject, key, now, days, serial, valid_from),
        role,
        is_client=calls_leader,
    )
    identifier = x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key())
    return pem_of(builder.add_extension(identifier, critical=False).sign(signer, hashes.SHA256()))


def new_key() -> Key:
    return ec.generate_private_key(ec.SECP256R1())


def key_pem(key: Key) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def pem_of(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(serialization.Encoding.PEM)


def fingerprint(certificate: x509.Certificate) -> str:
    return certificate.fingerprint(hashes.SHA256()).hex()


def signing_request(key: Key) -> str:
    """A CSR that only proves possession of the key: the backend decides name and role."""
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM).decode()


def requested_key(csr: str) -> PublicKey:
    """Raises Invalid."""
    try:
        request = x509.load_pem_x509_csr(csr.encode())
        key, is_signed = request.public_key(), request.is_signature_valid
    except (ValueError, UnsupportedAlgorithm, x509.InvalidVersion) as error:
        raise Invalid("csr: is not a certificate signing request in PEM") from error
    if not is_signed or not isinstance(key, PublicKey) or not isinstance(key.curve, ec.SECP256R1):
        raise Invalid("csr: must be for a P-256 key, and signed by it")
    return key


def revocations(authority: IssuedCertificate, serials: dict[int, dt.datetime], now: dt.datetime) -> bytes:
    """A signed certificate revocation list (CRL) of these serial numbers."""
    issuer = read_certificate(authority.certificate, "the authority")
    builder = (
        x509.CertificateRevocationListBuilder()
        .issuer_name(issuer.subject)
        .last_update(now)
        .next_update(issuer.not_valid_after_utc)  # it is in force until there is a newer one
    )
    for serial, since in sorted(serials.items()):
        entry = x509.RevokedCertificateBuilder().serial_number(serial).revocation_date(since).build()
        builder = builder.add_revoked_certificate(entry)
    signed = builder.sign(read_key(authority.key, "the authority's key"), hashes.SHA256())
    return signed.public_bytes(serialization.Encoding.PEM)


def member_of(certificate: x509.Certificate) -> MemberIdentity:
    """Raises Refused for a certificate that is not in our format."""
    subject = certificate.subject
    names = [str(each.value) for each in subject.get_attributes_for_oid(NameOID.COMMON_NAME)]
    roles = [str(each.value) for each in subject.get_attributes_for_oid(NameOID.ORGANIZATIONAL_UNIT_NAME)]
    if len(names) != 1 or len(roles) != 1 or roles[0] not in USAGES:
        raise Refused("the certificate names no member and no role; `lnnode certs issue` makes one that does")
    return MemberIdentity(
        names[0],
        MemberRole(roles[0]),
        certificate.serial_number,
        certificate.issuer.rfc4514_string(),
        issued_s=int((certificate.not_valid_before_utc + CLOCK_SKEW).timestamp()),
        expires_s=int(certificate.not_valid_after_utc.timestamp()),
    )


def read_certificate(pem: bytes, what: str) -> x509.Certificate:
    """Raises Refused."""
    try:
        return x509.load_pem_x509_certificate(pem)
    except ValueError as error:
        raise Refused(f"{what}: holds no certificate in PEM; `lnnode certs` makes them") from error


def read_key(pem: bytes, what: str) -> Key:
    """Raises Refused."""
    try:
        key = serialization.load_pem_private_key(pem, None)
    except (ValueError, TypeError) as error:
        raise Refused(f"{what}: holds no private key in PEM without a password") from error
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise Refused(f"{what}: is not an elliptic curve key; `lnnode certs` makes them")
    return key


def read_authorities(pem: bytes, what: str) -> list[x509.Certificate]:
    """Every CA in a file: two during a rotation. Raises Refused."""
    try:
        found = x509.load_pem_x509_certificates(pem)
    except ValueError as error:
        raise Refused(f"{what}: holds no certificate in PEM; `lnnode certs` makes them") from error
    if not all(isinstance(each.public_key(), PublicKey) for each in found):
        raise Refused(f"{what}: is not a CA certificate from `lnnode certs`")
    return found


def read_revocations(
    pem: bytes, authority: x509.Certificate | Sequence[x509.Certificate], what: str
) -> dict[int, dt.datetime]:
    """The revoked serial numbers and their dates, from all CRLs in the file. Raises Refused if no given CA
    signed one.
    """
    try:
        lists = [x509.load_pem_x509_crl(each) for each in REVOCATION_LIST.findall(pem)]
    except ValueError:
        lists = []
    if not lists or len(lists) != pem.count(b"-----BEGIN"):
        raise Refused(f"{what}: holds no revocation list in PEM; `lnnode certs init` makes one")
    keys = [each.public_key() for each in (authority if isinstance(authority, Sequence) else [authority])]
    for listed in lists:
        if not any(isinstance(key, PublicKey) and listed.is_signature_valid(key) for key in keys):
            raise Refused(
                f"{what}: is not signed by the CA; copy revoked.pem from the directory of `lnnode certs`"
            )
    return {each.serial_number: each.revocation_date_utc for listed in lists for each in listed}


def _subject(name: str, role: str) -> x509.Name:
    return x509.Name(
        [
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, ORGANIZATION),
            x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, role),
            x509.NameAttribute(NameOID.COMMON_NAME, name),
        ]
    )


def _builder(
    subject: x509.Name,
    issuer: x509.Name,
    key: PublicKey,
    now: dt.datetime,
    days: int,
    serial: int | None = None,
    valid_from: dt.datetime | None = None,
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(serial or x509.random_serial_number())
        .not_valid_before(min(now - CLOCK_SKEW, valid_from or now))
        .not_valid_after(now + dt.timedelta(days=days))
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )


def _leaf(
    builder: x509.CertificateBuilder, role: MemberRole, *, is_client: bool = False
) -> x509.CertificateBuilder:
    usages = dict.fromkeys((*USAGES[role.value], *(USAGES["frontend"] if is_client else ())))
    return (
        builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(authority=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(usages), critical=True)
    )


def _key_usage(*, authority: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=authority,
        crl_sign=authority,
        encipher_only=False,
        decipher_only=False,
    )


def _sign_certificate(builder: x509.CertificateBuilder, key: Key, signer: Key) -> IssuedCertificate:
    return IssuedCertificate(pem_of(builder.sign(signer, hashes.SHA256())), key_pem(key))
