"""The quickstart and the scenario tutorial work when their files are saved and their commands pasted into one shell."""

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
from fences import commands, fences
from markup import ROOT
from ports import free_port

pytestmark = pytest.mark.e2e

TIMEOUT_S = 280


def follow(page: str, directory: Path) -> str:
    """What the commands print. Each must succeed."""
    for each in fences(page):
        if each.title:
            (directory / each.title).write_text(each.text)
    environment = {name: value for name, value in os.environ.items() if not name.startswith("LNNODE_")}
    environment["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{environment['PATH']}"
    script, output = "\n".join([*commands(page), "wait"]), directory / "output"
    with output.open("w") as file:
        shell = subprocess.Popen(
            ["bash", "-ec", script],
            cwd=directory,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=file,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
    try:
        with contextlib.suppress(subprocess.TimeoutExpired):
            shell.wait(TIMEOUT_S)
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(shell.pid, signal.SIGKILL)
    logs = "".join(f"\n{log.name}: {log.read_text()[-1_000:]}" for log in directory.glob("*.log"))
    assert shell.wait() == 0, output.read_text() + logs
    return output.read_text()


def test_the_quickstart():
    page = (ROOT / "docs" / "operate" / "quickstart.md").read_text()
    for port in set(re.findall(r"127\.0\.0\.1:(\d+)", page)):
        page = re.sub(rf"\b{port}\b", str(free_port()), page)
    with tempfile.TemporaryDirectory() as directory:  # a short path, for Unix sockets
        printed = follow(page, Path(directory))
    assert re.search(r"5,000 +0 +settled", printed), printed
    assert "cooperative close started" in printed


def test_the_examples_of_the_readme(tmp_path):
    page = (ROOT / "README.md").read_text()
    examples = page[page.index("## Load-test a node") : page.index("## Run a node")]
    printed = follow(f"{examples}```sh\nPYTEST_ADDOPTS= pytest test_checkout.py\n```\n", tmp_path)
    (summary,) = (fence.text for fence in fences(examples) if fence.language == "text")
    for line in summary.splitlines():  # its figures move with every change of the node's timing
        assert re.search(re.sub(r"\d+(\\\.\d+)?", "[0-9.]+", re.escape(line.strip())), printed), printed
    assert "1 passed" in printed


def test_the_scenario_tutorial(tmp_path):
    printed = follow((ROOT / "docs" / "simulate" / "tutorial.md").read_text(), tmp_path)
    before, after = (
        json.loads((tmp_path / each / "result.json").read_text()) for each in ("before", "after")
    )
    assert after["metrics"]["payments.attempted"] > 1.5 * before["metrics"]["payments.attempted"]
    assert (tmp_path / "out" / "report.html").is_file()
    assert (tmp_path / "junit.xml").is_file()
    assert "visit passed" in printed


def test_the_fee_tutorial(tmp_path):
    shutil.copy(ROOT / "docs" / "simulate" / "graph.json", tmp_path)
    page = (ROOT / "docs" / "simulate" / "fees.md").read_text().replace("--repeat 3", "--repeat 3 --seed 1")
    printed = follow(page.replace("duration_s=60", "duration_s=10").replace("350,2000", "350"), tmp_path)
    assert re.search(r"forwards.hub.fees_msat rose to 3\.\d+ times as much \(better\)", printed), printed
    today, higher = (
        json.loads((tmp_path / "mine-sweep" / fee / "1" / "result.json").read_text())["metrics"]
        for fee in ("null", "350")
    )
    assert higher["forwards.hub.fees_msat"] > 2 * today["forwards.hub.fees_msat"] > 0
    assert "Forwards by channel" in (tmp_path / "out" / "report.html").read_text()
