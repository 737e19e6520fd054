"""With an offline CA too, revocation fails closed and outlives the leader, and expiry is noticed."""

import asyncio
import socket
import ssl
import time

import pytest
from joined_cluster import JoinedCluster
from starlette.applications import Starlette
from structlog.testing import capture_logs
from typer.testing import CliRunner
from waiting import until

from node import certs
from node.config.addresses import split_address
from node.config.model import BackendConfig, FrontendConfig, TlsConfig
from node.errors import Refused
from node.membership.standby import StandbyMonitor
from node.runtime.http.server import HttpServer
from node.runtime.tls import mutual as tls
from node.runtime.tls.certificates import MemberRole

pytestmark = [pytest.mark.usefixtures("tls_leftovers"), pytest.mark.filterwarnings("ignore::ResourceWarning")]


class Authority:
    def __init__(self, place) -> None:
        self.place = place
        self.run("init")
        self.run("issue", "main", "--role", "backend")
        self.run("issue", "f1")

    def run(self, *arguments: str) -> None:
        done = CliRunner().invoke(certs.app, [*arguments, "--dir", str(self.place)])
        assert done.exit_code == 0, done.exception

    def files(self, name: str, *, has_list: bool = True) -> dict[str, str]:
        names = {"certificate": f"{name}.pem", "key": f"{name}.key", "authority": "authority.pem"}
        names |= {"revoked": "revoked.pem"} if has_list else {}
        return {field: str(self.place / file) for field, file in names.items()}


@pytest.fixture
def ca(tmp_path):
    return Authority(tmp_path / "ca")


@pytest.fixture
async def cluster(tmp_path, chain, ca, monkeypatch):
    monkeypatch.setattr("node.backend.members.membership.UPKEEP_INTERVAL_S", 0.05)
    made = JoinedCluster(tmp_path, chain)
    made.settings |= {"cluster": {}, "tls": ca.files("main")}
    await made.start_backend()
    config = FrontendConfig(
        listen="127.0.0.1:0",
        backend=made.settings["link"],
        reconnect_s=0.05,
        tls=TlsConfig(**ca.files("f1", has_list=False)),
    )
    made.frontend = await made.start_frontend("f1", config)
    await until(made.frontend.listening.is_set)
    yield made
    await made.end()


async def refused(cluster, why: str) -> None:
    with capture_logs() as lines:
        await until(lambda: any(why in line.get("cause", "") for line in lines))
    assert not cluster.leader.switchboard.links


def test_a_renewal_keeps_the_role(ca):
    ca.run("issue", "main")
    tls.check(TlsConfig(**ca.files("main")), MemberRole.BACKEND)


@pytest.mark.parametrize("how", ["list", "remove"])
async def test_a_revocation_binds_a_leader_without_the_list(cluster, ca, how):
    if how == "list":
        ca.run("revoke", "f1")
    else:
        await cluster.api.remove(name="f1")
    await until(lambda: not cluster.frontend.uplink.is_up)
    await cluster.stop(cluster.leader)
    await cluster.start_backend(cluster.settings | {"tls": ca.files("main", has_list=False)})
    await refused(cluster, "issue it a new certificate")
    assert [each["name"] for each in (await cluster.api.members())["removed"]] == ["f1"]


async def test_a_revocation_counts_while_our_own_certificate_is_unusable(cluster, ca):
    (ca.place / "main.pem").write_text("half a cert")
    ca.run("revoke", "f1")
    await refused(cluster, "is revoked")


async def test_an_unreadable_list_admits_nobody_until_it_is_back(cluster, ca):
    path = ca.place / "revoked.pem"
    whole = path.read_bytes()
    path.unlink()
    await until(lambda: cluster.leader.tls.crl_error)
    assert cluster.frontend.uplink.is_up
    assert any("no frontend is admitted" in each["text"] for each in await cluster.api.alarms())
    cluster.runtime.shift_s = tls.UNREADABLE_LIST_GRACE_S + 1
    await refused(cluster, "may be revoked")
    path.write_bytes(whole)
    await until(lambda: cluster.frontend.uplink.is_up)


@pytest.mark.parametrize(
    "header", [b"PROXY TCP4 192.0.2.1 192.0.2.2 1 2\r\n", b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0"]
)
async def test_a_proxy_header_on_the_wrong_port_is_logged(cluster, header):
    with (
        capture_logs() as lines,
        socket.create_connection(split_address(cluster.frontend.address)[1:]) as peer,
    ):
        peer.sendall(header)
        await until(lambda: any(line["event"] == "proxy_unexpected" for line in lines))


async def test_a_standby_does_not_wait_with_a_certificate_that_cannot_lead(cluster, ca, monkeypatch):
    monkeypatch.setattr("node.membership.join_protocol.SYNC_INTERVAL_S", 0.02)
    monkeypatch.setattr("node.membership.standby.UNUSABLE_GRACE_S", 0.0)
    with pytest.raises(Refused, match="is that of a frontend"):
        StandbyMonitor(BackendConfig(tls=TlsConfig(**ca.files("f1"))), cluster.runtime)
    ca.run("issue", "second", "--role", "backend")
    waiting = StandbyMonitor(BackendConfig(tls=TlsConfig(**ca.files("second"))), cluster.runtime)
    ca.run("issue", "second", "--role", "frontend")
    with pytest.raises(Refused, match="could not take over"):
        await waiting.until(asyncio.Event().wait())


def test_a_running_process_warns_once_a_day_before_its_certificate_expires(ca):
    now_s = time.time()
    running = tls.MutualTls(TlsConfig(**ca.files("main")), MemberRole.BACKEND, lambda: now_s)
    now_s = running.expires_s - 3.5 * tls.DAY_S
    with capture_logs() as lines:
        for _ in range(6):
            running.on_tick()
            now_s += tls.DAY_S / 2
    assert [line["days"] for line in lines] == [3, 2, 1]


async def test_the_api_serves_a_renewed_certificate(ca):
    files = ca.files("main")
    server = HttpServer(Starlette(), "127.0.0.1:0", (files["certificate"], files["key"]))
    await server.start()
    ca.run("issue", "main")
    shown = await asyncio.to_thread(ssl.get_server_certificate, split_address(server.address)[1:])
    await server.stop()
    assert shown == (ca.place / "main.pem").read_text()
