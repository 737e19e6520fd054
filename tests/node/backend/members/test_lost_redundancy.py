"""When the next fault would stop the node or lose its state, an alarm says so."""

import asyncio

import pytest
from joined_cluster import JoinedCluster
from ports import free_port
from postgres_rig import configure
from postgres_server import Server
from waiting import until

from lndapi.authority import FollowedAuthority
from lndapi.backend import BackendClient
from node.backend.api.alarms import raised_alarms
from node.backend.servers import HttpServers
from node.errors import Refused
from node.install.render.membership import checked
from node.install.render.nftables import FirewallOptions, nftables
from node.membership.joining import MemberPorts
from node.membership.sync import MemberSync


@pytest.fixture
async def site(tmp_path, chain, monkeypatch):
    monkeypatch.setattr("node.backend.api.member_alarms.DOWN_AFTER_S", 0.0)
    monkeypatch.setattr("node.backend.members.membership.UPKEEP_INTERVAL_S", 0.05)
    monkeypatch.setattr("node.backend.redundancy.REPLICATION_INTERVAL_S", 0.05)
    monkeypatch.setattr("node.backend.redundancy.DIAL_INTERVAL_S", 0.2)
    made = JoinedCluster(tmp_path, chain)
    yield made
    await made.end()


@pytest.fixture
def servers():
    primary = Server()
    url, replica = primary.database(), Server(primary)
    yield primary, replica, url
    replica.end()
    primary.end()


def raised(site, code):
    return " ".join(alarm.text for alarm in raised_alarms(site.leader) if alarm.code == code)


async def single_points(site):
    return {each["role"] for each in (await site.api.members())["single_points"]}


async def test_a_replica_that_is_no_longer_waited_for(servers, site):
    primary, _, site.settings["database"] = servers
    configure(primary, "synchronous_standby_names", "*")
    await site.start_backend()
    await until(lambda: site.leader.redundancy.replication)
    assert not raised(site, "commits_not_replicated")
    assert await single_points(site) == {"backend", "bitcoind"}
    configure(primary, "synchronous_standby_names", "")
    await until(lambda: raised(site, "commits_not_replicated"))
    assert "database" in await single_points(site)


async def test_a_node_that_requires_replication_waits_for_it(servers, site):
    primary, _, url = servers
    site.settings |= {"database": url, "require_replication": True}
    configure(primary, "synchronous_standby_names", "*")
    await site.start_backend()
    configure(primary, "synchronous_standby_names", "")
    invoice = asyncio.ensure_future(site.api.invoice(amount_msat=1_000))
    await until(lambda: "require_replication" in raised(site, "database_unavailable"))
    assert (invoice.done(), primary.execute("SELECT count(*) FROM invoices", url)) == (False, [(0,)])
    configure(primary, "synchronous_standby_names", "*")
    assert await invoice


async def test_a_dead_frontend_and_the_address_that_it_served(site):
    await site.start_backend()
    first, _ = await site.add_frontend("f1"), await site.add_frontend("f2")
    await site.api.setconfig(values={"announce_addresses": [address := first.address]})
    await until(lambda: site.leader.redundancy._failures == {address: (0, "")})
    assert (await site.api.peers(), raised(site, "frontend_down")) == ([], "")
    await site.stop(first)
    await until(
        lambda: '"f1"' in raised(site, "frontend_down") and address in raised(site, "address_unreachable")
    )


@pytest.mark.parametrize("role", ["tor", "balancer"])
async def test_a_member_whose_agent_runs_and_whose_service_does_not(site, role):
    await site.start_backend()
    await site.join(await site.token(role), "edge")
    assert '"edge"' in raised(site, f"{role}_down")
    agent = MemberSync(site.runtime, site.directory / "edge", MemberPorts())
    await agent.once()
    assert not raised(site, f"{role}_down")
    assert role in await single_points(site)
    await agent.once("it reaches no frontend")
    assert "it reaches no frontend" in raised(site, f"{role}_down")


async def test_the_firewall_lets_every_database_server_in(site):
    await site.start_backend()
    members = await site.api.members()

    def rules(known, *given):
        wall = FirewallOptions(database_ports=[5432], database_hosts=given)
        return nftables(checked(members | {"database_hosts": known}, ""), wall).files["nftables.conf"]

    expected = "ip saddr { 10.0.0.23, 10.0.0.24, 127.0.0.1 } tcp dport { 5432 } accept"
    assert expected in rules(["10.0.0.23", "10.0.0.24"])
    assert expected in rules(["db1", "db2"], "10.0.0.23", "10.0.0.24")
    with pytest.raises(Refused, match="--database-host"):
        rules(["db1", "db2"])


async def test_a_remote_lnd_api_follows_a_rotation_of_the_ca(site, tmp_path, monkeypatch):
    monkeypatch.setattr("lndapi.authority.INTERVAL_S", 0.05)
    monkeypatch.setattr("node.backend.members.issuer.CLIENT_NOTICE_S", 600.0)
    address = f"127.0.0.1:{free_port()}"
    site.settings |= {"api": address, "api_password": "secret", "api_tls": True}
    leader = await site.start_backend()
    issuer, api = leader.membership.issuer, HttpServers(leader.config, site.runtime)
    api.take_over(leader)
    await api.start()
    (copied := tmp_path / "copied.pem").write_bytes(issuer.authority.bundle)
    followed = FollowedAuthority(copied, tmp_path / "lnd")
    await (client := BackendClient(address, "secret", str(followed.path)))("authorities")
    following = asyncio.ensure_future(followed.follow(client))

    await site.api.rotate_ca()
    await until(lambda: followed.path.read_bytes() != copied.read_bytes() and not issuer.waiting_for)
    issuer.advance()
    assert issuer.authority.rotation == "distributing"
    monkeypatch.setattr("node.backend.members.issuer.CLIENT_NOTICE_S", 0.0)
    await until(lambda: copied.read_bytes() not in followed.path.read_bytes())

    following.cancel()
    restarted = FollowedAuthority(copied, tmp_path / "lnd")
    assert await BackendClient(address, "secret", str(restarted.path))("getinfo")
    await api.stop()
