"""The hosts of docs/operate/multi-host.md with systemd as their init, a chain, a Tor network and peers.

All that the tests know is in `facts.json`. With KEEP_HOSTS=DIRECTORY the hosts stay up after a run, so that one step can
be run again. `python booted_site.py DIRECTORY/NAME` ends them, and `... DIRECTORY/NAME HOST COMMAND` runs a command.
"""

import asyncio
import contextlib
import hashlib
import json
import os
import secrets
import shutil
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

import yaml

if __name__ == "__main__":
    sys.path.append(str(Path(__file__).parents[1] / "support"))

from booted import PYTHON, BootedHost, start, until
from deployed import ADDRESSES, BITCOIND, DATABASE, FRONT_DOOR, PEERS
from guide import Guide
from hosts import Host, Lan
from machine import ROOT, install_wheel
from services import RPC_PORT, ZMQ_PORT, HostRpc

from node.errors import Refused
from node.runtime.http.api_client import ApiAccess, call
from tor.daemon import BASE

BIN = Path(sys.executable).parent
HOSTS = {**ADDRESSES, "db": (DATABASE,)}
SERVICES = {
    "lb": ("haproxy",),
    "db": ("postgresql",),
    "tor": ("tor",),
    "mon": ("prometheus", "prometheus-alertmanager"),
}
# What the packages' installation does.
POSTINST = {
    "db": "install -d -o postgres -g postgres /etc/postgresql /var/lib/postgresql /var/log/postgresql\n"
    "pg_createcluster 15 main -- --no-sync; systemctl daemon-reload; systemctl start postgresql@15-main",
    "tor": "install -d -m 2700 -o debian-tor -g debian-tor /var/lib/tor /var/log/tor",
    "mon": "install -d -o prometheus /var/lib/prometheus /var/lib/prometheus/alertmanager",
}
AMOUNT_MSAT, CAPACITY_SAT, PUSH_MSAT = 100_000, 1_000_000, 400_000_000
ONION_PEER_PORT = 9835


