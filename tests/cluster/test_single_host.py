"""The commands of docs/operate/single-host.md and manual-setup.md, on fresh machines."""

import hmac
import re

import pytest
import yaml
from guide import TOKEN, Guide
from machine import ROOT
from services import START_S, start_chain
from waiting import until

pytestmark = pytest.mark.cluster

COOKIE = "/var/lib/bitcoind/regtest/.cookie"


async def with_bitcoind(machines, tmp_path, cookie_mode: int):
    """A machine whose chain looks like Bitcoin Core under its own unit: another user's, with a cookie."""
    node = machines.add("node", "10.0.0.2")
    chain = await start_chain(node.host, "127.0.0.1", tmp_path)
    node.put("/etc/bitcoin/bitcoin.conf", "regtest=1\n")
    node.put(COOKIE, f"{chain.user}:{chain.password}", cookie_mode)
    node.run(
        "id bitcoin || useradd --system bitcoin; chown -R bitcoin: /var/lib/bitcoind; chmod 710 /var/lib/bitcoind"
    )
    return node


async def test_one_command_starts_a_node_and_repeating_it_changes_nothing(machines, tmp_path):
    node = await with_bitcoind(machines, tmp_path, 0o640)
    printed = Guide("single-host.md", machines).follow("Start the node")
    assert TOKEN.search(printed)
    assert "WARN" not in printed
    assert "bcrt1" in printed
    backend, frontend = node.systemd["lnnode-backend"], node.systemd["lnnode-frontend@node-1"]
    assert (backend.user, frontend.user) == ("lnnode", "lnnode-frontend")
    for secret in ("/var/lib/lnnode/seed", "/etc/lnnode/backend.yaml", COOKIE):
        assert "Permission denied" in node.run(f"cat {secret}", user=frontend.user, check=False).stdout
    assert "mynode" in node.run("lnnode info", user="lnnode").stdout
    assert "sudo" in node.run("lnnode info", user=frontend.user, check=False).stdout

    files = "sha256sum /var/lib/lnnode/seed /etc/lnnode/*-1.yaml /etc/lnnode/backend.yaml"
    before, pids = node.run(files).stdout, (backend.process.pid, frontend.process.pid)
    print(node.run("lnnode init --alias mynode --frontends 2").stdout)
    assert (node.run(files).stdout, (backend.process.pid, frontend.process.pid)) == (before, pids)
    said = node.run("lnnode doctor --cluster").stdout
    assert "node-2: BOLT 8 handshake at 10.0.0.2:9735" in said
    assert node.run("find /var/lib/lnnode* -user root").stdout == ""
    node.run("systemd-analyze verify /etc/systemd/system/lnnode-*.service")


async def test_a_cookie_that_the_backend_cannot_read_is_replaced_by_an_rpcauth_line(machines, tmp_path):
    node = await with_bitcoind(machines, tmp_path, 0o600)
    said = node.run("lnnode init", check=False)
    assert said.returncode == 2
    name, salt, digest = re.search(r"^rpcauth=(\w+):(\w+)\$(\w+)$", said.stdout, re.MULTILINE).groups()
    written = yaml.safe_load(node.path("/etc/lnnode/backend.yaml").read_text())["bitcoind"]
    assert (name, digest) == (
        written["user"],
        hmac.new(salt.encode(), written["password"].encode(), "sha256").hexdigest(),
    )
    assert written["password"] not in said.stdout
    assert not node.systemd["lnnode-backend"].is_active


async def test_the_manual_set_up_with_an_offline_ca(machines, tmp_path):
    offline, backend = machines.add("offline", "10.0.0.9"), machines.add("main", "10.0.0.21", "10.0.0.24")
    frontend = machines.add("b", "10.0.0.11")
    chain = await start_chain(backend.host, "10.0.0.24", tmp_path)
    await chain.call("createwallet", "lnnode")
    guide = Guide("manual-setup.md", machines, RPC_PASSWORD=chain.password, signet="regtest")
    heading = "Manual set-up with an offline CA"
    offline.run(*guide.blocks(heading))
    members = ((backend, "backend", "main", "lnnode"), (frontend, "frontend", "b-1", "lnnode-frontend"))
    for (machine, kind, name, user), settings in zip(members, guide.blocks(heading, "yaml"), strict=True):
        machine.put(f"/etc/lnnode/{kind}.yaml", guide.filled(settings))
        offline.run(
            f"tar -cC certs {name}.pem {name}.key authority.pem revoked.pem | ssh {machine.name} 'tar -xC /etc/lnnode'"
        )
        for unit in (ROOT / "deploy" / "systemd").iterdir():
            machine.put(f"/etc/systemd/system/{unit.name}", unit.read_text())
        machine.run(f"useradd --system {user}; chown {user} /etc/lnnode/*")
    units = backend.systemd["lnnode-backend"], frontend.systemd["lnnode-frontend@1"]
    for unit in units:
        unit.machine.run(f"systemctl enable --now {unit.name}")

    async def ready():
        return all(unit.ready for unit in units)

    await until(ready, START_S, "both are ready")
    assert "accepts this certificate" in frontend.run("lnnode doctor").stdout
    assert (
        "BOLT 8 handshake through 10.0.0.11:9735"
        in backend.run("lnnode doctor --cluster --through 10.0.0.11:9735").stdout
    )

    offline.run(
        "lnnode certs revoke b-1 --dir certs; ssh main 'cat > /etc/lnnode/revoked.pem' < certs/revoked.pem"
    )
    said = frontend.run("lnnode doctor", check=False)
    assert (said.returncode, "rejects this certificate" in said.stdout) == (1, True), said.stdout
    assert "b-1" not in backend.run("lnnode cluster").stdout
