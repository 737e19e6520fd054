"""A real HAProxy follows a list of frontends without a reload, and keeps its file when a new one fails."""

import socket
from contextlib import closing
from pathlib import Path

import pytest
from missing import installed
from msgspec.structs import replace
from ports import HOST, free_port
from waiting import block_until

from node.config.balancer import BalancerConfig
from node.config.cluster import ClusterConfig
from node.errors import Refused
from node.install.haproxy import HaproxyController
from node.install.render.membership import DeployedMember


@pytest.fixture
def config(tmp_path_factory):
    installed("haproxy")
    place = tmp_path_factory.mktemp("lb")
    return BalancerConfig(
        cluster=ClusterConfig(),
        bind=(f"{HOST}:{free_port()}",),
        metrics=f"{HOST}:{free_port()}",
        max_connections=100,
        haproxy_config=str(place / "haproxy.cfg"),
        socket=str(place / "s"),
    )


def frontend(name: str, port: int, admin: str = "") -> DeployedMember:
    return DeployedMember(name, "frontend", proxy_listen=f"{HOST}:{port}", admin=admin)


def test_servers_change_in_the_running_process_and_in_its_file(config):
    with closing(HaproxyController(config)) as haproxy, socket.create_server((HOST, 0)) as server:
        server.settimeout(30)
        assert haproxy.update([]), "a balancer may join before any frontend"
        pid, port = haproxy._pid(), server.getsockname()[1]
        first, checked = frontend("f1", port), frontend("f.2", free_port(), f"{HOST}:{free_port()}")
        assert haproxy.update([first])
        door = (HOST, int(config.bind[0].rpartition(":")[2]))
        with socket.create_connection(door, 30) as peer, server.accept()[0] as accepted:
            assert accepted.recv(12) == b"\r\n\r\n\0\r\nQUIT\n"  # PROXY v2
            assert haproxy.update([first, checked])
            assert not haproxy.update([first, checked])
            accepted.sendall(b"still here")
            assert peer.recv(10) == b"still here"
        moved = frontend("f.2", free_port())
        for _ in range(3):
            haproxy.update([moved])
        assert haproxy.servers() == {"f.2": (HOST, int(moved.proxy_listen.rpartition(":")[2]), 0)}
        assert haproxy._pid() == pid
    text = Path(config.haproxy_config).read_text()
    assert (moved.proxy_listen in text, "server f1" in text) == (True, False)


def test_a_haproxy_that_is_down_or_reaches_no_frontend_is_reported(config):
    with closing(HaproxyController(replace(config, max_connections_per_address=50))) as haproxy:
        assert "restart HAProxy" in haproxy.trouble()
        haproxy.update([frontend("f1", free_port())])
        assert haproxy.trouble() == ""
        haproxy.update([frontend("f2", free_port(), f"{HOST}:{free_port()}")])
        block_until(lambda: haproxy.trouble() == "HAProxy reaches no frontend")
    assert "sc0_conn_cur gt 50" in Path(config.haproxy_config).read_text()


def test_a_file_that_is_invalid_or_does_not_load_leaves_the_old_one(config):
    path = Path(config.haproxy_config)
    with closing(HaproxyController(config)) as haproxy:
        haproxy.update([frontend("f1", free_port())])
        before, servers = path.read_text(), haproxy.servers()
        with pytest.raises(Refused, match="haproxy -c"):
            haproxy.update([frontend("f2", 99_999)])
        assert (path.read_text(), haproxy.servers()) == (before, servers)
    with socket.create_server((HOST, 0)) as taken:
        other = replace(config, bind=(f"{HOST}:{taken.getsockname()[1]}",))
        with closing(HaproxyController(other)) as haproxy, pytest.raises(Refused, match="did not load"):
            haproxy.update([])
    assert path.read_text() == before
    assert not list(path.parent.glob(".*.new"))
