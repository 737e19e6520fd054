"""The cluster of docs/operate/multi-host.md: fresh machines, what the guide takes for granted, and ways to watch it."""

import asyncio
import json
import os
import re
import socket
import ssl
import sys
import urllib.parse
import urllib.request
from pathlib import Path

import yaml
from guide import Guide
from hosts import Host, Lan
from ldk_peer import LdkPeer
from machine import ROOT, Machines
from processes import Child
from services import START_S, Database, HostRpc, PrivateTor, start_chain
from systemd import Unit
from waiting import until

from lnsim.process.api_client import NodeApiClient
from node.config.model import BackendConfig

ADDRESSES = {
    "lb": ("10.0.0.5", "203.0.113.7"),
    "fe1": ("10.0.0.11",),
    "fe2": ("10.0.0.12",),
    "fe3": ("10.0.0.13",),
    "be1": ("10.0.0.21",),
    "be2": ("10.0.0.22",),
    "mon": ("10.0.0.30",),
    "tor": ("10.0.0.40",),
}
DATABASE, BITCOIND = "10.0.0.23", "10.0.0.24"
PEERS = tuple(f"198.51.100.{number}" for number in range(100, 201))
FRONT_DOOR = ("203.0.113.7", 9735)
LEASE_S = BackendConfig().lease_s


class HostChild(Child):
    """One of the tests' peers, on a host."""

    def __init__(self, name: str, host: Host) -> None:
        super().__init__(name)
        self._host = host

    async def start(self, *command, **options) -> None:
        await super().start(*self._host.command(*command), **options)


