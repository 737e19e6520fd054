"""The view of a demo: a pure function, so every moment can be drawn at every size."""

import io

import pytest
from demo_scenes import NODE_ID, ONION, by_onion, robbed, running
from msgspec.structs import replace
from rich.cells import cell_len
from rich.console import Console

from lnsim.commands.view.scene import EventLine, ProcessHealth, ViewSnapshot
from lnsim.commands.view.view import render

ONIONS = [by_onion(health) for health in ProcessHealth]
SIZES = [(80, 24), (100, 30), (140, 45), (240, 70)]


def drawn(scene: ViewSnapshot, width: int, height: int) -> str:
    console = Console(width=width, height=height, file=io.StringIO(), record=True)
    console.print(render(scene, width, height), end="")
    return console.export_text()


@pytest.mark.parametrize(("width", "height"), SIZES)
@pytest.mark.parametrize(
    "scene", [running(), running(killed=True), running(peers=8), ViewSnapshot(seed=1), robbed(), *ONIONS]
)
def test_fills_the_screen_exactly(scene: ViewSnapshot, width: int, height: int) -> None:
    lines = drawn(scene, width, height).split("\n")
    assert len(lines) == height
    assert max(cell_len(line) for line in lines) <= width


@pytest.mark.parametrize(("width", "height"), SIZES)
def test_the_view_shows_the_key_figures(width: int, height: int) -> None:
    text = drawn(running(), width, height)
    for word in (
        "alice", "erin", "f1", "f2", "backend", "chain", "117", "p50", "p99", "2,466 settled", "seed 42",
        "k kill", "s splice", "c cheat", "p pause", "q quit", NODE_ID, "127.0.0.1:38411", "http://127.0.0.1:41873", "3.80M",
    ):  # fmt: skip
        assert word in text, word


@pytest.mark.parametrize(("width", "height"), SIZES)
def test_the_onion_service_is_seen(width: int, height: int) -> None:
    text = drawn(by_onion(), width, height)
    for word in (
        "100%",
        "published 01:05 ago",
        "f1 ✗",
        "f2 ✓",
        "3 circuits",
        "2 streams",
        "3 circ",
        "t restart tor",
    ):
        assert word in text or (word == "t restart tor" and "t tor" in text), word
    assert (ONION in text) == (height >= 28)
    away = drawn(by_onion(ProcessHealth.DOWN), width, height)
    assert "restarting …" in away
    assert "down" in away
    assert "building a private" in drawn(by_onion(ProcessHealth.STARTING), width, height)
    assert "tor" not in drawn(running(), width, height)


@pytest.mark.parametrize(("width", "height"), SIZES)
def test_the_key_that_paused_resumes(width: int, height: int) -> None:
    text = drawn(replace(running(), paused=True), width, height)
    assert "paused" in text
    assert "p resume" in text
    assert "p pause" not in text
    assert "q quit" in text


def test_a_killed_frontend_is_seen() -> None:
    text = drawn(running(killed=True), 80, 24)
    assert "f1 down" in text
    assert "○" in text, "a peer without a session"
    assert "f1 killed, 2 sessions cut" in text


@pytest.mark.parametrize(("width", "height"), SIZES)
def test_a_breach_and_its_penalty_are_shown(width: int, height: int) -> None:
    thief = next(line for line in drawn(robbed(), width, height).split("\n") if "cheats" in line)
    assert "bob" in thief
    assert "612k" in thief
    thief = next(line for line in drawn(robbed(seized=True), width, height).split("\n") if "punished" in line)
    assert "999k" in thief


def test_a_killed_backend_is_seen() -> None:
    scene = running()
    backend, *others = scene.processes
    dead = replace(scene, processes=(replace(backend, health=ProcessHealth.DOWN), *others))
    assert "│    down   │" in drawn(dead, 100, 30)
    assert "↯ 37/s" in drawn(scene, 100, 30)
    assert "↯ 37/s" not in drawn(dead, 100, 30)


def test_the_address_is_whole_from_100_columns() -> None:
    assert f"{NODE_ID}@127.0.0.1:38411" in drawn(running(), 100, 30)


def test_equal_failures_are_one_line_and_leave_the_kill_in_sight() -> None:
    failures = tuple(
        EventLine(61.5 + tick / 2, "bad", reason, failed=3)
        for tick in range(7)
        for reason in ("no usable channel", "backend not reachable")
    )
    scene = running(killed=True)
    text = drawn(replace(scene, notes=(*scene.notes[:4], *failures)), 80, 24)
    assert "✗ 21 failed: no usable channel" in text
    assert "✗ 21 failed: backend not" in text
    assert "f1 killed, 2 sessions cut" in text
    wide = drawn(replace(scene, notes=failures), 110, 34)
    assert "✗ 21 payments failed: no usable channel" in wide


def test_failures_far_apart_stay_apart() -> None:
    notes = (EventLine(1, "bad", "no way", failed=1), EventLine(61, "bad", "no way", failed=2))
    text = drawn(replace(running(), notes=notes), 100, 30)
    assert "00:01 ✗ 1 payment failed: no way" in text
    assert "01:01 ✗ 2 payments failed: no way" in text


@pytest.mark.parametrize("phase", ["running", "opening channels", "reconciling balances"])
@pytest.mark.parametrize("seed", [42, 999_999])
def test_the_seed_is_never_cut(seed: int, phase: str) -> None:
    title = drawn(replace(running(), seed=seed, phase=phase), 80, 24).split("\n")[0]
    assert f"seed {seed} " in title
    assert phase in title
    assert "q quit" in title


def test_credentials_are_no_password() -> None:
    assert "RPC credentials: lnsim demo address" in drawn(running(), 140, 45)


def test_a_small_terminal_gets_a_notice() -> None:
    assert "needs 80x24" in drawn(running(), 60, 20)


def test_every_character_takes_one_cell() -> None:
    """The picture is drawn cell by cell: a wide one would push all that is right of it."""
    text = drawn(running(), 140, 45) + drawn(by_onion(), 140, 45)
    assert {character for character in text if cell_len(character) != 1} <= {"\n"}
