"""`lnsim up --listen`, in a network namespace that has one address beside loopback."""

import json
import subprocess
from contextlib import closing
from http.client import HTTPConnection

import psutil
import pytest
from kept_network import Application, Network
from missing import missing

from lnsim.client import Client, Unauthorized
from lnsim.devnet.forwarding import listen_hosts
from node.errors import Invalid
from tor.namespace import NetworkNamespace

HOST = "192.0.2.7"


@pytest.fixture
def namespace():
    try:
        own = NetworkNamespace()
    except OSError:
        missing("a network namespace takes root")
    with closing(own), own.inside():
        subprocess.run(["ip", "address", "add", f"{HOST}/32", "dev", "lo"], check=True)
        yield


@pytest.mark.usefixtures("namespace")
def test_the_address_is_one_of_this_machine():
    assert listen_hosts("0.0.0.0") == listen_hosts(HOST) == [HOST]
    for text in ("127.0.0.1", "192.0.2.8", "phone"):
        with pytest.raises(Invalid, match=HOST):
            listen_hosts(text)


@pytest.mark.e2e
@pytest.mark.usefixtures("namespace")
def test_only_ports_with_credentials_are_open_and_it_warns(tmp_path):
    (tmp_path / "network.yaml").write_text("topology: {cluster: {frontends: 0}}")
    with closing(Network(tmp_path / "net")) as network:
        assert f"warning: listening on {HOST}" in network.up(
            tmp_path / "network.yaml", "--listen", HOST, "--web"
        )
        ports = json.loads((network.path / "network.json").read_text())["ports"]
        sockets = [
            s
            for process in network.processes()
            for s in process.net_connections()
            if s.status == psutil.CONN_LISTEN
        ]
        assert {s.laddr.ip.removeprefix("::ffff:") for s in sockets} == {"127.0.0.1", HOST}
        exposed = {key for key, port in ports.items() if (HOST, port) in {tuple(s.laddr) for s in sockets}}
        assert exposed == {"chain.rpc", "hub.p2p", "hub.api", "hub.rest", "hub.rpc"}

        phone = Application(network.path / "remote.env")
        assert "127.0.0.1" not in phone.text
        assert phone.lnd("HUB", "/v1/getinfo")["identity_pubkey"] == phone.node("HUB").getinfo().node_id
        with pytest.raises(Unauthorized):
            Client(phone.env["HUB_API"]).getinfo()
        with closing(HTTPConnection(HOST, ports["chain.rpc"])) as chain:
            chain.request("POST", "/", b'{"method": "getblockcount"}')
            assert chain.getresponse().status == 401
        phone.env["HUB_LND_MACAROON_HEX"] = ""
        with pytest.raises(OSError, match="HTTP Error") as refused:
            phone.lnd("HUB", "/v1/getinfo")
        refused.value.close()
