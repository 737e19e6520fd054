"""`lntor init` with a real backend and real frontends, on the private Tor network."""

import asyncio
import getpass
import json
import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
import pytest_asyncio
from missing import installed
from onion import ROOT, SOON_S, until

from lnsim.peers.hub import HUB, InitialUtxos, NodeUnderTest
from lnsim.process.process import command
from node.membership.join_protocol import MemberPorts, parse_token
from node.membership.joining import join
from tor import admin, keyfile

pytestmark = [pytest.mark.tor, pytest.mark.asyncio(loop_scope="module")]

MAIN = [sys.executable, "-c", "from tor.entry import main; main()"]
# Stands in for systemd: `enable --now` and `restart` run the unit's command.
SYSTEMCTL = """#!/bin/sh
cd {root}
echo "$@" >> calls
case $1 in
    enable) test -e pid && exit 0 ;;
    restart) kill $(cat pid); flock var/lib/tor/lnsim.lock true ;;
    *) exit 0 ;;
esac
$(sed -n 's/^ExecStart=//p' etc/systemd/system/lntor.service) >> log 2>&1 &
echo $! > pid
"""


class Site:
    def __init__(self, network, directory):
        self.network, self.directory = network, directory
        self.hub = NodeUnderTest(directory, 0, lambda *_: None)
        self.root = Path(tempfile.mkdtemp(dir=network.directory))
        for folder in ("var/lib/tor", "run/systemd/system", "bin"):
            (self.root / folder).mkdir(parents=True)
        (self.root / "bin/systemctl").write_text(SYSTEMCTL.format(root=self.root))
        (self.root / "bin/systemctl").chmod(0o755)

    def address(self):
        return f"127.0.0.1:{self.network.free_port()}"

    async def start(self):
        await self.hub.start_chain({HUB: InitialUtxos()})
        cluster = {"directory": str(self.directory / "main"), "listen": self.address(), "host": "127.0.0.1"}
        await self.hub.start_backend({"announce_addresses": [], "link": self.address(), "cluster": cluster})

    async def token(self, role):
        return (await self.hub.api.call("token", role=role))["token"]

    async def add_frontend(self, name):
        """Its PROXY address."""
        ports = MemberPorts(
            **{each: self.network.free_port() for each in ("listen", "proxy_listen", "admin")}
        )
        token = parse_token(await self.token("frontend"))
        joined = await asyncio.to_thread(join, token, self.directory / name, name, "", ports)
        argv = [*command("lnnode"), "frontend", self.hub.write(name, joined.settings)]
        await self.hub.supervisor.start(name, argv, restart=False)
        return f"127.0.0.1:{ports.proxy_listen}"

    async def run(self, *argv):
        environment = os.environ | {"PATH": f"{self.root}/bin:{os.environ['PATH']}"}
        return await asyncio.to_thread(
            subprocess.run, argv, cwd=ROOT, env=environment, capture_output=True, text=True, check=False
        )

    async def init(self, *words):
        place = ["--root", str(self.root), "--user", getpass.getuser(), "--name", "onion", "--timeout", "90"]
        tor = ["--control", f"unix:{self.network.service.control_socket}"]
        return await self.run(
            *MAIN, "init", *place, *tor, "--socks", f"127.0.0.1:{self.network.socks_port}", *words
        )

    async def remove(self, name):
        done = await self.run(
            *command("lnnode"), "remove", name, "--config", str(self.directory / "backend.yaml")
        )
        assert done.returncode == 0, done.stderr

    def status(self):
        return admin.call(str(self.root / "run/lntor/admin.sock"), "GET", "/status")

    async def serves(self, *targets):
        def does():
            seen = self.status()
            return seen["in_sync"] and {each["address"] for each in seen["targets"] if each["up"]} == {
                *targets
            }

        await until(does, SOON_S, f"targets {targets}")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def site(network, within, tmp_path_factory):
    made = Site(network, tmp_path_factory.mktemp("site"))
    try:
        await made.start()
        made.first = await made.add_frontend("one")
        made.tor_token = await made.token("tor")
        made.early = await made.init(made.tor_token, "--directory", "/nonexistent/onion")
        made.done = await made.init(made.tor_token)
        yield made
    finally:
        if (made.root / "pid").exists():
            os.kill(int((made.root / "pid").read_text()), signal.SIGTERM)
        await made.hub.stop()


