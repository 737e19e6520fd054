"""The commands of docs/operate/multi-host.md, in order: the cluster comes up, is paid through, changed and broken."""

import asyncio
import contextlib
import re
import ssl

import pytest
from deployed import DATABASE, LEASE_S, PEERS, talk_tls
from hosts import give_up, lacking, netem_refused
from waiting import until

from lnsim.process.api_client import CallFailed

pytestmark = [pytest.mark.cluster, pytest.mark.asyncio(loop_scope="session")]

MAX_COMMANDS = 12
IDLE = 200
HELD_MSAT = 30_000_000
ONION = "2gzyxa5ihm7nsggfxnu52rck2vv4rvmdlkiu3zzui5du4xyclen53wid.onion:9735"  # torproject.org's
NOTICED_S = 60.0  # within 5 s, on a quiet machine
LATENCY_MS, LOSS_PERCENT = 40.0, 1.0
FRONTENDS = ("fe1-1", "fe2-1")
TARGETS = ["10.0.0.5:8404", *(f"10.0.0.{number}:9740" for number in (11, 12, 21, 22))]


@pytest.mark.timeout(600)  # it builds the wheel and the hosts, and a command's own timeout tells more
async def test_it_comes_up_as_the_guide_says(site):
    assert len(site.guide.commands_of_ours("Start the cluster")) <= MAX_COMMANDS
    printed = await site.follow("Start the cluster")
    site.node_id = (await site.api.call("getinfo"))["node_id"]
    for proof in (
        "be2: could take over",
        "lb-balancer: follows the membership",
        "fe1-1: BOLT 8",
        "fe2-1: reaches every backend",
        "balancer: BOLT 8",
    ):
        assert f"ok    {proof}" in printed
    site.onion = re.search(r"\w{56}\.onion:\d+", printed)[0]
    states = {name: each["state"] for name, each in (await site.members()).items()}
    assert states == {
        "be1": "leader",
        "be2": "standby",
        "fe1-1": "serving",
        "fe2-1": "serving",
        "lb-balancer": "up",
        "tor-tor": "up",
    }
    assert all(site.unit(host).is_enabled for host in ("be1", "be2", "fe1", "fe2"))
    seed = site.machines["be1"].path("/var/lib/lnnode/seed").read_text().strip()
    assert [each for each in (seed, site.database.password, site.chain.password) if each in printed] == []
    for host in ("fe1", "tor"):
        secrets = f"-e {seed} -e {site.database.password} -e {site.chain.password}"
        assert (await site.run(host, f"grep -rls {secrets} /etc /var/lib", check=False)).stdout == ""


async def test_ldk_comes_in_through_the_balancer_opens_a_channel_and_pays_both_ways(site, traffic):
    ldk = traffic.ldk
    await site.chain.call("sendtoaddress", (await site.run("be1", "lnnode address")).stdout.strip(), 5)
    await site.mine(1)
    await until(traffic.frontend, 60, "LDK has a session")
    await ldk.open_channel(site.node_id, 1_000_000, 400_000_000)
    await site.mine(6)
    await ldk.wait_channel_ready(site.node_id)
    traffic.before = await traffic.books()
    async with traffic.running():
        pass
    print(f"{traffic.settled} payments settled, {traffic.failed} failed")


async def test_the_node_knows_where_its_peers_are(site, traffic):
    (peer,) = [each for each in await site.api.call("peers") if each["node_id"] == traffic.ldk.node_id]
    assert peer["address"].rpartition(":")[0] == PEERS[0], "the balancer told by PROXY v2"


async def test_idle_peers_spread_over_both_frontends(site, traffic):
    site.start_idle_peers(IDLE)
    await until(lambda: everybody_in(site), 60, f"{IDLE} idle peers are in")
    spread = await site.sessions()
    print(f"sessions: {spread}")
    assert min(spread.values()) > IDLE // 4


async def test_doctor_passes_behind_the_firewalls_and_through_tor(site, traffic):
    async with undisturbed(site, traffic):
        await site.follow("Monitoring")
        await asyncio.to_thread(site.hurry_prometheus)
        said = (await site.run("be1", f"lnnode doctor --cluster --socks {site.tor.socks}")).stdout
        print(said)
        assert f"ok    announced: BOLT 8 handshake at {site.onion}" in said
        assert "ok    fe2-1: keeps the newest static channel backup" in said
        assert "WARN" not in said


async def test_the_doctor_fails_a_standby_that_could_not_take_over(site):
    """Its connection to the database lives on, but a takeover needs a new one."""
    site.database.set_password("changed")
    said = await site.run("be1", "lnnode doctor --cluster", check=False)
    site.database.set_password(site.database.password)
    assert said.returncode == 1
    assert re.search("BAD   be2: database: .*password authentication failed", said.stdout), said.stdout

    site.machines["fe1"].host.lose("10.0.0.22")
    said = await site.run("be1", "lnnode doctor --cluster", check=False)
    site.machines["fe1"].host.find("10.0.0.22")
    assert re.findall("BAD   (.*?) at", said.stdout) == ["fe1-1: could not follow be2"], said.stdout


