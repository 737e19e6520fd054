"""What the guides take for granted: a chain, PostgreSQL with TLS, and a Tor network."""

import secrets
import subprocess
import sys
from pathlib import Path

from chain_rpc import JsonRpc
from hosts import Host
from postgres_server import Server
from waiting import until

from tor.daemon import BASE
from tor.testnet import TorNetwork

RPC_PORT, ZMQ_PORT = 18443, 28332
START_S = 60
DURABLE = ("fsync=on", "synchronous_commit=on", "full_page_writes=on")


class HostRpc(JsonRpc):
    """The chain's RPC, called from a host."""

    def __init__(self, host: Host, *where: str) -> None:
        super().__init__(*where)
        self._host = host

    def _call(self, method: str, body: bytes):
        return self._host.here(lambda: super(HostRpc, self)._call(method, body))


async def start_chain(host: Host, address: str, directory: Path) -> HostRpc:
    """Stands for bitcoind; returns the RPC of the wallet that mines."""
    password, log = secrets.token_hex(16), directory / "chain.log"
    argv = [
        Path(sys.executable).with_name("lnsim"),
        "chain",
        "--datadir",
        directory / "chain",
        "--host",
        address,
    ]
    argv += ["--rpc-port", RPC_PORT, "--zmq-port", ZMQ_PORT]
    argv += ["--rpcuser", "lnnode", "--rpcpassword", password, "--blocks", 120]
    host.popen(*argv, log=log)

    async def up() -> bool:
        return "rpc_url" in log.read_text()

    await until(up, START_S, "the chain")
    return HostRpc(host, f"http://{address}:{RPC_PORT}/wallet/", "lnnode", password)


class Database(Server):
    """As docs/operate/database.md says. Its administrator's socket is on this machine; its port is on the host alone."""

    def __init__(self, host: Host, address: str) -> None:
        self._host, self._address = host, address
        self.password = secrets.token_hex(16)
        super().__init__()

    @property
    def certificate(self) -> str:
        return (self.directory / "data" / "server.crt").read_text()

    def start(self) -> None:
        data = self.directory / "data"
        with (data / "pg_hba.conf").open("a") as rules:
            rules.write("hostssl lnnode lnnode 10.0.0.0/24 scram-sha-256\n")
        argv = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
        argv += ["-subj", f"/CN={self._address}", "-addext", f"subjectAltName=IP:{self._address}"]
        argv += ["-keyout", "server.key", "-out", "server.crt"]
        subprocess.run(argv, check=True, capture_output=True, cwd=data, user="postgres", umask=0o077)
        self.serve()

    def serve(self) -> None:
        """Also after `stop`."""
        data = self.directory / "data"
        settings = [
            f"listen_addresses={self._address}",
            f"unix_socket_directories={self.directory}",
            "ssl=on",
            *DURABLE,
        ]
        argv = [self._bin / "postgres", "-D", data, *(word for each in settings for word in ("-c", each))]
        self._host.popen(*argv, log=self.directory / "log", user="postgres", cwd=self.directory)

    async def create(self) -> None:
        """`lnnode` is the administrator's name here, so it only gets its password."""
        import psycopg

        async def up() -> bool:
            try:
                return bool(self.execute("SELECT 1"))
            except psycopg.OperationalError:
                return False

        await until(up, START_S, "PostgreSQL")
        self.set_password(self.password)
        self.execute("CREATE DATABASE lnnode OWNER lnnode")

    def set_password(self, password: str) -> None:
        self.execute(f"ALTER ROLE lnnode LOGIN PASSWORD '{password}'")


class PrivateTor(TorNetwork):
    """On the loopback of a machine, whose own Tor is Debian's unit with this network's authority."""

    def __init__(self, machine) -> None:
        super().__init__(namespace=False)
        self._machine = machine
        self.socks = f"{machine.host.address}:9150"  # of another Tor: a peer's

    def inside(self):
        return self._machine.host.inside()

    def start(self) -> None:
        self.__enter__()
        self.service.stop()
        self.client.stop()
        base = BASE.replace("OutboundBindAddress 127.0.0.1", "")  # its targets are on other hosts
        self._machine.put("/etc/tor/torrc", f"{base}\n{self._authority_line}\nLog notice stdout\n")
        self._machine.run(
            "install -d -m 2700 -o debian-tor -g debian-tor /var/lib/tor; systemctl start tor@default"
        )
        self.join("peer", f"SocksPort {self.socks} ExtendedErrors")
