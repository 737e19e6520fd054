"""A wrong clock locks no member out, and a member that cannot renew joins again."""

import asyncio
import datetime as dt

import pytest
from joined_cluster import refusal
from waiting import until

from node.backend.api.member_alarms import member_alarms
from node.doctor.link import membership
from node.errors import ErrorCode
from node.membership.files import read_member
from node.membership.join_protocol import MemberPorts
from node.membership.joining import sync
from node.membership.sync import MemberSync
from node.runtime.diagnosis.disk import DiskSpace
from node.runtime.tls.certificates import MemberRole, issue, new_authority

DAY_S = 86_400


async def joined(cluster, name: str) -> MemberSync:
    await cluster.join(await cluster.token(), name)
    return MemberSync(cluster.runtime, cluster.directory / name, MemberPorts(listen=9735))


async def test_certificates_that_were_renewed_a_month_ahead_are_valid_afterwards(cluster):
    member = await joined(cluster, "f1")
    before = cluster.serials()
    cluster.runtime.shift_s = 31 * DAY_S
    await until(lambda: f"{cluster.leader.tls.member.serial:x}" != before["main"])
    await member.once()
    cluster.runtime.shift_s = 0
    assert (await asyncio.to_thread(sync, cluster.directory / "f1")).name == "f1"
    assert not set(before.values()) & set(cluster.serials().values())


async def test_a_ca_that_was_made_years_ahead_is_valid_afterwards(cluster):
    issuer = cluster.leader.membership.issuer
    before, cluster.runtime.shift_s = issuer.authority.subject, 3_400 * DAY_S
    await until(lambda: cluster.leader.tls.member.issuer != before)
    cluster.runtime.shift_s = 0
    await cluster.join(await cluster.token(), "f1")


async def test_a_renewal_under_a_clock_that_is_behind_shortens_nothing(cluster):
    await cluster.stop(cluster.leader)
    expires_s = read_member(cluster.directory / "main" / "cluster").expires_s
    cluster.runtime.shift_s = -200 * DAY_S
    await cluster.start_backend()
    assert cluster.leader.tls.member.expires_s == expires_s


async def test_only_a_member_whose_certificate_has_expired_can_be_replaced(cluster):
    await cluster.join(await cluster.token(), "valid")
    cluster.runtime.shift_s = -100 * DAY_S
    await cluster.join(await cluster.token(), "late")
    cluster.runtime.shift_s = 0
    assert "port" not in (await asyncio.to_thread(membership, cluster.directory / "late")).mend

    reusable = await cluster.token(max_members=2, subnet="127.0.0.0/8")
    for token, name in (
        (await cluster.token(), "valid"),
        (await cluster.token("tor"), "late"),
        (reusable, "late"),
    ):
        assert (await refusal(cluster.join(token, name, "other"))).error_code is ErrorCode.NAME_TAKEN
    await cluster.join(await cluster.token(), "late", "again")
    assert (await asyncio.to_thread(sync, cluster.directory / "again")).name == "late"


async def test_doctor_blames_no_port_for_a_certificate_of_another_ca(cluster):
    await cluster.join(await cluster.token(), "f1")
    now = dt.datetime.now(dt.UTC)
    foreign = issue(new_authority(now, 10), "f1", MemberRole.FRONTEND, now, 10)
    (cluster.directory / "f1" / "member.pem").write_bytes(foreign.certificate + foreign.key)
    finding = await asyncio.to_thread(membership, cluster.directory / "f1")
    assert "certificate is not accepted" in finding.mend
    assert "firewall" not in finding.text


@pytest.mark.parametrize("free_bytes", [10**6, 0])
async def test_the_leader_warns_of_a_frontends_disk(cluster, free_bytes):
    await (await joined(cluster, "f1")).once()
    reports = cluster.leader.membership.reports
    (disk,) = reports["f1"].disks
    assert disk.path == str(cluster.directory / "f1")
    reports["f1"] = reports["f1"]._replace(disks=(DiskSpace(disk.path, free_bytes, 10**9),))
    (text,) = (text for text, _, _ in member_alarms(cluster.leader) if "disk" in text)
    assert text.startswith(f'"f1" reports: the disk of {disk.path} is')
