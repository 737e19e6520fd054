"""The files that clients are given: made once, nobody else's, and made anew when the operator removes them."""

import datetime as dt
import ssl

import pytest
from cryptography import x509

from lndapi.credentials import CredentialFiles
from lndapi.errors import LndError
from lndapi.macaroon import CaveatContext
from lndapi.permissions import ROLES
from node.errors import Refused

NOW = dt.datetime(2027, 1, 1, tzinfo=dt.UTC)
ANYBODY = CaveatContext(0.0, "")


def macaroons(ring):
    return {role: (ring.macaroons / f"{role}.macaroon").read_bytes() for role in ROLES}


def test_credentials_stay_the_same_until_the_root_key_is_deleted(tmp_path):
    ring = CredentialFiles(tmp_path / "lnd", "regtest")
    bakery = ring.fill(["shop.example.org"], NOW)
    made, certificate = macaroons(ring), ring.certificate.read_bytes()
    assert {role: bakery.permissions(data, ANYBODY) for role, data in made.items()} == ROLES
    baked = bakery.bake(["info:read"], 7)
    assert ring.fill([], NOW).permissions(baked, ANYBODY) == {"info:read"}
    assert (macaroons(ring), ring.certificate.read_bytes()) == (made, certificate)

    (ring.macaroons / "macaroons.key").unlink()
    renewed = ring.fill([], NOW)
    for old in (made["admin"], baked):
        with pytest.raises(LndError, match="signature mismatch"):
            renewed.permissions(old, ANYBODY)
    assert renewed.permissions(macaroons(ring)["admin"], ANYBODY) == ROLES["admin"]


def test_secret_files_are_readable_only_by_their_owner(tmp_path):
    ring = CredentialFiles(tmp_path / "lnd", "regtest")
    ring.fill([], NOW).bake(["info:read"], 7)
    for path in (ring.key, *ring.macaroons.iterdir()):
        assert path.stat().st_mode & 0o077 == 0, path


def test_the_certificate_names_this_host_and_what_else_is_asked(tmp_path):
    ring = CredentialFiles(tmp_path / "lnd", "regtest")
    ring.fill(["shop.example.org", "192.0.2.7"], NOW)
    found = x509.load_pem_x509_certificate(ring.certificate.read_bytes())
    names = found.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert {"localhost", "shop.example.org"} <= set(names.get_values_for_type(x509.DNSName))
    assert {"127.0.0.1", "192.0.2.7"} <= {str(ip) for ip in names.get_values_for_type(x509.IPAddress)}
    assert ssl.create_default_context(cafile=ring.certificate).get_ca_certs()


def test_a_real_lnds_directory_is_left_alone(tmp_path):
    (tmp_path / "data" / "graph").mkdir(parents=True)
    with pytest.raises(Refused, match="belongs to a real LND"):
        CredentialFiles(tmp_path, "mainnet")
