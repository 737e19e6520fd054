"""`lnnode init` and `lnnode join` without root and without systemd; tests/cluster has them with both."""

import contextlib
import itertools
import json
import os
import pty
import re
import shlex
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import yaml
from ports import free_port
from typer.testing import CliRunner

from node.cli import app
from node.errors import Refused

pytestmark = pytest.mark.e2e

BIN = Path(sys.executable).parent
PASSWORD = "0123 #x: y"  # YAML would make something else of it
PORT = 19735
_numbers = itertools.count(1)


@contextlib.contextmanager
def running(*argv, ready: str):
    with subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as process:
        try:
            yield next(json.loads(line) for line in process.stdout if ready in line)
        finally:
            process.send_signal(signal.SIGKILL)


@pytest.fixture(scope="module")
def bitcoin_dir(tmp_path_factory):
    """The data directory of a bitcoind, which the embedded chain plays."""
    directory, port = tmp_path_factory.mktemp("bitcoin"), free_port()
    (directory / "bitcoin.conf").write_text(f"regtest=1\n[regtest]\nrpcport={port}\n")
    (directory / "regtest").mkdir()
    (directory / "regtest" / ".cookie").write_text(f"rpc:{PASSWORD}")
    argv = ["--datadir", directory / "chain", "--rpc-port", port, "--zmq-port", free_port()]
    with running(
        BIN / "lnsim",
        "chain",
        *map(str, argv),
        "--rpcuser",
        "rpc",
        "--rpcpassword",
        PASSWORD,
        ready="rpc_url",
    ):
        yield directory


class Place:
    """Stands for a host: a directory and a loopback address."""

    def __init__(self, directory: Path, bitcoin_dir: Path) -> None:
        self.directory, self.seed, self.config = directory, directory / "seed", directory / "backend.yaml"
        self.address = f"127.{1 + os.getpid() // 256 % 250}.{os.getpid() % 256}.{next(_numbers)}"
        self.flags = ["--dir", directory, "--address", self.address, "--port", PORT]
        self.init_flags = [*self.flags, "--listen", self.address, "--bitcoin-dir", bitcoin_dir]

    def init(self, *flags) -> str:
        return lnnode("init", *self.init_flags, *flags)

    def join(self, token: str, *flags) -> str:
        return lnnode("join", token, *self.flags, *flags)

    def files(self) -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in (self.seed, *self.directory.glob("*.yaml"))}


@pytest.fixture
def host(tmp_path_factory, bitcoin_dir):
    return lambda: Place(tmp_path_factory.mktemp("h") / "n", bitcoin_dir)