class BootedSite:
    def __init__(self, directory: Path, *, is_kept: bool) -> None:
        self.directory, self.is_kept = directory, is_kept
        self.lan = Lan("lnsd" + hashlib.sha256(bytes(directory)).hexdigest()[:8])
        everything = {**HOSTS, "chain": (BITCOIND,), "world": PEERS[:1]}
        self.lan.hosts = {name: Host(self.lan, name, each) for name, each in everything.items()}
        self.hosts = {
            name: BootedHost(self.lan.hosts[name], directory / name, directory / "lan") for name in HOSTS
        }
        self._file = directory / "facts.json"
        self.facts = json.loads(self._file.read_text()) if self._file.exists() else {}

    def note(self, **facts) -> None:
        self.facts |= facts
        self._file.write_text(json.dumps(self.facts))

    # before the guide begins

    def prepare(self, names: tuple[str, ...], commit: str = "") -> None:
        """`commit`: the release that the hosts have, if not this checkout."""
        (self.directory / "lan").mkdir(parents=True)
        self.note(words={"DB_PASSWORD": secrets.token_hex(16), "RPC_PASSWORD": secrets.token_hex(16)})
        self.lan.__enter__()
        for host in self.lan.hosts.values():
            host.plug_in()
        self._install_release(commit)
        argv = [
            BIN / "lnsim",
            "chain",
            "--datadir",
            self.directory / "chain",
            "--host",
            BITCOIND,
            "--blocks",
            120,
        ]
        argv += ["--rpc-port", RPC_PORT, "--zmq-port", ZMQ_PORT, "--rpcuser", "lnnode"]
        self._serve(
            "chain", "chain", [*argv, "--rpcpassword", self.facts["words"]["RPC_PASSWORD"]], "rpc_url"
        )
        relays = [sys.executable, Path(__file__).with_name("tor_relays.py"), ONION_PEER_PORT]
        self.note(tor=self._serve("tor", "relays", relays, '"ready"'))
        for name in names:
            self.new_host(name)

    def _install_release(self, commit: str) -> None:
        checkout = self.directory / "checkout" if commit else ROOT
        if commit:
            checkout.mkdir()
            archive = subprocess.run(
                ["git", "archive", commit], cwd=ROOT, check=True, capture_output=True
            ).stdout
            subprocess.run(["tar", "-x"], cwd=checkout, input=archive, check=True)
        venv = install_wheel(self.directory / "wheel", checkout, PYTHON)
        subprocess.run([ROOT / ".ci" / "install", venv, "--quiet", "pip"], check=True)
        ours = [each for name in ("node", "tor") for each in venv.glob(f"lib/*/site-packages/{name}")]
        subprocess.run([venv / "bin" / "python", "-m", "compileall", "-q", *ours], check=True)

    def _serve(self, host: str, name: str, argv: list, ready: str) -> dict:
        log = self.directory / f"{name}.log"
        environment = {**os.environ, "TMPDIR": self.facts.get("tmp") or tempfile.mkdtemp(prefix="lnsd-")}
        self.note(tmp=environment["TMPDIR"])
        process = start(self.lan.hosts[host], argv, log, outlives_us=self.is_kept, env=environment)
        if not self.is_kept:
            self.lan.processes.append(process)

        def announced() -> str:
            assert process.poll() is None, log.read_text()
            return next(
                (line for line in log.read_text().splitlines(True) if ready in line and "\n" in line), ""
            )

        return json.loads(until(announced, name))

    def new_host(self, name: str) -> None:
        """With its packages, in place of any that had this name."""
        host = self.hosts[name]
        host.destroy()
        host.install(
            None if name in ("db", "mon") else self.directory / "wheel" / "venv", SERVICES.get(name, ())
        )
        if name == "tor":  # its targets are on other hosts
            base = BASE.replace("OutboundBindAddress 127.0.0.1", "")
            host.put("/etc/tor/torrc", f"{base}\n{self.facts['tor']['authority']}\nLog notice stdout\n")
        host.power_on(outlives_us=self.is_kept)
        host.await_boot()
        if name in POSTINST:
            units = " ".join(SERVICES[name]).replace("tor", "tor@default")
            host.run(f"{POSTINST[name]}\nsystemctl reset-failed\nsystemctl restart {units}")

    def start_peer(self, name: str, host: str, listen: str) -> str:
        """A standalone node; returns its id."""
        bitcoind = {
            "url": f"http://{BITCOIND}:{RPC_PORT}",
            "zmq": f"tcp://{BITCOIND}:{ZMQ_PORT}",
            "user": "lnnode",
        }
        backend = {
            "data_dir": str(self.directory / name),
            "api": self.peer(name).address,
            "bitcoind": bitcoind | {"password": self.facts["words"]["RPC_PASSWORD"]},
            "channels": {"to_self_delay": 200},
        }
        config = self.directory / f"{name}.yaml"
        config.write_text(yaml.safe_dump({"listen": listen, "backend": backend}))
        return self._serve(host, name, [BIN / "lnnode", "standalone", config], '"ready"')["node_id"]

    def end(self) -> None:
        for host in self.hosts.values():
            host.power_off()
        self.lan.close()
        for each in (self.facts.get("tmp"), self.directory):
            if each:
                shutil.rmtree(each, ignore_errors=True)

    # the guides

    def guide(self, page: str = "multi-host.md") -> Guide:
        return Guide(page, self.hosts, **self.facts["words"])

    def follow(self, heading: str, guide: Guide | None = None, **instead: str) -> str:
        guide = guide or self.guide()
        try:
            return guide.follow(heading, **instead)
        finally:
            self.note(words=guide.placeholders)

    def run(self, host: str, script: str, *, check: bool = True) -> str:
        return self.hosts[host].run(script, check=check).stdout

    # asking

    def peer(self, name: str = "peer") -> ApiAccess:
        return ApiAccess(f"unix:{self.facts['tmp']}/{name}.sock")

    def ask(self, name: str, /, **arguments):
        """The node, at whichever backend answers. None while none does."""
        for host in (self.hosts[each] for each in ("be1", "be2", "fe1")):
            with contextlib.suppress(Refused):
                return call(ApiAccess(f"unix:{host.socket('/var/lib/lnnode/api.sock')}"), name, **arguments)
        return None

    def states(self) -> dict[str, str]:
        return {each["name"]: each["state"] for each in (self.ask("members") or {"members": ()})["members"]}

    def backend(self, state: str) -> str:
        """The host of the leader, or of the standby."""
        return until(lambda: next((name for name, its in self.states().items() if its == state), ""), state)

    def chain(self, method: str, *arguments):
        url, password = f"http://{BITCOIND}:{RPC_PORT}/wallet/", self.facts["words"]["RPC_PASSWORD"]
        return asyncio.run(HostRpc(self.lan.hosts["chain"], url, "lnnode", password).call(method, *arguments))

    def mine(self, blocks: int) -> None:
        self.chain("generatetoaddress", blocks, self.chain("getnewaddress"))

    # payments

    def open_channel(self) -> None:
        """A peer on the internet opens it, through the balancer."""
        self.note(node_id=self.ask("getinfo")["node_id"])
        self.note(peer_id=self.start_peer("peer", "world", f"{PEERS[0]}:9735"))
        for address in (
            self.run("be1", "lnnode address").strip(),
            call(self.peer(), "newaddress")["address"],
        ):
            self.chain("sendtoaddress", address, 1)
        self.mine(1)
        until(lambda: call(self.peer(), "wallet")["confirmed_sat"], "the peer has funds")
        call(self.peer(), "connect", node_id=f"{self.facts['node_id']}@{FRONT_DOOR[0]}:{FRONT_DOOR[1]}")
        call(
            self.peer(), "open", node_id=self.facts["node_id"], funding_sat=CAPACITY_SAT, push_msat=PUSH_MSAT
        )
        until(lambda: self.chain("getrawmempool"), "the funding is published")
        self.mine(6)
        self.balance_msat()

    def balance_msat(self) -> int:
        """The node's, once nothing is in flight and both ends agree."""

        def at_rest() -> int:
            ends = [*(self.ask("channels") or ()), *call(self.peer(), "channels")]
            if len(ends) != 2 or any(
                each["offered"] or each["received"] or not each["usable"] for each in ends
            ):
                return 0
            ours, theirs = ends
            return ours["local_msat"] if ours["local_msat"] == theirs["remote_msat"] else 0

        return until(at_rest, "both ends of the channel are at rest")

    def _paid_msat(self) -> int:
        """By the peer to the node, less the reverse, as the payers recorded it."""
        theirs, ours = call(self.peer(), "payments", count=10_000), self.ask("payments", count=10_000)
        return sum(
            sign * each["amount_msat"]
            for sign, payments in ((1, theirs), (-1, ours))
            for each in payments
            if each["status"] == "settled"
        )

    @contextlib.contextmanager
    def paying(self):
        """Payments both ways before, during and after the block; then every millisatoshi is where they say."""
        over, counts = threading.Event(), {"in": 0, "out": 0, "failed": 0}
        keysends = {
            "in": lambda: call(
                self.peer(), "keysend", node_id=self.facts["node_id"], amount_msat=AMOUNT_MSAT
            ),
            "out": lambda: self.ask(
                "keysend", node_id=self.facts["peer_id"], amount_msat=AMOUNT_MSAT - 1_000
            ),
        }

        def pay(direction: str) -> None:
            while not over.wait(1):
                try:
                    is_settled = (keysends[direction]() or {}).get("status") == "settled"
                except Refused:
                    is_settled = False
                counts[direction if is_settled else "failed"] += 1

        def settle() -> None:
            before = dict(counts)
            until(lambda: all(counts[each] > before[each] for each in keysends), "payments settle both ways")

        threads = [threading.Thread(target=pay, args=(each,)) for each in keysends]
        for each in threads:
            each.start()
        try:
            settle()
            yield counts
            settle()
        finally:
            over.set()
            for each in threads:
                each.join()
        print(f"payments: {counts}")
        assert self.balance_msat() == PUSH_MSAT + self._paid_msat()


@contextlib.contextmanager
def booted_site(name: str, temporary: Path, hosts: tuple[str, ...], commit: str = ""):
    kept = os.environ.get("KEEP_HOSTS")
    site = BootedSite(Path(kept or temporary).absolute() / name, is_kept=bool(kept))
    try:
        if not site.facts:
            site.prepare(hosts, commit)
        yield site
    finally:
        if not kept:
            site.end()


if __name__ == "__main__":
    place = Path(sys.argv[1]).absolute()
    if not (place / "facts.json").exists():
        sys.exit(f"{place}: has no facts.json; name a directory below KEEP_HOSTS")
    if len(sys.argv) == 4:
        print(BootedSite(place, is_kept=True).run(*sys.argv[2:], check=False), end="")
    else:
        BootedSite(place, is_kept=True).end()
