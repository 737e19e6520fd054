"""What the leader tells balancers, firewalls and Prometheus follows the membership."""

import asyncio
import json

import pytest
from joined_cluster import refusal
from waiting import until

from node.backend.api.member_alarms import member_alarms
from node.membership import files, joining

pytestmark = [pytest.mark.usefixtures("tls_leftovers"), pytest.mark.filterwarnings("ignore::ResourceWarning")]

LOCAL = "127.0.0.1"


async def join_from(cluster, role: str, name: str, host: str) -> None:
    await asyncio.to_thread(joining.join, await cluster.token(role), cluster.directory / name, name, host)


def roster(cluster, name: str):
    membership = cluster.leader.membership
    return membership.roster(membership.registry.rows[name])


def openings(cluster, name: str) -> list[set[str] | None]:
    """Every member here calls from loopback too."""
    return [each.sources and set(each.sources) - {LOCAL} for each in roster(cluster, name).openings]


async def test_ports_open_and_close_with_the_members(cluster):
    await join_from(cluster, "frontend", "f1", "10.0.0.11")
    assert openings(cluster, "f1") == [None, set(), set()], "without a balancer, peers come directly"
    assert openings(cluster, "main") == [{"10.0.0.11"}, None]
    await join_from(cluster, "balancer", "lb", "10.0.0.5")
    await cluster.api.firewall(subnet=("10.0.0.0/24",), monitoring=("10.0.0.30",))
    await cluster.token(max_members=5, subnet="10.8.0.0/16")
    await cluster.stop(cluster.leader)
    await cluster.start_backend()
    assert openings(cluster, "f1") == [{"10.0.0.5"}, {"10.0.0.5"}, {"10.0.0.5", "10.0.0.30"}]
    assert openings(cluster, "lb") == [None, {"10.0.0.30"}]
    assert "10.0.0.5" in roster(cluster, "f1").proxy_from
    await cluster.api.remove(name="f1")
    assert openings(cluster, "main") == [set(), {"10.0.0.5", "10.0.0.0/24", "10.8.0.0/16"}]
    assert "monitoring: 'mon'" in str(await refusal(cluster.api.firewall(monitoring=("mon",))))


async def test_a_balancer_gets_ip_addresses_and_is_missed_when_it_stops(cluster):
    await join_from(cluster, "frontend", "f1", "edge.example")
    await join_from(cluster, "balancer", "lb", "10.0.0.5")
    assert [each.proxy_listen for each in roster(cluster, "lb").frontends] == [f"{LOCAL}:9738"]
    cluster.runtime.shift_s = 11
    assert any('balancer "lb" does not follow' in text for text, _, _ in member_alarms(cluster.leader))


async def test_prometheus_is_told_every_admin_port(cluster):
    def targets():
        listed = json.loads(files.scrape_targets(cluster.directory / "main" / "cluster") or "[]")
        return {each["labels"]["job"]: each["targets"] for each in listed}

    await join_from(cluster, "frontend", "f1", "10.0.0.11")
    await join_from(cluster, "balancer", "lb", "10.0.0.5")
    await until(lambda: targets() == {"lnnode-frontend": ["10.0.0.11:9740"], "haproxy": ["10.0.0.5:8404"]})
    await cluster.api.remove(name="f1")
    await until(lambda: list(targets()) == ["haproxy"])


async def test_a_firewall_that_fails_on_a_members_host_is_an_alarm(cluster, tmp_path, monkeypatch):
    monkeypatch.setattr(files, "FIREWALL_FAILURE", tmp_path / "failure")
    await cluster.add_frontend("f1")
    (tmp_path / "failure").write_text("nft: no memory")
    cluster.runtime.shift_s = 11
    await until(lambda: sum("nft: no memory" in text for text, _, _ in member_alarms(cluster.leader)) == 2)
