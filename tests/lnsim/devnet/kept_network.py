"""`lnsim up --dir` as a process of its own, and an application that knows it only by its `.env`."""

import json
import shlex
import socket
import ssl
import subprocess
import sys
import urllib.request
import zipfile
from contextlib import suppress
from pathlib import Path

import psutil
from typer.testing import CliRunner
from waiting import block_until

from lnsim.client import Client
from lnsim.commands.net import net_app
from lnsim.devnet.directory import NetworkDirectory
from lnsim.devnet.process_tree import kill_sessions, members

LNSIM = Path(sys.executable).with_name("lnsim")
START_S = 280


class Network:
    def __init__(self, path: Path) -> None:
        self.path, self.directory = path, NetworkDirectory(path)
        self.details: dict = {}

    def up(self, *arguments) -> str:
        """Start it in the background. Returns what it has written to stderr."""
        command = [LNSIM, "up", "--dir", self.path, "--detach", "--json", *arguments]
        done = subprocess.run(command, capture_output=True, text=True, timeout=START_S, check=False)
        assert done.returncode == 0, done.stderr
        self.details = json.loads(done.stdout)
        return done.stderr

    def net(self, line: str, *, status: int = 0) -> str:
        """What `lnsim net` prints."""
        done = CliRunner().invoke(
            net_app, [*shlex.split(line), "--dir", str(self.path)], catch_exceptions=False
        )
        assert done.exit_code == status, done.output
        return done.output

    def status(self) -> dict:
        return json.loads(self.net("status --json"))

    def channels(self) -> dict[str, dict]:
        return {"-".join(channel["nodes"]): channel for channel in self.status()["channels"]}

    def wait_idle(self) -> dict:
        """The chain, nodes and channels, once all answer and no HTLC is in flight."""

        def picture() -> dict | None:
            status = self.status()
            is_idle = all(node["wallet_sat"] is not None for node in status["nodes"]) and all(
                (channel["state"], channel["htlcs"]) == ("usable", 0) for channel in status["channels"]
            )
            return {key: status[key] for key in ("chain", "nodes", "channels")} if is_idle else None

        return block_until(picture, what="the network is idle", poll_s=0.2)

    def processes(self) -> list[psutil.Process]:
        running = self.directory.read_running()
        return [psutil.Process(running.pid), *members(running.sessions, self.directory.path)]

    def kill(self, *, everything: bool) -> None:
        """SIGKILL to `lnsim up`, and to all its processes or none."""
        processes = self.processes()[: None if everything else 1]
        for process in processes:
            with suppress(psutil.NoSuchProcess):
                process.kill()
        block_until(lambda: are_gone(processes))

    def close(self) -> None:
        if running := self.directory.read_running():
            CliRunner().invoke(net_app, ["down", "--dir", str(self.path)])
            kill_sessions(running.sessions, self.directory.path)


def are_gone(processes) -> bool:
    def is_gone(process) -> bool:
        with suppress(psutil.NoSuchProcess):
            return process.status() == psutil.STATUS_ZOMBIE
        return True

    return all(map(is_gone, processes))


class Application:
    """Reads the file once."""

    def __init__(self, path: Path) -> None:
        self.text = path.read_text()
        self.env = dict(word.split("=", 1) for word in shlex.split(self.text))

    def node(self, name: str) -> Client:
        return Client(self.env[f"{name}_API"], self.env[f"{name}_API_PASSWORD"])

    def lnd(self, name: str, route: str, **body) -> dict:
        context = ssl.create_default_context(cafile=self.env.get(f"{name}_LND_CERT_PATH"))
        context.load_verify_locations(cadata=bytes.fromhex(self.env[f"{name}_LND_CERT_HEX"]).decode())
        headers = {"Grpc-Metadata-macaroon": self.env[f"{name}_LND_MACAROON_HEX"]}
        data = json.dumps(body).encode() if body else None
        opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
        )
        with opener.open(
            urllib.request.Request(self.env[f"{name}_LND_REST"] + route, data, headers), timeout=60
        ) as answer:
            return json.load(answer)

    def cln(self, name: str, method: str, **params) -> dict:
        with socket.socket(socket.AF_UNIX) as connection, connection.makefile("rb") as lines:
            connection.connect(self.env[f"{name}_CLN_SOCKET"])
            connection.sendall(
                json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}).encode()
            )
            return json.loads(lines.readline())["result"]


def polar_export(path: Path, nodes: dict[str, str], channels=(), **network) -> Path:
    """`nodes`: Polar's implementations, by name. A channel is its opener, peer, capacity and the peer's balance."""
    lightning = [
        {"id": number, "name": name, "implementation": implementation, "docker": {"image": "", "command": ""}}
        for number, (name, implementation) in enumerate(nodes.items())
    ]
    links = {
        f"{name}-backend1": {
            "from": {"nodeId": name},
            "to": {"nodeId": "backend1"},
            "properties": {"type": "backend"},
        }
        for name in nodes
    }
    for number, (opener, peer, capacity_sat, peers_sat) in enumerate(channels):
        properties = {"type": "open-channel", "status": "Open", "isPrivate": False}
        properties |= {"capacity": str(capacity_sat), "toBalance": str(peers_sat)}
        links[str(number)] = {"from": {"nodeId": opener}, "to": {"nodeId": peer}, "properties": properties}
    export = {
        "network": {
            "nodes": {"bitcoin": [{"name": "backend1"}], "lightning": lightning, "tap": []},
            **network,
        },
        "chart": {"links": links},
    }
    with zipfile.ZipFile(path, "w") as archive:
        archive.writestr("export.json", json.dumps(export))
    return path
