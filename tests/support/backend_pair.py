"""A leader and a joined standby as processes on PostgreSQL."""

import subprocess
from contextlib import contextmanager

import yaml
from installed_host import BIN, Place, lnnode, running
from ports import free_port
from waiting import block_until

from node.client import Client
from node.membership.joining import MemberPorts, join, parse_token
from node.rpc.errors import InvalidArgument, Unreachable

PATIENCE_S = 60
TODAYS = (BIN / "lnnode",)
SETTINGS = {
    "alias": "first",
    "lease_s": 5,
    "api_password": "all",
    "api_read_password": "read",
    "allowance": {"password": "shop", "per_payment_sat": 5},
}


def edit(place: Place, **changes) -> None:
    before = yaml.safe_load(place.config.read_text()) if place.config.exists() else {}
    place.config.write_text(yaml.safe_dump(before | changes))


class Pair:
    """Neither has --standby, like a single host that gained a standby."""

    def __init__(self, one: Place, two: Place) -> None:
        self.leader, self.standby = one, two
        self.processes: dict[Place, subprocess.Popen] = {}

    def start(self, place: Place, role: str, program=TODAYS) -> None:
        with (place.directory / "log").open("a") as log:
            self.processes[place] = subprocess.Popen(
                [*program, "backend", place.config], stdout=log, stderr=log
            )

        def has_role() -> bool:
            assert self.processes[place].poll() is None, (place.directory / "log").read_text()
            try:
                return self.client(place).call("role")["role"] == role
            except Unreachable:
                return False
            except InvalidArgument:  # a leader of 0.3.0
                return True

        block_until(has_role)

    def kill(self, place: Place) -> None:
        process = self.processes.pop(place)
        process.kill()
        process.wait()

    def rejoin(self) -> None:
        """After a failover."""
        self.leader, self.standby = self.standby, self.leader
        self.start(self.standby, "standby")

    def address(self, place: Place) -> str:
        return f"unix:{place.directory / 'api.sock'}"

    def client(self, place: Place, password: str = "all") -> Client:
        return Client(self.address(place), password)

    def on_standby(self, *argv) -> str:
        return lnnode(*argv, "--config", self.standby.config)


def first_settings(place: Place, database: str, rpc_port: int) -> dict:
    listen = f"127.0.0.1:{free_port()}"
    return SETTINGS | {
        "database": database,
        "link": f"127.0.0.1:{free_port()}",
        "admin": f"127.0.0.1:{free_port()}",
        "bitcoind": {"url": f"http://127.0.0.1:{rpc_port}", "user": "rpc", "password": "secret"},
        "cluster": {
            "directory": str(place.directory / "cluster"),
            "listen": listen,
            "host": "127.0.0.1",
            "name": "one",
        },
    }


@contextmanager
def started(tmp_path_factory, postgres, first=TODAYS):
    """`first`: the command line of the leader's `lnnode`."""
    one, two = (Place(tmp_path_factory.mktemp("h"), None) for _ in range(2))
    made, port = Pair(one, two), free_port()
    argv = ["--datadir", tmp_path_factory.mktemp("chain"), "--rpc-port", port, "--zmq-port", free_port()]
    argv += ["--rpcuser", "rpc", "--rpcpassword", "secret"]
    with running(BIN / "lnsim", "chain", *map(str, argv), ready="rpc_url"):
        try:
            edit(one, data_dir=str(one.directory), **first_settings(one, postgres.database(), port))
            made.start(one, "leader", first)
            token = made.client(one).call("token", role="standby", confirm_seed=True)["token"]
            ports = MemberPorts(link=free_port(), join=free_port(), admin=free_port())
            joined = join(parse_token(token), two.directory / "cluster", "two", "", ports)
            two.seed.touch(0o600)
            two.seed.write_text(joined.seed)
            edit(two, data_dir=str(two.directory), **joined.settings)
            made.start(two, "standby")
            yield made
        finally:
            for place in list(made.processes):
                made.kill(place)
