"""A bug that is put in on purpose is found by exploring, made small, and told with the line that shows it again."""

import re
from contextlib import contextmanager

import pytest
from typer.testing import CliRunner

from lnsim.commands.cli import app
from lnsim.scenario import workloads as wl
from lnsim.scenario.load import load
from node.backend.store.journal import Journal

pytestmark = pytest.mark.exploration

FIRST, SEEDS = 4, 40  # the first finds it, and if it is one day another: each takes seconds
# Shrinking takes dozens of runs, so the network is small. The faults are those that `explore` draws.
NETWORK = """\
# Whatever breaks, no msat is lost.
duration_s: 5
topology:
  cluster: {frontends: 2}
  peers:
    payers: {count: 1, channels: {each: 1}}
workloads:
  - {run: payments, payers: [payers, hub], payees: [payers, hub], rate_per_s: 8}
"""


def send_at_once(journal, output):
    output()


@contextmanager
def a_journal_that_sends_before_it_stores():
    """A message leaves while what it says is on its way to the disk: killed then, the peer knows what we forgot."""
    right = Journal.send
    Journal.send = send_at_once
    try:
        yield
    finally:
        Journal.send = right


def test_sending_before_storing_is_found_and_shrunk(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "small.yaml").write_text(NETWORK)
    runner = CliRunner()
    with a_journal_that_sends_before_it_stores():
        told = runner.invoke(
            app, ["explore", "small.yaml", "--first", str(FIRST), "--seeds", str(SEEDS), "--jobs", "1"]
        )
        line = re.search(r"reproduce with: lnsim (run (\S+) --world --seed \d+)", told.output)
        again = runner.invoke(app, line[1].split())
    assert (told.exit_code, again.exit_code) == (1, 1)
    assert "! " in again.output  # whatever was noticed first
    small = load(tmp_path / line[2])
    assert len(small.workloads) <= 3
    assert any(isinstance(each, wl.Kill | wl.Restart | wl.Pause) for each in small.workloads)
    held = runner.invoke(app, line[1].split())
    assert held.exit_code == 0  # it was the bug, and nothing else
