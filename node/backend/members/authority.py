"""The cluster's CA and its rotation. It is stored encrypted with the seed, so every backend can sign."""

import datetime as dt
from functools import cached_property
from typing import Literal

import msgspec
from cryptography import x509
from msgspec import Struct

from node.crypto.hashes import hkdf
from node.crypto.sealing import seal, unseal
from node.errors import Refused
from node.runtime.tls.certificates import IssuedCertificate, fingerprint, new_authority, read_certificate

AUTHORITY_DAYS = 3_650
# Of the CA and every certificate: a start date protects nothing here, and one from a wrong clock locks members out.
VALID_FROM = dt.datetime(2000, 1, 1, tzinfo=dt.UTC)
ROTATE_BEFORE_S = 365 * 86_400  # its expiry

Rotation = Literal["", "distributing", "reissuing"]


class ClusterCa(Struct, frozen=True, dict=True):
    """A rotation has two steps: all members learn to trust `incoming`; then it signs, until none needs `outgoing`."""

    signing: IssuedCertificate
    incoming: IssuedCertificate | None = None
    outgoing: bytes = b""  # its certificate; the key is dropped

    @property
    def rotation(self) -> Rotation:
        return "distributing" if self.incoming else "reissuing" if self.outgoing else ""

    @property
    def trusted(self) -> tuple[bytes, ...]:
        other = self.incoming.certificate if self.incoming else self.outgoing
        return (self.signing.certificate, other) if other else (self.signing.certificate,)

    @property
    def bundle(self) -> bytes:
        return b"".join(self.trusted)

    @cached_property
    def fingerprints(self) -> tuple[str, ...]:
        """The signing CA's first."""
        return tuple(fingerprint(read_certificate(each, "the CA")) for each in self.trusted)

    @cached_property
    def certificate(self) -> x509.Certificate:
        return read_certificate(self.signing.certificate, "the CA")

    @property
    def subject(self) -> str:
        return self.certificate.subject.rfc4514_string()

    @property
    def expires_s(self) -> int:
        return int(self.certificate.not_valid_after_utc.timestamp())

    def advanced(self) -> "ClusterCa":
        """After the present step of its rotation."""
        if self.incoming is None:
            return ClusterCa(self.signing)
        return ClusterCa(self.incoming, outgoing=self.signing.certificate)


def new_signer(now_s: float) -> IssuedCertificate:
    return new_authority(dt.datetime.fromtimestamp(now_s, dt.UTC), AUTHORITY_DAYS, valid_from=VALID_FROM)


def sealed(authority: ClusterCa, seed: bytes) -> bytes:
    return seal(_secret(seed), msgspec.json.encode(authority))


def unsealed(stored: bytes, seed: bytes) -> ClusterCa:
    """Raises Refused."""
    data = unseal(_secret(seed), stored)
    if data is None:
        raise Refused(
            "the CA in the database was not sealed with this seed; restore the seed or the database"
        )
    return msgspec.json.decode(data, type=ClusterCa)


def _secret(seed: bytes) -> bytes:
    return hkdf(seed, b"lnnode cluster authority")