async def test_another_frontend_takes_one_command_on_its_own_host(site, traffic):
    assert site.guide.steps("Add a frontend") == [("fe3", "lnnode join FRONTEND_TOKEN\n")]
    async with undisturbed(site, traffic):
        await site.follow("Add a frontend")
        await until(lambda: taken_in(site, "fe3-1"), 60, "the balancer takes all three")
        assert await serving(site, "fe3-1")


async def test_every_certificate_is_renewed_and_the_ca_rotated_with_no_session_lost(site, traffic):
    before = await site.api.call("members")
    async with undisturbed(site, traffic):
        await site.follow("Certificates")
    after = await site.api.call("members")
    assert after["authority"]["fingerprint"] != before["authority"]["fingerprint"]
    assert after["authority"]["rotation"] == ""
    old, new = ({each["name"]: each["serial"] for each in view["members"]} for view in (before, after))
    assert old.keys() == new.keys()
    assert not set(old.values()) & set(new.values())


async def test_a_removed_frontend_is_out_at_once(site, traffic):
    async with undisturbed(site, traffic):
        await site.follow("Remove a member at once")
        await until(lambda: serving(site), 60, "only the first two serve")
        await until(lambda: taken_in(site), 60, "the balancer has only the first two")


async def test_a_drained_frontend_is_taken_out_and_its_peers_go_to_the_other(site, traffic):
    drained = await traffic.frontend()
    (other,) = set(FRONTENDS) - {drained}
    async with traffic.running():
        await site.run(site.leader, f"lnnode drain {drained} --over 2s")

        async def gone():
            return (await site.frontends())[drained] == "drained"

        await until(gone, 60, f"{drained} is drained")
        await until(lambda: balanced(site, drained, "NOLB"), 60, "no new peers, and no connection cut")
        await until(lambda: at(traffic, other), 60, f"LDK is at {other}")
        await until(lambda: everybody_in(site), 60, "everybody came in elsewhere")
    assert await site.sessions() == {drained: 0, other: IDLE + 1}
    await site.run(site.leader, f"lnnode undrain {drained}")
    await until(lambda: taken_in(site), 60, "the balancer takes both")


async def test_a_frontend_is_killed_while_payments_run(site, traffic):
    killed = await traffic.frontend()
    host = host_of(killed)
    async with traffic.running():
        began_s = now_s()
        site.unit(host).kill()
        await until(lambda: away(site, killed), 60, f"{killed} is away")
        await until(traffic.frontend, 60, "LDK has a session")
        print(f"LDK is back after {now_s() - began_s:.1f} s")
        await site.restart(host)
        await until(lambda: serving(site), 60, "both serve")


async def test_a_frontend_cut_off_is_noticed_and_its_peers_come_in_elsewhere(site, traffic):
    """Its cable is pulled: nobody is told that a connection ended."""
    lost = await traffic.frontend()
    (other,) = set(FRONTENDS) - {lost}
    host = site.machines[host_of(lost)].host
    async with traffic.running():
        began_s = now_s()
        host.cut()

        async def after(happened, what):
            await until(happened, NOTICED_S, what)
            return now_s() - began_s

        noticed_s, ldk_s, everybody_s = await asyncio.gather(
            after(lambda: away(site, lost), f"{lost} is noticed to be away"),
            after(lambda: at(traffic, other), f"LDK is at {other}"),
            after(lambda: all_at(site, other), f"everybody is at {other}"),
        )
        print(f"noticed {noticed_s:.1f} s, LDK elsewhere {ldk_s:.1f} s, everybody {everybody_s:.1f} s")
        shown = (await site.run(site.leader, "lnnode cluster")).stdout
        assert set(FRONTENDS) & set(shown.split()) == {other}
        await until(lambda: balanced(site, lost, "DOWN"), 60, "the balancer has taken it out")
        await until(lambda: firing(site, "HostGone"), 60, "Prometheus says so")

        async def is_named():
            return any(
                each["code"] == "frontend_down" and lost in each["text"]
                for each in await site.api.call("alarms")
            )

        await until(is_named, 60, "an alarm names it")
    host.heal()
    await until(lambda: serving(site), 60, "both serve")
    await until(lambda: taken_in(site), 60, "the balancer takes both")


