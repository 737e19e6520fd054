"""Macaroons: nobody makes one, everybody may narrow one, and none is widened."""

import hmac

import pytest
from hypothesis import given
from hypothesis import strategies as st
from macaroon_caveats import narrowed

from lndapi import bakery as bakery_module
from lndapi.bakery import MacaroonBakery
from lndapi.errors import LndError
from lndapi.macaroon import CaveatContext, make, read, verify
from lndapi.permissions import ROLES
from lndapi.table import CALLS

KEY = b"k" * 32
ADMIN = make(KEY, b"admin")
NOW = CaveatContext(now_s=1_800_000_000.0, host="10.0.0.1")  # 2027-01-15


def opened(key, data, caller):
    try:
        verify(found := read(data), key, caller)
    except LndError:
        return None
    return found.name


def test_a_macaroon_verifies_only_with_its_root_key():
    assert opened(KEY, ADMIN, NOW) == b"admin"
    assert opened(b"x" * 32, ADMIN, NOW) is None
    assert opened(KEY, ADMIN.replace(b"admin", b"adm1n"), NOW) is None


@pytest.mark.parametrize(
    ("caveat", "holds"),
    [
        (b"time-before 2027-01-16T00:00:00.123456789Z", True),
        (b"time-before 2027-01-14T00:00:00Z", False),
        (b"time-before tomorrow", False),
        (b"ipaddr 10.0.0.1", True),
        (b"ipaddr 10.0.0.2", False),
        (b"ipaddr ::ffff:10.0.0.1", True),
        (b"ipaddr nowhere", False),
        (b"iprange 10.0.0.0/24", True),
        (b"iprange 10.0.1.0/24", False),
        (b"iprange ::/0", False),
        (b"time-before 2027-01-15T09:30:00+02:00", False),
        (b"time-before 2027-01-16T00:00:00", False),
        (b"only-on-sundays", False),
    ],
)
def test_a_macaroon_opens_only_if_its_caveat_holds(caveat, holds):
    assert (opened(KEY, narrowed(ADMIN, caveat), NOW) == b"admin") is holds


def test_every_caveat_counts():
    late = narrowed(narrowed(ADMIN, b"time-before 2027-01-14T00:00:00Z"), b"ipaddr 10.0.0.1")
    assert opened(KEY, late, NOW) is None


@given(st.binary(max_size=200))
def test_arbitrary_bytes_are_no_valid_macaroon(data):
    assert opened(KEY, data, NOW) is None
    assert opened(KEY, ADMIN[:1] + data, NOW) is None


@given(st.integers(6, len(ADMIN) - 1), st.integers(1, 255))
def test_a_modified_macaroon_is_rejected(at, change):
    """Anywhere after its location, which the format leaves unsigned."""
    data = bytearray(ADMIN)
    data[at] ^= change
    assert opened(KEY, bytes(data), NOW) is None


def test_macaroons_of_earlier_releases_keep_working(tmp_path):
    (tmp_path / "macaroons.key").write_bytes(KEY)
    for role, permissions in ROLES.items():
        name = role.encode()
        old = bytes([2, 2, len(name)]) + name + bytes([0, 0, 6, 32]) + hmac.digest(KEY, name, "sha256")
        assert MacaroonBakery(tmp_path).permissions(old, NOW) == permissions


def test_a_deleted_root_key_stays_deleted_and_its_id_gets_a_new_one(tmp_path):
    first = MacaroonBakery(tmp_path)
    revoked, kept = first.bake(["info:read"], 1), first.bake(["peers:read"], 2)
    assert (first.delete(1), first.delete(1)) == (True, False)
    restarted = MacaroonBakery(tmp_path)
    assert restarted.root_key_ids == [0, 2]
    restarted.bake(["info:read"], 1)
    with pytest.raises(LndError, match="signature mismatch"):
        restarted.permissions(revoked, NOW)
    assert restarted.permissions(kept, NOW) == {"peers:read"}
    with pytest.raises(LndError, match="cannot be deleted"):
        restarted.delete(0)


def test_permissions_cannot_be_changed(tmp_path):
    bakery = MacaroonBakery(tmp_path)
    with pytest.raises(LndError, match="signature mismatch"):
        bakery.permissions(bakery.bake(["onchain:read"], 0).replace(b"onchain", b"address"), NOW)


def test_one_macaroon_can_name_every_call_and_limits_are_stated(tmp_path, monkeypatch):
    monkeypatch.setattr(bakery_module, "MAX_ROOT_KEYS", 2)
    bakery, wanted = MacaroonBakery(tmp_path), {f"uri:{call.uri}" for call in CALLS}
    assert bakery.permissions(bakery.bake(wanted, 1), NOW) == wanted
    with pytest.raises(LndError, match="there are 2 root keys"):
        bakery.bake(wanted, 2)
    with pytest.raises(LndError, match=r"at most \d+ fit"):
        bakery.bake(["tea:" + "a" * 20_000], 0)


def test_only_the_state_service_needs_no_macaroon():
    assert {call.service for call in CALLS if not call.permissions} == {"lnrpc.State"}
