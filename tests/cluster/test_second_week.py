"""The multi-host guide under systemd, then a cluster's second week. The tests are steps of one story, in order."""

import json
import re

import pytest
from booted import until
from booted_site import HOSTS, ONION_PEER_PORT, booted_site

from node.runtime.http.api_client import call

pytestmark = [pytest.mark.systemd, pytest.mark.usefixtures("can_boot")]

WHOLE = {"fe1-1": "serving", "fe2-1": "serving", "lb-balancer": "up", "tor-tor": "up"}
GUARDED = ("be1", "be2", "fe1", "fe2", "lb")
TARGETS = {"10.0.0.5:8404", *(f"10.0.0.{number}:9740" for number in (11, 12, 21, 22))}
MAX_FEES_SAT = 10_000  # of the commitment, its anchors and the sweep


@pytest.fixture(scope="module")
def site(can_boot, tmp_path_factory):
    with booted_site(
        "week", tmp_path_factory.mktemp("s"), tuple(each for each in HOSTS if each != "fe3")
    ) as made:
        yield made


def await_whole(site) -> None:
    def is_whole() -> bool:
        states = site.states()
        return {states.pop("be1", ""), states.pop("be2", "")} == {"leader", "standby"} and states == WHOLE

    until(is_whole, "every member is back")
    until(lambda: servers(site) == {"fe1-1", "fe2-1"}, "HAProxy takes both frontends")


def servers(site) -> set[str]:
    """Those that the running HAProxy takes to be up."""
    text = site.run("mon", "curl -sm5 http://10.0.0.5:8404/metrics", check=False)
    return set(re.findall(r'haproxy_server_status{proxy="frontends",server="([\w-]+)",state="UP"} 1', text))


def targets(site) -> set[str]:
    text = site.run("mon", "curl -sfm5 'http://localhost:9090/api/v1/targets?state=active'", check=False)
    found = json.loads(text)["data"]["activeTargets"] if text else []
    return {each["labels"]["instance"] + ("" if each["health"] == "up" else " down") for each in found}


def rules(site, host: str) -> str:
    return site.run(host, "nft list table inet lnnode", check=False)


def test_postgresql_is_prepared(site):
    site.follow("Prepare PostgreSQL")


def test_the_guide_runs_line_by_line(site):
    printed = site.follow("Start the cluster")
    for proof in ("be2: could take over", "fe2-1: reaches every backend", "balancer: BOLT 8"):
        assert f"ok    {proof}" in printed


def test_the_database_is_guarded_and_prometheus_finds_its_targets(site):
    site.follow("The firewall")
    site.follow("Monitoring")
    await_whole(site)
    until(lambda: targets(site) == TARGETS, "Prometheus scrapes every member")
    for address in ("10.0.0.21/9736", "10.0.0.11/9738", "10.0.0.23/5432"):
        assert (
            site.hosts["mon"].run(f"timeout 2 bash -c '< /dev/tcp/{address}'", check=False).returncode == 124
        )
    assert [name for name in site.hosts if name != "fe3" and site.run(name, "systemctl --failed -q")] == []


def test_a_peer_opens_a_channel_through_the_balancer(site):
    site.open_channel()
    with site.paying():
        until(
            lambda: "backup is on: fe1-1, fe2-1" in site.run("be1", "lnnode members"), "both keep the backup"
        )


def test_a_setting_outlives_a_failover(site):
    leader, standby = site.backend("leader"), site.backend("standby")
    copy = "/var/backups/lnnode/copied.backup"
    with site.paying():
        site.run(leader, f"lnnode config set alias week-two channel_backup.command 'cat > {copy}'")
        site.run(leader, "systemctl kill -s KILL lnnode-backend")
        until(
            lambda: site.states().get(standby) == "leader" or site.states().get(leader) == "leader",
            "one leads",
        )
        await_whole(site)
        if site.backend("leader") == leader:  # systemd had it back before its lease ran out
            site.run(leader, "systemctl restart lnnode-backend")
            until(lambda: site.states().get(standby) == "leader", "the standby leads")
            await_whole(site)
    assert site.ask("getinfo")["alias"] == "week-two"
    assert site.run(standby, "lnnode config get channel_backup.command").strip() == f"cat > {copy}"


def test_commands_work_on_the_standby(site):
    standby = site.backend("standby")
    invoice = call(site.peer(), "invoice", amount_msat=5_000)["bolt11"]
    for command in (
        *("info", "channels", "peers", "wallet", "address", "alarms", "cluster", "members", "balancers"),
        *("invoice 1000", f"pay {invoice} --yes", "token", "render haproxy", "certs renew fe1-1"),
        *("config get", "upgrade --check", "firewall enable", "doctor --cluster"),
    ):
        print(site.run(standby, f"lnnode {command}"))


