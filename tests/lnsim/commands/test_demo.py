"""`lnsim demo`, as a user runs it: real processes, real sockets."""

import json
import os
import re
import signal
import subprocess
import tempfile
from pathlib import Path
from typing import Any

import psutil
import pytest

from lnsim.peers.foreign.driver import find
from lnsim.process.process import command

pytestmark = pytest.mark.e2e

HOLDING = {"msat_conserved": True, "htlcs_lost": 0, "channels_closed": 0, "processes_left": 0}
NEEDS_BITCOIND = pytest.mark.skipif(not find("bitcoind"), reason="no bitcoind in PATH or BITCOIND")


def start(place: Path, *arguments: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [*command("lnsim"), "demo", *arguments],
        env={**os.environ, "TMPDIR": str(place)},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def finish(demo: subprocess.Popen[str]) -> tuple[int, str, str]:
    out, err = demo.communicate(timeout=120)
    return demo.returncode, out, err


def summary(place: Path, *arguments: str) -> dict[str, Any]:
    status, out, err = finish(start(place, "--json", "--seed", "7", *arguments))
    assert status == 0, f"{out}\n{err}"
    result: dict[str, Any] = json.loads(out.splitlines()[-1])
    assert result["invariants"] == HOLDING
    assert list(place.iterdir()) == []
    return result


def command_of(place: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """From another terminal."""
    argv, env = [*command("lnsim"), "demo", *arguments], {**os.environ, "TMPDIR": str(place)}
    return subprocess.run(argv, env=env, capture_output=True, text=True, check=False)


@pytest.fixture
def place() -> Any:
    """A short path: sockets live in it."""
    with tempfile.TemporaryDirectory(prefix="t") as directory:
        yield Path(directory)


def test_payments_settle_on_both_frontends(place: Path) -> None:
    result = summary(place, "--for", "3s")
    assert result["seed"] == 7
    assert "embedded" in result["chain"]
    assert result["backend"]["commits"] > 0
    assert result["payments"]["settled"] > 5
    assert result["payments"]["to_offers"] == 1
    assert result["payments"]["failed"] == result["payments"]["pending"] == 0
    assert 0 < result["payments"]["p50_ms"] <= result["payments"]["p99_ms"]
    for frontend in result["frontends"]:
        assert frontend["sessions"] > 0
        assert frontend["payments"] > 0
        assert frontend["messages_in"] > 0
        assert frontend["rss_mb"] > 0


def test_kills_at_their_times_and_one_that_did_not_happen(place: Path) -> None:
    kills = ("--kill", "f1@1s", "--kill", "f1@1s", "--kill", "backend@2s")
    status, out, err = finish(start(place, "--json", "--for", "3s", *kills))
    result = json.loads(out.splitlines()[-1])
    assert result["complaints"] == ["--kill f1@1s not carried out: f1 is down already"]
    assert status == 1
    assert "reproduce with: lnsim demo --seed" in err
    assert result["invariants"] == HOLDING
    assert [each["restarts"] for each in (result["backend"], *result["frontends"])] == [1, 1, 0]


def read_until(demo: subprocess.Popen[str], pattern: str) -> re.Match[str]:
    assert demo.stdout is not None
    while not (found := re.search(pattern, line := demo.stdout.readline())):
        assert line, "it ended by itself"
    return found


def settle_more(demo: subprocess.Popen[str]) -> None:
    before = int(read_until(demo, r"(\d+) settled")[1])
    while int(read_until(demo, r"(\d+) settled")[1]) < before + 10:
        pass


@pytest.mark.parametrize(
    "chain", [(), pytest.param(("--bitcoind",), marks=NEEDS_BITCOIND)], ids=["embedded", "core"]
)
def test_commands_from_another_terminal_and_ctrl_c(place: Path, chain: tuple[str, ...]) -> None:
    demo = start(place, "--seed", "7", "--rate", "15", *chain)
    try:
        read_until(demo, "on Satoshi" if chain else "5 peers connected")
        read_until(demo, "settled")
        children = psutil.Process(demo.pid).children(recursive=True)
        assert len(children) > 1 + 1 + 2, "chain, backend, two frontends, and workers"
        told = dict(line.split(maxsplit=1) for line in command_of(place, "address").stdout.splitlines())
        assert Path(told["api"]).is_socket()
        assert told["curl"] == f"curl --unix-socket {told['api']} -X POST http://node/getinfo"
        fund = command_of(place, "fund", "bcrt1qw508d6qejxtdg4y5r3zarvary0c5xw7kygt080")
        assert fund.stdout.startswith("10,000,000 sat in transaction "), fund.stderr

        assert command_of(place, "kill", "frontend").stdout.startswith("killed f")
        read_until(demo, r"back via f\d")
        read_until(demo, r"sessions: f1 [1-4], f2 [1-4]")  # who is back has peers again
        assert command_of(place, "kill", "backend").stdout == "killed backend\n"
        read_until(demo, "backend up again")
        settle_more(demo)

        while (splice := command_of(place, "splice")).returncode:  # until a channel is usable again
            settle_more(demo)
        assert splice.stdout.startswith("+500,000 sat in the channel with ")
        read_until(demo, "splice locked: 1,500,000 sat")

        while (cheat := command_of(place, "cheat")).returncode:  # until an old state is worth publishing
            settle_more(demo)
        assert "with a revoked commitment" in cheat.stdout
        read_until(demo, r"penalty: [\d,]+ sat taken")
    finally:
        demo.send_signal(signal.SIGINT)
        status, out, err = finish(demo)
    assert status == 0, f"{out}\n{err}"
    assert "every msat accounted for, HTLCs lost 0, channels lost 0, processes left 0" in out
    assert not any(child.is_running() for child in children)
    assert list(place.iterdir()) == []


def test_a_missing_bitcoind_is_named_before_anything_starts(
    place: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("BITCOIND", str(place / "missing"))
    done = command_of(place, "--bitcoind")
    assert done.returncode == 2
    assert "BITCOIND=/path/to/bitcoind" in done.stderr
    assert list(place.iterdir()) == []


def test_ctrl_c_while_it_starts(place: Path) -> None:
    demo = start(place, "--json")
    while not list(place.glob("lnsim-demo-*/*.log")):  # the first process is on its way
        assert demo.poll() is None
    demo.send_signal(signal.SIGINT)
    status, _, err = finish(demo)
    assert status == 130
    assert err.strip() == "lnsim: stopped before the first payment"
    assert list(place.iterdir()) == []