@pytest.fixture(scope="module", autouse=True)
def within(network):
    with network.inside():
        yield


async def test_one_command_gives_an_announced_address_that_reaches_the_node(site):
    assert site.done.returncode == 0, site.done.stdout + site.done.stderr
    address = site.status()["address"]
    assert "answered a BOLT 8 handshake through Tor" in site.done.stdout
    assert site.done.stdout.endswith(f" {site.hub.node_id}@{address}\n")
    assert (await site.hub.api.call("getinfo"))["addresses"] == [address]
    copy = site.root / "var/backups/lntor" / address.partition(":")[0] / keyfile.SECRET_FILE
    assert keyfile.read_key(copy) == keyfile.read_key(site.root / "var/lib/tor/lnsim" / keyfile.SECRET_FILE)
    assert copy.exists()
    checked = await site.run(*MAIN, "check", "--json", "--config", str(site.root / "etc/lntor/tor.yaml"))
    levels = {each["about"]: each["level"] for each in json.loads(checked.stdout)}
    assert levels["cluster"] == levels[f"target {site.first}"] == "ok"


async def test_a_mistake_does_not_use_the_token_up(site):
    assert site.early.returncode == 2
    assert "--directory" in site.early.stderr
    assert "joined " in site.done.stdout


async def test_systemd_accepts_the_unit(site):
    done = await site.run(
        installed("systemd-analyze"), "verify", str(site.root / "etc/systemd/system/lntor.service")
    )
    assert (done.returncode, "lntor" in done.stderr) == (0, False), done.stderr


async def test_running_it_again_changes_nothing(site):
    pid = (site.root / "pid").read_text()
    again = await site.init(site.tor_token)
    assert again.stdout.splitlines()[-1] == site.done.stdout.splitlines()[-1], again.stderr
    assert "wrote" not in again.stdout
    assert (site.root / "pid").read_text() == pid


async def test_targets_follow_the_membership(site):
    second = await site.add_frontend("two")
    await site.serves(site.first, second)
    await site.remove("two")
    await site.serves(site.first)
    # The removed frontend is down before the next poll of the membership drops it from the list.
    await until(lambda: len(site.status()["targets"]) == 1, SOON_S, "the removed target is dropped")


async def test_it_follows_a_rotation_of_the_ca(site):
    files = [site.root / "var/lib/lntor" / name for name in ("member.pem", "authority.pem")]
    before = [each.read_text() for each in files]
    rotated = await site.run(
        *command("lnnode"), "certs", "rotate", "--config", str(site.directory / "backend.yaml")
    )
    assert rotated.returncode == 0, rotated.stdout + rotated.stderr
    await until(lambda: before[1] not in files[1].read_text(), SOON_S, "the old CA is gone")
    assert files[0].read_text() != before[0]
    await until(lambda: site.status()["membership"] == {"problem": None}, SOON_S, "it is still a member")


async def test_a_removed_member_says_so_and_joins_again_with_its_address(site):
    await site.remove("onion")
    await until(lambda: site.status()["membership"]["problem"], SOON_S, "the removal is noticed")
    again = await site.init(await site.token("tor"), "--no-check")
    assert again.stdout.splitlines()[-1] == site.done.stdout.splitlines()[-1], again.stderr


async def test_the_rendered_balancer_has_the_live_frontends(site):
    done = await site.run(
        *command("lnnode"), "render", "haproxy", "--config", str(site.directory / "backend.yaml")
    )
    assert f"server one {site.first} send-proxy-v2" in done.stdout, done.stderr
