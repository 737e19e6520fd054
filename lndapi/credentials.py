"""Creates the TLS certificate and the default macaroons, at the paths where LND has them."""

import datetime as dt
import ipaddress
import socket
from collections.abc import Sequence
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from lndapi.bakery import MacaroonBakery
from node.errors import Refused
from node.runtime.private_files import write_private

CERTIFICATE_DAYS = 3_650  # clients keep a copy, so a new one would lock them all out
VALID_FROM = dt.datetime(2000, 1, 1, tzinfo=dt.UTC)  # a date from a wrong clock would lock every client out


class CredentialFiles:
    """`directory` is laid out as LND's: tls.cert, and the macaroons in a subdirectory per network."""

    def __init__(self, directory: Path, network: str) -> None:
        """Raises Refused."""
        self.certificate = directory / "tls.cert"
        self.key = directory / "tls.key"
        self.macaroons = directory / "data" / "chain" / "bitcoin" / network
        if (directory / "data" / "graph").exists() or (self.macaroons / "wallet.db").exists():
            raise Refused(f"directory: {directory} belongs to a real LND; name another")

    def fill(self, names: Sequence[str], now: dt.datetime) -> MacaroonBakery:
        """Makes what is missing. Raises Refused."""
        try:
            self.macaroons.mkdir(parents=True, exist_ok=True, mode=0o700)
            if not self.certificate.exists() or not self.key.exists():
                self._make_certificate(names, now)
            return MacaroonBakery(self.macaroons)
        except OSError as error:
            raise Refused(f"{error.filename}: {error.strerror}; name a directory that is ours") from error

    def _make_certificate(self, names: Sequence[str], now: dt.datetime) -> None:
        key = ec.generate_private_key(ec.SECP256R1())
        certificate = _certificate(key, ["localhost", socket.gethostname(), "127.0.0.1", "::1", *names], now)
        form = serialization.PrivateFormat.PKCS8
        write_private(
            self.key, key.private_bytes(serialization.Encoding.PEM, form, serialization.NoEncryption())
        )
        write_private(self.certificate, certificate.public_bytes(serialization.Encoding.PEM))
        self.certificate.chmod(0o644)


def _certificate(key: ec.EllipticCurvePrivateKey, names: list[str], now: dt.datetime) -> x509.Certificate:
    """A self-signed certificate that is also a CA, since clients use this file as their trust root."""
    name = x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, "lnnode, speaking LND's API")])
    public = key.public_key()
    usage = dict.fromkeys(("digital_signature", "key_encipherment", "key_cert_sign"), True)
    others = (
        "content_commitment",
        "data_encipherment",
        "key_agreement",
        "crl_sign",
        "encipher_only",
        "decipher_only",
    )
    return (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(public)
        .serial_number(x509.random_serial_number())
        .not_valid_before(min(now, VALID_FROM))
        .not_valid_after(now + dt.timedelta(days=CERTIFICATE_DAYS))
        .add_extension(x509.SubjectAlternativeName([*map(_named, dict.fromkeys(names))]), critical=False)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(x509.KeyUsage(**usage, **dict.fromkeys(others, False)), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(public), critical=False)
        .sign(key, hashes.SHA256())
    )


def _named(name: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(name))
    except ValueError:
        return x509.DNSName(name)