def test_a_frontend_comes_and_goes_with_no_command_on_another_host(site):
    guide = site.guide()
    guide.placeholders["FRONTEND_TOKEN"] = site.ask(  # the guide's, but for the five minutes
        "token", role="frontend", max_members=1, subnet="10.0.0.0/24", remove_after_s=20
    )["token"]
    assert {host for each in ("Add a frontend", "Remove a frontend") for host, _ in guide.steps(each)} == {
        "fe3"
    }
    haproxy = "pgrep -x haproxy"
    before = site.run("lb", haproxy)
    site.new_host("fe3")
    with site.paying():
        guide.follow("Add a frontend")
        until(lambda: "fe3-1" in servers(site), "HAProxy takes it")
        until(lambda: "10.0.0.13:9740" in targets(site), "Prometheus scrapes it")
        assert all("10.0.0.13" in rules(site, each) for each in ("be1", "be2"))
        guide.follow("Remove a frontend")
        site.hosts["fe3"].destroy()
        await_whole(site)
        until(lambda: not any("10.0.0.13" in rules(site, each) for each in ("be1", "be2")), "its port closes")
        until(lambda: targets(site) == TARGETS, "Prometheus forgets it")
    assert "fe3" not in site.run("lb", "cat /etc/haproxy/haproxy.cfg")
    assert site.run("lb", haproxy) == before, "it was never reloaded"


def test_an_onion_peer_is_dialled_from_a_frontend(site):
    site.follow("Dial through Tor", be1=site.backend("standby"))
    if "onion_peer" not in site.facts:
        site.note(onion_peer=site.start_peer("hidden", "tor", f"127.0.0.1:{ONION_PEER_PORT}"))
    line = f"lnnode connect {site.facts['onion_peer']}@{site.facts['tor']['onion']}:9735"
    until(lambda: site.hosts["be1"].run(line, check=False).returncode == 0, "its descriptor is published")
    (peer,) = (each for each in site.ask("peers") if each["node_id"] == site.facts["onion_peer"])
    assert (peer["connected"], peer["frontend"] in WHOLE) == (True, True)


def test_an_alert_reaches_alertmanager_and_a_flushed_firewall_comes_back(site):
    site.run("fe1", "nft flush ruleset")
    site.run("fe2", "systemctl stop lnnode-firewall")
    until(lambda: "drop" in rules(site, "fe1"), "the rules are back")
    until(lambda: "firewall is out of date" in str(site.ask("alarms")), "an alarm")
    site.hosts["fe2"].power_off()
    alerts = "curl -sm5 http://localhost:9093/api/v2/alerts"
    until(lambda: "HostGone" in site.run("mon", alerts, check=False), "Alertmanager has it")
    site.hosts["fe2"].power_on(outlives_us=site.is_kept)
    site.hosts["fe2"].await_boot()
    await_whole(site)


@pytest.mark.parametrize("name", ["fe1", "fe2", "lb", "tor", "mon", "be1", "be2", "db"])
def test_a_host_reboots(site, name):
    before = rules(site, name)
    with site.paying():
        site.hosts[name].reboot(outlives_us=site.is_kept)
        assert rules(site, name) == before
        assert ("drop" in before) == (name in (*GUARDED, "db"))
        await_whole(site)
    assert site.run(name, "systemctl --failed -q") == ""


def test_the_leaders_host_is_destroyed_and_replaced(site):
    lost, other = site.backend("leader"), site.backend("standby")
    guide = site.guide()
    guide.text = re.sub("be[12]", lambda found: {"be1": lost, "be2": other}[found[0]], guide.text)
    with site.paying():
        site.new_host(lost)
        until(lambda: site.states().get(other) == "leader", "the standby leads")
        assert f"ok    {lost}: could take over" in site.follow("Replace a lost backend", guide)
        site.run(other, "systemctl restart lnnode-backend")
        until(lambda: site.states().get(lost) == "leader", "the new host leads")
        await_whole(site)
    assert site.ask("getinfo")["alias"] == "week-two"


def test_postgresql_is_restored_from_a_dump(site):
    """No payment passes after the dump, so the peer confirms the channel's state."""
    before_msat = site.balance_msat()
    site.run("db", "runuser -u postgres -- pg_dump -Fc lnnode > lnnode.dump")
    site.ask("invoice", amount_msat=1_000)
    site.follow("Restore PostgreSQL", site.guide("backup-recovery.md"))
    await_whole(site)
    assert site.balance_msat() == before_msat
    with site.paying():
        pass


def test_all_is_destroyed_but_one_frontend_and_the_balancer(site):
    words = site.run("be1", "lnnode words --out words > /dev/null; cat words; rm words")
    site.note(lost_sat=site.ask("wallet")["confirmed_sat"] + site.balance_msat() // 1_000, phrase=words)
    for name in set(HOSTS) - {"fe1", "lb"}:
        site.hosts[name].destroy()
    assert site.ask("getinfo") is None


def test_the_words_and_that_frontend_bring_the_funds_back(site):
    guide = site.guide("backup-recovery.md")
    site.hosts["fe1"].put("root/words", site.facts["phrase"])
    typed = "LNNODE_BITCOIND__PASSWORD=RPC_PASSWORD < words lnnode recover --words --bitcoind-url"
    guide.text = guide.text.replace("lnnode recover --words --bitcoind-url", typed)
    printed = site.follow("Recover from a frontend", guide)
    assert site.facts["node_id"] in printed
    assert "1 channels lost" in printed

    def is_done() -> bool:
        if site.chain("getrawmempool"):
            site.mine(1)
        return [each["state"] for each in site.ask("recover")] == ["done"]

    until(is_done, "the channel is recovered")
    fees_sat = site.facts["lost_sat"] - site.ask("wallet")["confirmed_sat"]
    print(f"of {site.facts['lost_sat']:,} sat, {fees_sat:,} went to fees")
    assert 0 <= fees_sat < MAX_FEES_SAT
