"""`lnsim run` as its users see it: what it writes, and with which status it ends."""

import signal
import subprocess
import sys
from xml.etree import ElementTree as ET

import pytest
import typer
from typer.testing import CliRunner

from lnsim.commands.run import command

pytestmark = pytest.mark.exploration
SHOPS = """\
# Shops pay each other, faster than anybody can.
duration_s: 3
topology: {peers: {shops: {count: 2, channels: {}}}}
workloads:
  - {run: payments, payers: [shops], payees: [shops], rate_per_s: 4}
expect:
  - payments.max_s < 0.0001
"""


@pytest.fixture
def lnsim_run(tmp_path):
    app = typer.Typer()
    app.command()(command.run)
    file = tmp_path / "shops.yaml"
    file.write_text(SHOPS)
    return lambda *options: CliRunner().invoke(app, [str(file), "--world", "--seed", "1", *map(str, options)])


def test_a_failed_run_still_writes_its_report(lnsim_run, tmp_path):
    done = lnsim_run(
        "--out",
        tmp_path / "junit.xml",
        "--out",
        tmp_path / "results.csv",
        "--payments",
        tmp_path / "payments.csv",
        "--json",
    )
    assert done.exit_code == 1, done.output
    assert ET.parse(tmp_path / "junit.xml").getroot().get("failures") == "1"
    assert "payments.settled,," in (tmp_path / "results.csv").read_text()
    assert ",settled,shops1,shops2," in (tmp_path / "payments.csv").read_text()


def test_a_stopped_run_reports_what_it_has_measured(tmp_path):
    file, out = tmp_path / "shops.yaml", tmp_path / "results.csv"
    file.write_text(SHOPS.replace("duration_s: 3", "duration_s: 3000"))
    argv = (sys.executable, "-m", "lnsim.commands.cli", "run", file, "--world", "--out", out)
    with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True) as process:
        assert any("payments settled" in line for line in process.stdout)
        process.send_signal(signal.SIGINT)
        said = process.stdout.read()
    assert process.returncode == 1
    assert "! stopped by hand" in said
    assert "payments.settled,," in out.read_text()


def test_nothing_runs_for_a_file_that_nobody_could_write(lnsim_run):
    done = lnsim_run("--out", "results.doc")
    assert done.exit_code == 2
    assert "--out results.doc: name a file that ends with .csv" in done.output


@pytest.mark.parametrize("settings", ["{}", "{max_pending_per_peer: 1}"])
def test_a_peer_gets_more_channels_than_may_be_pending(lnsim_run, settings):
    changes = (
        "topology.peers.shops.channels.each=4",
        f"topology.cluster.channels={settings}",
        "duration_s=1",
    )
    done = lnsim_run(*(f"--set={each}" for each in (*changes, "expect=[]")))
    assert done.exit_code == 0, done.output
    assert "8 channels funded" in done.output


def test_a_bad_graph_file_is_invalid_input(lnsim_run, tmp_path):
    (graph := tmp_path / "graph.json").write_text("{}")
    done = lnsim_run("--set", f"topology.graph={{file: {graph}}}")
    assert done.exit_code == 2
    assert f"topology.graph: {graph}: no gossip message" in done.output
