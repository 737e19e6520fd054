"""No parameter of a PostgreSQL URL is ignored."""

import pytest

from node.errors import Refused
from node.runtime.postgres_url import hosts_of, is_verified

URL = "postgresql://lnnode:Zq81@db1,db2,db3/lnnode?"


@pytest.mark.parametrize("value", ["read-write", "primary", "any"])
def test_session_attributes_that_allow_a_primary_are_taken(value):
    assert hosts_of(f"{URL}target_session_attrs={value}") == hosts_of(URL)


@pytest.mark.parametrize(
    "query",
    [
        "target_session_attrs=read-only",
        "target_session_attrs=standby",
        "target_session_attrs=prefer-standby",
        "target_session_attrs=Zq81",
        "load_balance_hosts=Zq81",
    ],
)
def test_what_cannot_be_followed_is_refused_by_name(query):
    with pytest.raises(Refused, match=query.partition("=")[0]) as refusal:
        hosts_of(URL + query)
    assert "Zq81" not in str(refusal.value)


@pytest.mark.parametrize(("value", "orders"), [("random", 6), ("disable", 1)])
def test_load_balance_hosts_decides_the_order(value, orders):
    seen = {tuple(each["host"] for each in hosts_of(f"{URL}load_balance_hosts={value}")) for _ in range(300)}
    assert len(seen) == orders
    assert ("db1", "db2", "db3") in seen


@pytest.mark.parametrize(
    ("url", "environment", "verified"),
    [
        (URL, {}, False),
        (URL + "sslmode=require", {}, False),
        (URL + "sslmode=verify-ca", {"PGSSLMODE": "verify-full"}, False),
        (URL + "sslmode=verify-full", {}, True),
        (URL + "sslrootcert=system", {}, True),
        (URL, {"PGSSLMODE": "verify-full"}, True),
        ("postgresql://127.0.0.1,localhost,[::1],%2Frun%2Fpostgresql/lnnode", {}, True),
        ("postgresql://localhost,127.0.0.1.example/lnnode", {}, False),
        ("postgresql:///lnnode", {"PGHOST": "db1"}, False),
    ],
)
def test_a_server_on_another_host_must_prove_its_name(url, environment, verified):
    assert is_verified(url, environment) is verified
