"""One token admits many frontends and nothing else, and those that are gone leave by themselves."""

import asyncio

import pytest
from joined_cluster import refusal
from msgspec.structs import replace
from waiting import until

from node.backend.api.member_alarms import member_alarms
from node.backend.store.tables import MEMBERS
from node.errors import ErrorCode
from node.membership import joining

pytestmark = [pytest.mark.usefixtures("tls_leftovers"), pytest.mark.filterwarnings("ignore::ResourceWarning")]

SCOPE = {"max_members": 2, "subnet": "127.0.0.0/8"}
DAY_S = 86_400


def report(cluster, name: str):
    """One call of a member that runs."""
    return asyncio.to_thread(
        joining.sync_and_renew, cluster.directory / name, joining.MemberSyncRequest(), cluster.endpoint
    )


async def leave(cluster, *names: str) -> None:
    cluster.runtime.shift_s += 301
    await until(lambda: not set(names) & set(cluster.serials()))


async def test_of_hosts_that_race_only_the_limit_join_also_after_a_restart(cluster):
    token = await cluster.token(**SCOPE)
    results = await asyncio.gather(*(cluster.join(token, f"f{n}") for n in range(4)), return_exceptions=True)
    assert [each.error_code for each in results if isinstance(each, Exception)] == [
        ErrorCode.LIMIT_REACHED
    ] * 2
    assert not any(
        each.seed or "database" in each.settings for each in results if not isinstance(each, Exception)
    )
    await cluster.stop(cluster.leader)
    await cluster.start_backend()
    assert "limit of 2 members" in str(await refusal(cluster.join(token, "late")))
    (listed,) = (await cluster.api.members())["tokens"]
    await cluster.api.remove(name=listed["members"][0])
    await cluster.join(token, "late")


async def test_it_yields_no_other_role(on_postgres):
    token = await on_postgres.token(**SCOPE)
    for role in ("standby", "tor", "balancer"):
        refused = await refusal(on_postgres.join(replace(token, role=role), role))
        assert f"is for a frontend, not a {role}" in str(refused)
        assert "frontend tokens only" in str(await refusal(on_postgres.token(role, **SCOPE)))
    assert (await refusal(on_postgres.join(token, "main", "other"))).error_code is ErrorCode.NAME_TAKEN
    await on_postgres.join(token, "f1")
    assert set(on_postgres.serials()) == {"main", "f1"}


async def test_each_refusal_names_its_cause(cluster):
    for arguments, said in (
        ({"max_members": 2}, "subnet: is missing"),
        (SCOPE | {"max_members": 0}, "max_members: 0 is out of range"),
        (SCOPE | {"subnet": "0.0.0.0/0"}, "subnet: '0.0.0.0/0' is not"),
        (SCOPE | {"ttl_s": 366 * DAY_S}, "ttl_s"),
        (SCOPE | {"remove_after_s": 1}, "remove_after_s: 1 is out of range"),
    ):
        assert said in str(await refusal(cluster.token(**arguments)))
    elsewhere = await cluster.token(max_members=2, subnet="10.0.0.0/24")
    assert "10.0.0.0/24, and this host calls from 127.0.0.1" in str(
        await refusal(cluster.join(elsewhere, "f1"))
    )
    token = await cluster.token(**SCOPE, ttl_s=60)
    for host in ("10.0.0.21", "db.example"):
        claiming = asyncio.to_thread(joining.join, token, cluster.directory / "f1", "f1", host)
        assert f"--address is {host}" in str(await refusal(claiming))
    cluster.runtime.shift_s = 61
    expired = await refusal(cluster.join(token, "f1"))
    assert (expired.error_code, "--max-members 2" in str(expired)) == (ErrorCode.TOKEN_EXPIRED, True)


async def test_it_registers_neither_another_host_nor_another_services_port(cluster):
    token, link_port = await cluster.token(**SCOPE), int(cluster.settings["link"].rpartition(":")[2])
    for host, port, said in (
        ("127.0.0.23", 9735, "only at the address that it calls from"),
        ("", 22, "ports.listen: 22 is privileged"),
        ("", 5432, "another service's"),
        ("", link_port, "another service's"),
    ):
        ports = joining.MemberPorts(listen=port)
        claiming = asyncio.to_thread(joining.join, token, cluster.directory / "f1", "f1", host, ports)
        assert said in str(await refusal(claiming))
    await cluster.join(token, "f1")
    before = (await cluster.api.members())["members"][0]
    moved = joining.MemberSyncRequest(ports=joining.MemberPorts(listen=link_port))
    await asyncio.to_thread(joining.sync_and_renew, cluster.directory / "f1", moved, cluster.endpoint)
    after = (await cluster.api.members())["members"][0]
    assert (after["listen"], "its listen changed" in after["warning"]) == (before["listen"], True)


async def test_only_the_same_key_repeats_a_join(cluster):
    token = await cluster.token(**SCOPE)
    for name in ("f1", "f2", "f1"):
        await cluster.join(token, name)
    await cluster.api.remove(name="f2")
    assert (await refusal(cluster.join(token, "f1", "another host"))).error_code is ErrorCode.NAME_TAKEN


async def test_an_absent_frontend_is_removed_and_frees_its_slot(cluster):
    token = await cluster.token(**SCOPE)
    await cluster.add_frontend("stays", token)
    await cluster.join(token, "gone")
    await cluster.join(await cluster.token(), "by-hand")
    await leave(cluster, "gone")
    assert set(cluster.serials()) == {"main", "stays", "by-hand"}
    await cluster.join(token, "next")
    assert (await refusal(report(cluster, "gone"))).error_code is ErrorCode.LIMIT_REACHED


async def test_one_that_was_only_cut_off_returns_unless_it_was_removed_or_its_token_revoked(cluster):
    token, revoked = await cluster.token(**SCOPE), await cluster.api.token(role="frontend", **SCOPE)
    await cluster.join(token, "returns")
    await cluster.join(token, "removed")
    await cluster.join(joining.parse_token(revoked["token"]), "revoked")
    await leave(cluster, "returns", "removed", "revoked")
    await cluster.api.remove(name="removed")
    await cluster.api.revoketoken(token_id=revoked["id"])
    await report(cluster, "returns")
    for name in ("removed", "revoked"):
        assert (await refusal(report(cluster, name))).error_code is ErrorCode.MEMBER_REMOVED
    assert set(cluster.serials()) == {"main", "returns"}


async def test_the_rows_of_those_that_left_are_bounded(cluster, monkeypatch):
    monkeypatch.setattr("node.backend.members.departures.MAX_DEPARTED", 1)
    token = await cluster.token(**SCOPE)
    for name in ("first", "second"):
        await cluster.join(token, name)
        await leave(cluster, name)
    await cluster.leader.journal.stored()
    assert {row.name for row in MEMBERS.all.read(cluster.leader.store)} == {"main", "second"}
    assert (await refusal(report(cluster, "first"))).error_code is ErrorCode.MEMBER_REMOVED


async def test_an_alarm_comes_before_the_token_in_use_expires(cluster):
    await cluster.join(await cluster.token(**SCOPE, remove_after_s=30 * DAY_S), "f1")

    def alarms():
        return [text for text, _, _ in member_alarms(cluster.leader) if "reusable token" in text]

    assert not alarms()
    cluster.runtime.shift_s = 24 * DAY_S
    assert len(alarms()) == 1
    await cluster.token(**SCOPE)
    assert not alarms()