def lnnode(*argv) -> str:
    result = CliRunner().invoke(app, list(map(str, argv)), catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.output


def start(printed: str, kind: str, ready: str = ""):
    """The command that `init` or `join` said to run."""
    (line,) = re.findall(rf"^  (\S+ {kind} .*)$", printed, re.MULTILINE)
    return running(*shlex.split(line), ready=f'"ready": "{ready or kind}"')


def token_in(printed: str) -> str:
    return re.search(r"lnjoin1\.\S+", printed)[0]


def test_a_node_from_nothing_and_a_frontend_that_is_removed_and_joins_again(host):
    first, second = host(), host()
    printed = first.init("--alias", "no", "--announce", first.address, "--wallet", "first")
    assert "created the wallet 'first'" in printed
    assert {path.stat().st_mode & 0o777 for path in first.files()} == {0o600}
    before = first.files()
    assert before[first.seed].decode().strip() not in printed
    with start(printed, "backend"), start(printed, "frontend"):
        assert "No unit was installed" not in first.init("--alias", "no"), "both run already"
        assert first.files() == before

        flags = ("--name", "other", "--listen", second.address)
        with pytest.raises(Refused, match=r"taken|already"):
            second.join(
                token_in(printed), "--name", next(first.directory.glob("frontends/*")).name, *flags[2:]
            )
        joined = second.join(token_in(printed), *flags)
        assert "has joined with this token" in second.join(token_in(printed), *flags, "--no-start")
        fresh = lnnode("token", "--role", "frontend", "--config", first.config)
        with pytest.raises(Refused, match="the token is still unused"):
            second.join(token_in(fresh), *flags)
        with start(joined, "frontend"):
            said = lnnode("doctor", first.config, "--cluster")
            assert f"ok    other: BOLT 8 handshake at {second.address}:{PORT}" in said
            assert f"ok    announced: BOLT 8 handshake at {first.address}:{PORT}" in said

        lnnode("remove", "other", "--config", first.config)
        said = CliRunner().invoke(app, ["doctor", str(second.directory / "frontend-other.yaml")])
        assert (said.exit_code, "its certificate is revoked" in said.output) == (1, True)
        assert "other serves peers" in second.join(token_in(fresh), *flags)


def test_a_standby_gets_the_seed_and_the_settings(host, postgres):
    first, second, url = host(), host(), postgres.database()
    printed = first.init("--database", url, "--frontends", 0, "--name", "one")
    with start(printed, "backend"):
        with pytest.raises(Refused, match=r"holds the node .* `lnnode join`"):
            second.init("--database", url)
        assert not second.directory.exists()
        token = token_in(lnnode("token", "--role", "standby", "--yes", "--config", first.config))
        joined = second.join(token, "--name", "two")
    assert "the standby is ready to take over" in joined
    assert "--standby" in joined
    assert second.seed.read_bytes() == first.seed.read_bytes()
    assert yaml.safe_load(second.config.read_text())["database"] == url


def test_a_seed_is_never_overwritten_or_replaced(host, tmp_path):
    place, saved, other = host(), tmp_path / "saved", tmp_path / "other"
    saved.write_text("AB" * 32 + "\r\n")
    other.write_text("cd" * 32)
    place.init("--seed", saved, "--no-start")
    before = place.files()
    assert before[place.seed] == b"ab" * 32 + b"\n"
    with pytest.raises(Refused, match="never overwritten"):
        place.init("--seed", other)
    with pytest.raises(Refused, match="exists with another alias, database"):
        place.init("--alias", "new", "--database", "postgresql:///x")
    assert place.files() == before

    place.seed.unlink()
    with pytest.raises(Refused, match="is missing; give this node's seed"):
        place.init()
    place.config.unlink()
    (place.directory / "channels.backup").touch()
    with pytest.raises(Refused, match="the data of a node, but no seed"):
        place.init()
    with pytest.raises(Refused, match="name its wallet"):
        place.init("--seed", saved)
    assert not place.seed.exists()


@pytest.mark.parametrize(
    ("flags", "says"),
    [
        (["--network", "signet"], "found no running bitcoind on signet"),
        (["--bitcoind-user", "rpc", "--bitcoind-password", "hunter2"], "refuses our credentials"),
        (["--bitcoind-url", "http://rpc:hunter2@127.0.0.1:1"], "holds credentials"),
        (["--bitcoind-url", "127.0.0.1"], "is not a URL"),
        (["--database", "mysql://rpc:hunter2@127.0.0.1/x"], "is not a PostgreSQL URL"),
        (["--balancer", "10.0.0.5:9735"], "--balancer: .* without a port"),
        (["--alias", "x" * 33], "alias"),
        (["--announce", "203.0.113.7:port"], "announce_addresses"),
        (["--name", "a/b"], "is not a member name"),
    ],
)
def test_a_wrong_flag_creates_nothing(host, flags, says):
    place = host()
    with pytest.raises(Refused, match=says) as refusal:
        place.init(*flags)
    assert "hunter2" not in str(refusal.value)
    assert not place.directory.exists()


def test_at_a_terminal_it_asks_for_what_it_cannot_find(host, bitcoin_dir, tmp_path):
    place, (ours, theirs) = host(), pty.openpty()
    port = (bitcoin_dir / "bitcoin.conf").read_text().rpartition("=")[2].strip()
    argv = [
        BIN / "lnnode",
        "init",
        *map(str, place.flags),
        "--frontends",
        "0",
        "--bitcoin-dir",
        tmp_path,
        "--no-start",
    ]
    with subprocess.Popen(
        argv, stdin=theirs, stdout=theirs, stderr=theirs, start_new_session=True
    ) as process:
        os.close(theirs)
        shown = b""
        for question, answer in (
            (b"PORT: ", f"http://127.0.0.1:{port}"),
            (b"user: ", "rpc"),
            (b"for rpc: ", PASSWORD),
        ):
            while not shown.endswith(question):
                shown += os.read(ours, 1_000)
            os.write(ours, f"{answer}\n".encode())
        with contextlib.suppress(OSError):  # it has ended
            while more := os.read(ours, 1_000):
                shown += more
    os.close(ours)
    assert process.returncode == 0, shown
    assert PASSWORD.encode() not in shown
    assert yaml.safe_load(place.config.read_text())["bitcoind"]["password"] == PASSWORD
