"""A run claims only what it has checked, and fails if its network or its load was not the declared one."""

import json
from xml.etree import ElementTree as ET

import pytest
from rich.console import Console
from world_scenarios import ORIGIN, PEERS, under

from lnsim.commands.run.show import QuietDisplay
from lnsim.commands.world_run import run_world
from lnsim.report import html, outputs, verdict
from lnsim.report.result import CONSERVED
from lnsim.run.checks.load import BUILT, OFFERED, offered
from lnsim.run.checks.needs import NEEDS, Need
from lnsim.scenario import workloads as wl
from lnsim.scenario.check import check
from lnsim.scenario.model import ClusterSpec, PeersSpec, Scenario, Topology
from node.errors import Refused


def idle(count, *expect):
    cluster = ClusterSpec(frontends=1, max_connections=2)
    topology = Topology(cluster=cluster, peers={"idle": PeersSpec(count=count)})
    scenario = Scenario(duration_s=2, topology=topology, expect=expect)
    check(scenario)
    return run_world(scenario, 1, ORIGIN, QuietDisplay())


def printed(result):
    console = Console(width=200)
    with console.capture() as capture:
        console.print(verdict.render(result))
    return capture.get()


def test_a_run_without_channels_claims_nothing_about_money_in_any_output():
    result = idle(1)
    assert result.not_checked[CONSERVED] == Need.CHANNELS.value
    assert result.not_checked.keys().isdisjoint(each.text for each in result.invariants)
    assert "nothing was lost" not in printed(result)
    assert "not checked: the run has no channel" in printed(result)
    assert f"{len(result.not_checked)} not checked" in html.verdict_words(result)
    suite = ET.fromstring(outputs.to_junit(result))
    assert {case.get("name") for case in suite.findall("testcase[skipped]")} == set(result.not_checked)
    assert json.loads(outputs.to_json(result))["verdict"] == "passed"


def test_a_world_with_payments_checks_everything():
    result = run_world(under(duration_s=1), 1, ORIGIN, QuietDisplay())
    assert result.not_checked == {}
    assert {each.text for each in result.invariants if each.holds} >= {*NEEDS, BUILT, OFFERED}


def test_peers_that_were_turned_away_fail_the_run_in_every_output():
    result = idle(3)
    assert [each.text for each in result.invariants if not each.holds] == [BUILT]
    assert "2 of the 3 light peers of idle connected" in printed(result)
    assert "Failed" in html.verdict_words(result)
    assert b'name="verdict" value="failed"' in outputs.to_junit(result)
    assert json.loads(outputs.to_json(result))["verdict"] == "failed"


def test_misbehaving_connections_are_no_declared_group():
    rude = Scenario(duration_s=1, workloads=(wl.Rude(ways=("garbage",)),))
    assert run_world(rude, 1, ORIGIN, QuietDisplay()).holds


def test_a_scenario_can_expect_a_connection_limit():
    assert idle(3, "swarm.idle.ready.max <= 2").holds


@pytest.mark.parametrize(
    ("metrics", "expect", "holds"),
    [
        ({"storm.held": 83, "storm.fresh": 17}, (), False),
        ({"storm.held": 83, "storm.fresh": 17}, ("storm.held < 100",), True),
        ({"storm.held": 3, "storm.fresh": 97}, (), True),
        ({"swarm.churn_skipped": 5}, (), False),
    ],
)
def test_load_that_was_mostly_not_sent_was_not_offered(metrics, expect, holds):
    assert offered(Scenario(duration_s=1, expect=expect), metrics).holds is holds


@pytest.mark.parametrize("fault", [wl.SlowDisk(), wl.DatabaseAway(), wl.DiskFault(), wl.DataLoss()])
def test_a_fault_of_somebody_elses_database_is_refused(fault):
    cluster = ClusterSpec(backend={"database": "postgresql:///node"})
    with pytest.raises(Refused, match="a database that it did not start"):
        check(under(fault, topology=Topology(cluster=cluster, peers=PEERS.peers)))
