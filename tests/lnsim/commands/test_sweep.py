import shlex
import signal
import subprocess
import sys

import pytest
from typer.testing import CliRunner

from lnsim.commands.cli import app
from lnsim.commands.sweep.plan import plan
from lnsim.report import directory
from lnsim.report.statistics import estimate

SCENARIO = """\
duration_s: 2
topology: {peers: {shops: {count: 1, channels: {}}}}
workloads: [{run: payments, payers: [shops], payees: [hub], rate_per_s: 1, keysend: 1}]
"""
SWEEP = ("sweep", "mine.yaml", "--world", "--vary", "workloads[0].rate_per_s=2,8", "--repeat", "2")


@pytest.fixture
def file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "mine.yaml").write_text(SCENARIO)
    return tmp_path / "mine.yaml"


def lnsim(*arguments):
    return CliRunner().invoke(app, arguments)


def test_an_interrupted_sweep_resumes_and_refuses_any_other(file):
    command = [sys.executable, "-m", "lnsim.commands.cli", *SWEEP, "--seed", "7"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as first:
        assert any(line.startswith("run 2/4") for line in first.stderr)
        first.send_signal(signal.SIGINT)
        assert "the same command resumes" in first.stderr.read()
    assert first.returncode == 130
    results = file.with_name("mine-sweep")
    kept = {each: each.stat().st_mtime_ns for each in results.glob("*/*/result.json")}
    assert 1 <= len(kept) < 4

    resumed = lnsim(*SWEEP)
    assert resumed.exit_code == 0, resumed.output
    assert f"seed 7: {len(kept)} of 4 runs are already" in resumed.output
    assert kept == {each: each.stat().st_mtime_ns for each in kept}
    slow, fast = (directory.read_all(results / value) for value in ("2", "8"))
    assert [(run.seed, run.holds) for run in (*slow, *fast)] == [(7, True), (8, True)] * 2
    assert fast[0].metrics["payments.settled"] > slow[0].metrics["payments.settled"]
    assert "workloads[0].rate_per_s=8" in shlex.split(fast[0].command)
    assert resumed.output.count("2/2") == 2
    assert "8 against 2, paired by seed" in resumed.output
    assert "&quot;interval&quot;:[" in (results / "sweep.html").read_text()

    for options, words in (
        (("--seed", "8"), "with seed 7, not 8"),
        (("--set", "duration_s=3"), "changed since this sweep began"),
        (("--metric", "payments.p99"), "payments.p99_s"),
    ):
        refused = lnsim(*SWEEP, *options)
        assert (refused.exit_code, words in refused.output) == (2, True), refused.output
    file.write_text(SCENARIO.replace("count: 1", "count: 2"))
    assert "changed since this sweep began" in lnsim(*SWEEP).output


def test_a_failed_run_is_shown_and_fails_the_sweep(file):
    answer = lnsim(
        *SWEEP[:-1], "1", "--set", "expect=[payments.settled > 1000]", "--metric", "payments.p75_s"
    )
    assert " --metric payments.p75_s --repeat 1 --seed " in answer.output
    assert answer.exit_code == 1
    assert "8: failed: payments.settled > 1000" in answer.output
    assert "one run gives no interval" in answer.output


def test_each_round_runs_every_value_and_begins_with_another(file):
    order = plan(file, "topology.cluster.frontends=1,2,4", ()).order(3)
    assert [variant.value for _, variant in order] == list("124241412")
    assert [turn for turn, _ in order] == [1, 1, 1, 2, 2, 2, 3, 3, 3]


def test_a_value_may_be_a_list(file):
    variants = plan(file, "workloads[0].payees=[hub],[hub, shops]", ()).variants
    assert [each.scenario.workloads[0].payees for each in variants] == [("hub",), ("hub", "shops")]
    assert [each.folder for each in variants] == ["value-1", "value-2"]


@pytest.mark.parametrize(
    ("vary", "words"),
    [
        ("duration_s", "write PATH=A,B,C"),
        ("duration_s=1", "2 to 32 values"),
        ("duration_s=1,[", "invalid YAML"),
        ("duration_s=1,1.0", "give the same scenario"),
        ("topology.cluster.frontend=1,2", "known here: frontends"),
        (
            "topology.cluster.frontends=1,99",
            "frontends=99: mine.yaml: topology.cluster.frontends: Expected `int` <= 16",
        ),
        ("topology.peers.shop.count=1,2", "known groups: shops"),
        ("workloads[3].rate_per_s=1,2", "lnsim: --vary workloads[3].rate_per_s=1: there is no 3"),
        ("seed=1,2", "use --repeat and --seed"),
    ],
)
def test_a_wrong_path_or_value_is_refused_before_any_run(file, vary, words):
    answer = lnsim("sweep", "mine.yaml", "--world", "--vary", vary)
    assert (answer.exit_code, words in answer.output) == (2, True), answer.output
    assert not file.with_name("mine-sweep").exists()


def test_the_interval_of_a_mean():
    found = estimate("payments.p50_s", [1.0, 2.0, 4.0])
    factor = 2 ** (4.303 / 3**0.5)  # t for 2 degrees of freedom, and a deviation of one doubling
    assert (found.mean, *found.interval) == pytest.approx((2, 2 / factor, 2 * factor), rel=1e-3)
    assert estimate("payments.success_ratio", [0.0, 1.0]).interval == (0.0, 1.0)
