"""Every scenario of the library keeps what it claims, in each mode in which it makes sense."""

import subprocess
import sys
from pathlib import Path

import cpu_cgroups
import postgres_server
import pytest

from lnsim.peers.foreign.external_nodes import ExternalNodes
from lnsim.scenario.clusters import cpu_limits
from lnsim.scenario.load import load
from node.errors import Refused

LIBRARY = sorted((Path(__file__).parents[2] / "scenarios").glob("*.yaml"))
# `tox -e soak` runs the soak scenarios, which take hours.
RUNS = [(path, mode) for path in LIBRARY if not path.stem.startswith("soak") for mode in load(path).modes]
ELECTRUM = Path(__file__).parents[2] / ".peers/electrum/electrum"  # of `make peers`
TIMEOUT_S = 600
STANDALONE = """# One process forwards between peers that are 50 ms away.
duration_s: 2
modes: [cluster]
topology:
  cluster: {frontends: 0}
  peers:
    shops: {count: 2, channels: {}, latency_s: 0.05}
  fees: [{at: hub, base_msat: 7, ppm: 0}]
workloads:
  - {run: payments, payers: [shops], payees: [shops], rate_per_s: 3, arrivals: fixed}
expect:
  - forwards.hub.fees_msat == 42
  - payments.service.p50_s > 400ms
"""
TWO_CLUSTERS = """# A standby takes over from a leader that stands still, beside another cluster that loses its backend.
duration_s: 8
topology:
  cluster: {frontends: 1, standby: true, backend: {lease_s: 2}}
  peers:
    banks: {count: 1, frontends: 1, channels: {}}
workloads:
  - {run: payments, payers: [banks, hub], payees: [banks, hub], rate_per_s: 10}
  - {run: pause, what: backend, start_s: 2, for_s: 4}
  - {run: kill, what: banks1.backend, start_s: 3}
expect:
  - backend.takeovers >= 1
  - banks1.f1.rss_mb.max > 10
"""


@pytest.mark.scenarios
@pytest.mark.timeout(TIMEOUT_S + 60)
@pytest.mark.parametrize(("path", "mode"), RUNS, ids=[f"{path.stem}-{mode}" for path, mode in RUNS])
def test_a_scenario_keeps_what_it_claims(path, mode, monkeypatch):
    if ELECTRUM.exists():
        monkeypatch.setenv("ELECTRUM", str(ELECTRUM))
    try:
        ExternalNodes(load(path).topology)
    except Refused as missing:
        pytest.skip(str(missing))
    if mode == "cluster" and load(path).topology.cluster.standby:
        postgres_server.require()
    if cpu_limits(load(path).topology.cluster):
        cpu_cgroups.require()
    run(path, mode)


@pytest.mark.e2e
@pytest.mark.parametrize("mode", ["cluster", "world"])
def test_the_smoke_scenario_holds(mode, tmp_path):
    (smoke,) = (path for path in LIBRARY if path.stem == "smoke")
    run(smoke, mode, "--report", str(tmp_path))
    page = (tmp_path / "report.html").read_text()
    assert "<html" in page
    assert ("payments leave nothing behind" in page.partition("<h3>Not checked")[0]) is (mode == "world")


@pytest.mark.e2e
def test_a_standby_and_a_second_cluster_are_real_processes(tmp_path):
    postgres_server.require()
    (path := tmp_path / "two.yaml").write_text(TWO_CLUSTERS)
    run(path, "cluster")


@pytest.mark.e2e
def test_a_standalone_hub_serves_distant_peers(tmp_path):
    (path := tmp_path / "alone.yaml").write_text(STANDALONE)
    run(path, "cluster")


def run(path, mode, *more):
    argv = [
        sys.executable,
        "-m",
        "lnsim.commands.cli",
        "run",
        str(path),
        *(["--world"] if mode == "world" else []),
        *more,
    ]
    done = subprocess.run(argv, check=False, capture_output=True, text=True, timeout=TIMEOUT_S)
    print(done.stdout[-4_000:], done.stderr[-4_000:])
    assert done.returncode == 0


@pytest.mark.parametrize("path", LIBRARY, ids=lambda path: path.stem)
def test_a_scenario_says_what_it_claims(path):
    scenario = load(path)
    assert scenario.claim.endswith(".")
    assert "\n" not in scenario.claim
    assert f"`{path.name}`" in (path.parent / "README.md").read_text()
