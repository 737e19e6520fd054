"""Faults of the hub's database, disk and clock: its most urgent alarm names them, and the invariant sees if not."""

import pytest
from planting import planted

from lnsim.commands.explore.generate import scenario_of, with_faults
from lnsim.commands.run.show import QuietDisplay
from lnsim.commands.world_run import run_world
from lnsim.run.runner import RunInvocation
from lnsim.run.workloads.diagnosed_faults import LASTED_S
from lnsim.scenario import workloads as wl
from lnsim.scenario.check import check
from lnsim.scenario.model import ChannelsSpec, ClusterSpec, PeersSpec, Scenario, Topology
from node.backend.api import cause_alarms
from node.errors import Refused
from node.runtime.diagnosis.clock import SteadyClock

pytestmark = pytest.mark.exploration

FOR_S, MONTH_S = 10.0, 31 * 86_400.0


def scenario(*faults, standby=False) -> Scenario:
    cluster = ClusterSpec(frontends=1, standby=standby, backend={"lease_s": 2.0} if standby else {})
    topology = Topology(cluster=cluster, peers={"peers": PeersSpec(count=1, channels=ChannelsSpec())})
    payments = wl.Payments(payers=("peers",), payees=(wl.HUB,), rate_per_s=1.0, keysend=0.0)
    return Scenario(duration_s=3, topology=topology, workloads=(payments, *faults), modes=("world",))


def run(*faults, standby=False):
    check(made := scenario(*faults, standby=standby))
    return run_world(made, 3, RunInvocation("world", "", ""), QuietDisplay())


@pytest.mark.parametrize(
    ("fault", "standby"),
    [
        (wl.DatabaseAway(for_s=FOR_S), True),
        (wl.DatabaseAway(for_s=FOR_S, freezes=True), False),
        (wl.DiskFault(for_s=FOR_S, how="full"), False),
        (wl.DiskFault(for_s=FOR_S, how="read_only"), True),
        (wl.ClockJump(for_s=FOR_S, by_s=MONTH_S), False),
        (wl.ClockJump(for_s=FOR_S, by_s=-MONTH_S), False),
    ],
    ids=["away", "frozen", "full", "read-only", "ahead", "behind"],
)
def test_the_alarm_names_the_fault(fault, standby):
    result = run(fault, standby=standby)
    assert not result.complaints
    assert result.metrics["alarms.named_fault"] > 0
    if isinstance(fault, wl.ClockJump):  # invoices of that time are payable
        assert result.metrics["payments.settled"] == result.metrics["payments.offered"] > 0


def test_an_alarm_for_the_consequence_is_found():
    with planted(cause_alarms, "database_alarm", lambda _: None):
        result = run(wl.DatabaseAway(for_s=FOR_S), standby=True)
    assert "the most urgent alarm is: no frontend is connected" in " ".join(result.complaints)


def test_an_alarm_that_outlasts_its_fault_is_found():
    with planted(SteadyClock, "jump_s", MONTH_S):
        result = run(wl.ClockJump(for_s=FOR_S))
    assert "clock_jumped is still raised" in " ".join(result.complaints)


def test_explore_draws_every_kind():
    workloads = (w for seed in range(600) for w in with_faults(scenario_of(seed), seed).workloads)
    drawn = [w for w in workloads if isinstance(w, wl.HostFault) and w.for_s > LASTED_S]
    assert {w.freezes for w in drawn if isinstance(w, wl.DatabaseAway)} == {False, True}
    assert {w.how for w in drawn if isinstance(w, wl.DiskFault)} == {"full", "read_only"}
    assert {w.by_s > 0 for w in drawn if isinstance(w, wl.ClockJump)} == {False, True}


@pytest.mark.parametrize(
    ("fault", "says"),
    [
        (wl.DiskFault(how="melted"), "not one of full, read_only"),
        (wl.ClockJump(by_s=5), "is a correction"),
        (wl.DatabaseAway(freezes=True, leader_alone=True), "freezes for every backend"),
    ],
)
def test_a_wrong_fault_is_refused(fault, says):
    with pytest.raises(Refused, match=says):
        check(scenario(fault, standby=True))