async def test_the_leader_is_killed_the_standby_leads_and_a_held_payment_comes_to_its_end(site, traffic):
    killed, ldk = site.leader, traffic.ldk
    assert (await site.api.call("onion_address", address=ONION))["announced"]
    await ldk.hold()
    held = await ldk.do("invoice", amount_msat=HELD_MSAT)
    paying = asyncio.create_task(called(site.api, "pay", bolt11=held["bolt11"], timeout_s=60))
    await ldk.event("payment_claimable", payment_hash=held["payment_hash"])
    began_s = now_s()
    site.unit(killed).kill()
    await site.taken_over(site.standby)
    print(f"the standby leads after {now_s() - began_s:.1f} s, a lease is {LEASE_S:g} s")
    await paying
    await until(lambda: serving(site), 60, "both serve")
    await ldk.wait_channel_ready(site.node_id)
    await ldk.hold(False)
    await ldk.do("claim", payment_hash=held["payment_hash"])

    async def settled():
        paid = await site.api.call("payments")
        return any(
            each["payment_hash"] == held["payment_hash"] and each["status"] == "settled" for each in paid
        )

    await until(settled, 60, "the held payment is settled, by the backend that did not send it")
    assert ONION in await announced(site), "by the backend that was not told of it"
    await site.api.call("onion_address", address=ONION, announce=False)

    async def withdrawn():
        return ONION not in await announced(site)

    await until(withdrawn, 60, "it is announced no more")
    await until(lambda: everybody_in(site), 60, "everybody is in again")
    await site.stand_by(killed)
    async with traffic.running():
        pass


async def test_the_removed_frontend_stays_out_after_the_failover(site):
    await asyncio.to_thread(site.unit("fe3").kill)
    assert "10.0.0.13" not in (await site.run(site.leader, "nft list table inet lnnode")).stdout
    await site.run(site.leader, "lnnode firewall disable")  # or it would not get as far as the link
    await site.restart("fe3")
    said = await site.run("fe3", "lnnode doctor", check=False)
    assert said.returncode == 1
    assert "a backend listens at 10.0.0.22:9736" in said.stdout
    assert "its certificate is revoked" in said.stdout

    async def refused():
        return re.search(r"link_refused.*fe3-1|fe3-1.*link_refused", site.unit(site.leader).said())

    await until(refused, 60, "the new leader has refused it")
    assert await serving(site)
    assert "fe3-1" not in await site.members()
    site.unit("fe3").kill()
    await site.run(site.leader, "lnnode firewall enable")


async def test_the_onion_service_and_the_old_leader_follow_the_new_one(site):
    said = (await site.run(site.leader, f"lnnode doctor --cluster --socks {site.tor.socks}")).stdout
    assert f"ok    announced: BOLT 8 handshake at {site.onion}" in said
    assert "ok    be1: could take over" in said


async def announced(site):
    """Where the node's own announcement says that it is reached."""
    nodes = (await site.api.call("graph"))["nodes"]
    return next(each["addresses"] for each in nodes if each["node_id"] == site.node_id)


async def test_a_leader_cut_off_from_the_database_is_fenced_and_the_standby_leads(site, traffic):
    lonely = site.leader
    async with traffic.running():
        site.machines[lonely].host.lose(DATABASE)
        began_s = now_s()
        await site.taken_over(site.standby)
        print(f"the standby leads after {now_s() - began_s:.1f} s, a lease is {LEASE_S:g} s")
        await until(lambda: serving(site), 60, "both frontends are with the new one")
        await until(lambda: firing(site, "LeaseRunsOut"), 60, "Prometheus says so")
        assert await site.api_of(lonely).call("peers") != []
    assert "lease_ran_out" in site.unit(lonely).said()
    site.machines[lonely].host.find(DATABASE)

    async def ended():
        return site.unit(lonely).process.poll() is not None

    await until(ended, 60, "the old one finds that another leads, and ends")
    assert site.unit(lonely).process.returncode == 1, "so that systemd starts it again"
    await site.stand_by(lonely)


async def test_payments_go_on_over_a_slow_and_lossy_line(site, traffic):
    hosts = [site.machines[host_of(each)].host for each in FRONTENDS]
    for host in hosts:
        host.delay(LATENCY_MS, LOSS_PERCENT)
    shaped_by = {host.shaped_by for host in hosts}
    began_s, before = now_s(), traffic.settled
    try:
        async with traffic.running():
            await traffic.settle(10)
            links = (await site.api.call("cluster"))["frontends"]
    finally:
        for host in hosts:
            host.hasten()
    delays = {each["id"]: each["delay_ms"] for each in links}
    print(
        f"by {shaped_by}: {traffic.settled - before} payments in {now_s() - began_s:.1f} s, link {delays} ms"
    )
    assert min(delays.values()) > 2 * LATENCY_MS
    assert await serving(site)


async def test_tc_shapes_the_line():
    """Counted, so that nobody takes the substitute for the real thing."""
    if why := lacking():
        give_up(why)
    if (why := netem_refused()) is not None:
        pytest.skip(
            f"NO NETEM IN THIS KERNEL ({why}): tests/cluster/slow_cable.py delays and loses packets instead"
        )