class Deployed:
    def __init__(self, lan: Lan, directory: Path, venv: Path) -> None:
        self.directory = directory
        self.machines = Machines(lan, directory, venv)
        self.services, self.world = lan.host("services", DATABASE, BITCOIND), lan.host("world", *PEERS)
        self.node_id = ""
        self.leader = "be1"  # as far as the test has seen
        self.database: Database | None = None
        self.tor: PrivateTor | None = None
        self.ldk: LdkPeer | None = None

    async def prepare(self) -> None:
        """Up to where the guide begins."""
        for name, addresses in ADDRESSES.items():
            self.machines.add(name, *addresses)
        self.tor = PrivateTor(self.machines["tor"])
        tor = asyncio.create_task(asyncio.to_thread(self.tor.start))
        try:
            self.chain = await start_chain(self.services, BITCOIND, self.directory)
            self.database = Database(self.services, DATABASE)
            await self.database.create()
        finally:
            await tor
        for name in ("be1", "be2"):
            self.machines[name].put("/etc/ssl/database.pem", self.database.certificate)
        self.machines["lb"].run("mkdir /var/lib/haproxy /run/haproxy; systemctl start haproxy")
        self.machines["mon"].run("install -d -o prometheus /var/lib/prometheus")
        passwords = {"DB_PASSWORD": self.database.password, "RPC_PASSWORD": self.chain.password}
        self.guide = Guide("multi-host.md", self.machines, **passwords)

    async def follow(self, heading: str) -> str:
        """A section of the guide, while peers go on."""
        return await asyncio.to_thread(self.guide.follow, heading, be1=self.leader)

    async def run(self, host: str, script: str, **options):
        return await asyncio.to_thread(self.machines[host].run, script, **options)

    async def mine(self, blocks: int) -> None:
        await self.chain.call("generatetoaddress", blocks, await self.chain.call("getnewaddress"))

    def hurry_prometheus(self) -> None:
        """A minute lasts six seconds: every `for` is a tenth, and it looks every second."""
        machine = self.machines["mon"]
        config = yaml.safe_load(machine.path("/etc/prometheus/prometheus.yml").read_text())
        config["global"] = {"scrape_interval": "1s", "evaluation_interval": "1s"}
        for source in config["scrape_configs"][0]["http_sd_configs"]:
            source["refresh_interval"] = "1s"
        rules = yaml.safe_load(machine.path("/etc/prometheus/alerts.yml").read_text())
        for rule in (rule for group in rules["groups"] for rule in group["rules"]):
            rule["for"] = a_tenth(rule["for"])
        machine.run("promtool check config /etc/prometheus/prometheus.yml")
        machine.put("/etc/prometheus/prometheus.yml", yaml.safe_dump(config))
        machine.put("/etc/prometheus/alerts.yml", yaml.safe_dump(rules))
        machine.run("systemctl restart prometheus")

    # processes

    def unit(self, host: str) -> Unit:
        name = "lnnode-backend" if host.startswith("be") else f"lnnode-frontend@{host}-1"
        return self.machines[host].systemd[name]

    async def restart(self, host: str) -> None:
        """As systemd does after a failure."""
        await self.run(host, f"systemctl start {self.unit(host).name}")

    @property
    def standby(self) -> str:
        return "be2" if self.leader == "be1" else "be1"

    async def stand_by(self, host: str) -> None:
        async def stands_by() -> bool:
            return self.unit(host).ready and (await self.members())[host]["state"] == "standby"

        await self.restart(host)
        await until(stands_by, START_S, f"{host} stands by")

    async def taken_over(self, by: str) -> None:
        """Until the backend of that host, which stood by, leads."""

        async def leads() -> bool:
            return self.unit(by).ready["ready"] == "backend"

        await until(leads, 60, f"{by} leads")
        self.leader = by

    # asking

    def api_of(self, host: str) -> NodeApiClient:
        return NodeApiClient(f"unix:{self.machines[host].socket('/var/lib/lnnode/api.sock')}")

    @property
    def api(self) -> NodeApiClient:
        return self.api_of(self.leader)

    async def members(self) -> dict[str, dict]:
        return {each["name"]: each for each in (await self.api.call("members"))["members"]}

    async def frontends(self) -> dict[str, str]:
        """What `lnnode cluster` shows: id and state."""
        return {each["id"]: each["state"] for each in (await self.api.call("cluster"))["frontends"]}

    async def sessions(self) -> dict[str, int]:
        return {each["id"]: each["sessions"] for each in (await self.api.call("cluster"))["frontends"]}

    async def prometheus(self, query: str) -> list[dict]:
        """Each result's labels, its value under "value"."""
        url = f"http://127.0.0.1:9090/api/v1/query?{urllib.parse.urlencode({'query': query})}"
        found = json.loads(await fetch(self.machines["mon"].host, url))["data"]["result"]
        return [{**each["metric"], "value": float(each["value"][1])} for each in found]

    async def balancer(self) -> dict[str, str]:
        """HAProxy's word on each server: UP, DOWN, NOLB (takes no new peers)."""
        text = await fetch(self.machines["mon"].host, "http://10.0.0.5:8404/metrics")
        pattern = r'haproxy_server_status{proxy="frontends",server="([\w-]+)",state="(\w+)"} 1'
        return dict(re.findall(pattern, text))

    # peers

    async def start_ldk(self) -> LdkPeer:
        """On the host outside; it listens to nobody, so that every connection comes in through the balancer."""
        self.ldk = LdkPeer(HostRpc(self.world, self.chain.url, self.chain.user, self.chain.password), "ldk")
        self.ldk.child = HostChild("ldk", self.world)
        await self.ldk.start()
        return self.ldk

    def start_idle_peers(self, count: int) -> None:
        door = f"{FRONT_DOOR[0]}:{FRONT_DOOR[1]}"
        argv = [
            sys.executable,
            Path(__file__).with_name("idle_peers.py"),
            self.node_id,
            door,
            count,
            *PEERS[1:],
        ]
        self.world.popen(*argv, log=self.directory / "idle.log", env={**os.environ, "PYTHONPATH": str(ROOT)})

    async def end(self) -> None:
        if self.ldk is not None:
            await self.ldk.stop()
        self.machines.close()
        if self.tor is not None:
            self.tor.stop()
        if self.database is not None:
            self.database.end()


async def fetch(host: Host, url: str) -> str:
    def ask() -> str:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=5) as answer:
            return answer.read().decode()

    return await asyncio.to_thread(host.here, ask)


def a_tenth(duration: str) -> str:
    units_ms = {"s": 1_000, "m": 60_000, "h": 3_600_000}
    return f"{int(duration[:-1]) * units_ms[duration[-1]] // 10}ms"


def talk_tls(address: str, port: int, context: ssl.SSLContext) -> bytes:
    """What the other side says to whoever comes with that certificate, or none: nothing where it hangs up."""
    with socket.create_connection((address, port), timeout=3) as plain:
        try:
            with context.wrap_socket(plain) as talk:
                talk.sendall(b"\0" * 64)
                return talk.recv(100)
        except (ssl.SSLError, ConnectionResetError, BrokenPipeError):
            return b""
