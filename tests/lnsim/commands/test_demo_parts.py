"""The parts of a demo that need no process: words, its scenario, and the place where it lives."""

import os
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace
from typer.testing import CliRunner

from lnsim.commands.cli import app
from lnsim.commands.demo.options import DemoOptions, ScheduledKill, check_faults, duration, fault, scenario_of
from lnsim.process import run_directory as demo_place
from lnsim.scenario.check import check
from lnsim.scenario.network import edges, node_names
from node.errors import Refused


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("20s", 20), ("20", 20), ("1.5m", 90), ("250ms", 0.25), ("1h", 3600), ("10min", 600)],
)
def test_a_duration_is_parsed(text: str, seconds: float) -> None:
    assert duration(text) == seconds


@pytest.mark.parametrize("text", ["", "0s", "-1s", "soon", "5x"])
def test_what_is_no_duration_is_refused(text: str) -> None:
    with pytest.raises(Refused, match="use 20s"):
        duration(text)


def test_a_scheduled_kill_is_parsed() -> None:
    assert fault("frontend@8s") == ScheduledKill("frontend", 8)
    assert fault("f2@1m") == ScheduledKill("f2", 60)
    for wrong in ("frontend", "alice@3s", "f0@1s", "frontend@"):
        with pytest.raises(Refused):
            fault(wrong)


@pytest.mark.parametrize(
    "arguments",
    [
        ["demo", "--for", "soon"],
        ["demo", "--kill", "moon@3s"],
        ["demo", "--peers", "1"],
        ["demo", "--frontends", "x"],
        ["demo", "--kill", "f9@1s", "--for", "5s"],
    ],
)
def test_a_users_error_is_told_with_status_2(arguments: list[str]) -> None:
    result = CliRunner().invoke(app, arguments)
    assert result.exit_code == 2
    assert "Traceback" not in result.output


@pytest.mark.parametrize(
    ("options", "told"),
    [
        (DemoOptions(faults=(ScheduledKill("f9", 1),)), "--kill f9@1s: there are only f1 and f2"),
        (DemoOptions(faults=(ScheduledKill("f2", 1),), frontends=1), "--kill f2@1s: there is only f1"),
        (DemoOptions(faults=(ScheduledKill("f4", 1),), frontends=3), "--kill f4@1s: there are only f1 to f3"),
        (
            DemoOptions(for_s=5, faults=(ScheduledKill("frontend", 50),)),
            "--kill frontend@50s comes after the end (--for 5s)",
        ),
    ],
)
def test_a_kill_that_cannot_happen_is_refused(options: DemoOptions, told: str) -> None:
    with pytest.raises(Refused) as refused:
        check_faults(options)
    assert str(refused.value) == told


def test_kills_that_can_happen() -> None:
    check_faults(
        DemoOptions(
            for_s=5,
            faults=(ScheduledKill("frontend", 1), ScheduledKill("f2", 4.9), ScheduledKill("backend", 2)),
        )
    )


@pytest.mark.parametrize("peers", [2, 5, 12])
def test_the_demo_is_a_valid_scenario(peers: int) -> None:
    options = DemoOptions(peers=peers, frontends=3, tor=True, bitcoind=True, neighbours=("lnd",))
    check(replace(scenario_of(options), modes=("cluster",)))


def test_the_hub_dials_some_peers_and_the_others_come_by_tor() -> None:
    topology = scenario_of(DemoOptions(tor=True, neighbours=("cln",))).topology
    ways = {name: spec.through for group, spec in topology.peers.items() for name in node_names(group, spec)}
    assert [name for name, way in ways.items() if way == "onion"] == ["alice", "carol", "erin"]
    assert ways["cln1"] == "direct"
    assert [(edge.opener, edge.acceptor) for edge in edges(topology)] == [("hub", "bob"), ("hub", "dave")]


async def test_another_terminal_reaches_the_demo(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(demo_place, "TEMPORARY", tmp_path)
    dead = tmp_path / f"lnsim-demo-{os.getuid()}-4194399"  # above any process id of Linux
    dead.mkdir()
    place = demo_place.make_run_directory()
    assert not dead.exists(), "what a dead demo left goes"

    async def obey(command: dict[str, Any]) -> dict[str, Any]:
        return {"killed": command["kill"]}

    server = await demo_place.listen(place, obey)
    assert await demo_place.send_command({"kill": "f1"}) == {"killed": "f1"}
    server.close()
    demo_place.remove_run_directory(place)
    assert not place.exists()