@pytest.mark.parametrize("holds", ["no certificate", "a certificate of another authority"])
async def test_the_link_port_rejects_a_client_that_is_no_member(site, holds):
    """From a frontend's host: the firewall lets nobody else come so far."""
    frontends = await site.frontends()
    place = site.machines["fe1"].path("/var/lib/other")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if holds != "no certificate":
        await site.run(
            "fe1", "lnnode certs init --dir /var/lib/other; lnnode certs issue fe1-1 --dir /var/lib/other"
        )
        context.load_cert_chain(place / "fe1-1.pem", place / "fe1-1.key")
    address, inside = site.machines[site.leader].host.address, site.machines["fe1"].host
    assert await asyncio.to_thread(inside.here, lambda: talk_tls(address, 9736, context)) == b""
    with pytest.raises(TimeoutError):
        await asyncio.to_thread(site.world.here, lambda: talk_tls(address, 9736, context))
    assert await site.frontends() == frontends


async def test_a_whole_host_goes_and_comes_back(site, traffic):
    """A frontend's: everything on it ends, its cable with it; then it is there again, as its units start it."""
    gone = await traffic.frontend()
    host = host_of(gone)
    async with traffic.running():
        site.machines[host].host.cut()
        site.unit(host).kill()
        await until(lambda: away(site, gone), NOTICED_S, f"{gone} is noticed to be away")
        await until(lambda: everybody_in(site), 60, "everybody came in elsewhere")
    site.machines[host].host.heal()
    await site.restart(host)
    await until(lambda: serving(site), 60, "both serve")
    await until(lambda: taken_in(site), 60, "the balancer takes both")


async def test_prometheus_records_the_faults_without_false_alerts(site):
    async def all_up():
        up = {each["instance"]: each["value"] for each in await site.prometheus("up")}
        return up == dict.fromkeys(TARGETS, 1.0)

    await until(all_up, 60, "the host that came back is scraped")
    fired = await site.prometheus('count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[1h]))')
    names = {each["alertname"] for each in fired}
    print(f"fired: {sorted(names)}")
    assert names >= {"HostGone", "LeaseRunsOut"}
    assert not names & {
        "TwoBackendsReady",
        "ChainLost",
        "ChainStalls",
        "FilesRunOut",
        "VersionsDiffer",
    }


async def test_every_millisatoshi_is_where_the_payments_say(site, traffic):
    before, after = traffic.before, await traffic.books()
    received_msat = traffic.ldk_received_msat
    assert after.ldk_msat - before.ldk_msat == received_msat - traffic.ldk_sent_msat
    assert after.ours_msat - before.ours_msat == traffic.ldk_sent_msat - received_msat
    assert (after.we_paid_msat, after.we_received_msat) == (received_msat, traffic.ldk_sent_msat)
    assert (after.ldk_total_msat, after.ours_total_msat) == (before.ldk_total_msat, before.ours_total_msat)
    print(f"{traffic.settled} settled, {traffic.failed} failed, {after}")


@contextlib.asynccontextmanager
async def undisturbed(site, traffic):
    """Payments run meanwhile and none fails; afterwards every peer still has the same TCP connection."""

    async def connections() -> set[tuple[str, str]]:
        peers = await site.api.call("peers")
        return {(each["node_id"], each["address"]) for each in peers if each["connected"]}

    before, failed = await connections(), traffic.failed
    assert len(before) >= IDLE + 1
    async with traffic.running():
        yield
    assert traffic.failed == failed
    assert before <= await connections()


def now_s() -> float:
    return asyncio.get_running_loop().time()


def host_of(frontend: str) -> str:
    return frontend.removesuffix("-1")


async def called(api, name, **arguments) -> None:
    """A call that nobody will be there to answer."""
    with contextlib.suppress(CallFailed):
        await api.call(name, **arguments)


async def everybody_in(site) -> bool:
    try:
        return sum((await site.sessions()).values()) == IDLE + 1
    except CallFailed:
        return False


async def all_at(site, frontend: str) -> bool:
    return (await site.sessions())[frontend] == IDLE + 1


async def at(traffic, frontend: str) -> bool:
    return await traffic.frontend() == frontend


async def away(site, frontend: str) -> bool:
    return frontend not in await site.frontends()


async def serving(site, *more: str) -> bool:
    return await site.frontends() == dict.fromkeys((*FRONTENDS, *more), "serving")


async def taken_in(site, *more: str) -> bool:
    return await site.balancer() == dict.fromkeys((*FRONTENDS, *more), "UP")


async def balanced(site, frontend: str, state: str) -> bool:
    return (await site.balancer())[frontend] == state


async def firing(site, alert: str) -> bool:
    return bool(await site.prometheus(f'ALERTS{{alertname="{alert}",alertstate="firing"}}'))
