"""The parts of a demo that need no process: words, plans, books, and the place where it lives."""

import asyncio
import os
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from lnsim.commands.cli import app
from lnsim.commands.demo.options import BadArgument, Fault, Options, check_faults, duration, fault
from lnsim.commands.demo.traffic import Outcome, Traffic
from lnsim.process import place as demo_place
from lnsim.process.api_client import NodeApi
from lnsim.run.checks.ledger import Ledger

PEERS = ["alice", "bob", "carol"]


@pytest.mark.parametrize(
    ("text", "seconds"), [("20s", 20), ("20", 20), ("1.5m", 90), ("250ms", 0.25), ("1h", 3600)]
)
def test_durations(text: str, seconds: float) -> None:
    assert duration(text) == seconds


@pytest.mark.parametrize("text", ["", "0s", "-1s", "soon", "5d"])
def test_no_durations(text: str) -> None:
    with pytest.raises(BadArgument, match="use 20s"):
        duration(text)


def test_faults() -> None:
    assert fault("frontend@8s") == Fault("frontend", 8)
    assert fault("f2@1m") == Fault("f2", 60)
    for wrong in ("frontend", "alice@3s", "f0@1s", "frontend@"):
        with pytest.raises(BadArgument):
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
        (Options(faults=(Fault("f9", 1),)), "--kill f9@1s: there are only f1 and f2"),
        (Options(faults=(Fault("f2", 1),), frontends=1), "--kill f2@1s: there is only f1"),
        (Options(faults=(Fault("f4", 1),), frontends=3), "--kill f4@1s: there are only f1 to f3"),
        (
            Options(for_s=5, faults=(Fault("frontend", 50),)),
            "--kill frontend@50s comes after the end (--for 5s)",
        ),
    ],
)
def test_a_kill_that_cannot_happen_is_refused(options: Options, told: str) -> None:
    with pytest.raises(BadArgument) as refused:
        check_faults(options)
    assert str(refused.value) == told


def test_kills_that_can_happen() -> None:
    check_faults(Options(for_s=5, faults=(Fault("frontend", 1), Fault("f2", 4.9), Fault("backend", 2))))


class FakeNode:
    """Settles every payment for a fee of one satoshi."""

    async def call(self, name: str, **arguments: Any) -> Any:
        if name == "invoice":
            return {"bolt11": f"lnbcrt{arguments['amount_msat']}"}
        return {"status": "settled", "fee_msat": 1_000, "latency_ms": 5.0, "payment_hash": "aa"}


async def test_traffic_keeps_the_books() -> None:
    nodes = {name: FakeNode() for name in ("hub", *PEERS)}
    told: asyncio.Queue[Outcome] = asyncio.Queue()
    ledger = Ledger(nodes, {name: name for name in nodes})
    traffic = Traffic(ledger, 1, 1e6, told.put_nowait)
    running = asyncio.create_task(traffic.run())
    payments = [(await told.get()).payment for _ in range(100)]
    running.cancel()
    await traffic.drain(1)
    assert traffic.counts["settled"] == traffic.attempted >= 100
    assert sum(ledger.moved_msat.values()) == 0, "a payment moves msat, never makes or loses it"
    assert traffic.pending == 0
    assert {payment.kind for payment in payments} == {"keysend", "invoice"}
    assert "hub" in {payment.payer for payment in payments} & {payment.payee for payment in payments}


async def test_a_socket_that_nobody_answers_is_told_in_words(tmp_path: Path) -> None:
    nodes = {"hub": NodeApi(f"unix:{tmp_path / 'api.sock'}"), **{name: FakeNode() for name in PEERS}}
    told: asyncio.Queue[Outcome] = asyncio.Queue()
    traffic = Traffic(Ledger(nodes, {name: name for name in nodes}), 1, 1e6, told.put_nowait)
    running = asyncio.create_task(traffic.run())
    while (outcome := await told.get()).status == "settled":
        pass
    running.cancel()
    await traffic.drain(1)
    assert (outcome.status, outcome.reason) == ("unknown", "backend not reachable")


async def test_another_terminal_reaches_the_demo(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(demo_place, "TEMPORARY", tmp_path)
    dead = tmp_path / f"lnsim-demo-{os.getuid()}-4194399"  # above any process id of Linux
    dead.mkdir()
    place = demo_place.make_place()
    assert not dead.exists(), "what a dead demo left goes"

    async def obey(command: dict[str, Any]) -> dict[str, Any]:
        return {"killed": command["kill"]}

    server = await demo_place.listen(place, obey)
    assert await demo_place.tell({"kill": "f1"}) == {"killed": "f1"}
    server.close()
    demo_place.remove_place(place)
    assert not place.exists()
