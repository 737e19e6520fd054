"""The backend that can serve leads, and a lost leader is replaced long before its lease expires."""

import pytest
from msgspec.structs import replace
from world_scenarios import ORIGIN, PAYING

from lnsim.commands.run.show import QuietDisplay
from lnsim.commands.world_run import run_world
from lnsim.scenario import workloads as wl
from lnsim.scenario.model import ChannelsSpec, ClusterSpec, PeersSpec, Scenario, Topology

pytestmark = pytest.mark.exploration

PAIR = Topology(
    cluster=ClusterSpec(frontends=2, standby=True, backend={"lease_s": 10.0}),
    peers={"payers": PeersSpec(count=2, channels=ChannelsSpec())},
)


def cut(one, other, how="drop"):
    return wl.Partition(between=(one, other), how=how, start_s=3.0, for_s=20.0)


TAKEOVERS = {
    "both lose bitcoind": ([cut("backends", "bitcoind", "reject")], 0),
    "the chain ranks above frontends": (
        [cut("backend", "frontends"), cut("standby", "bitcoind", "reject")],
        0,
    ),
    "the leader's disk hangs": ([wl.DiskHang(start_s=3.0, for_s=22.0)], 1),
    "the leader freezes for a third of its lease": ([wl.Pause(what="backend", start_s=3.0, for_s=3.0)], 1),
    "the leader stalls for a second": ([wl.Pause(what="backend", start_s=3.0, for_s=1.0)], 0),
    "the database is away for half a lease": ([wl.DatabaseAway(start_s=3.0, for_s=5.0)], 0),
}


@pytest.mark.parametrize("name", TAKEOVERS)
def test_leadership_moves_only_to_a_backend_that_serves_better(name):
    faults, takeovers = TAKEOVERS[name]
    workloads = replace(PAYING, rate_per_s=0.5), *faults
    scenario = Scenario(duration_s=faults[0].for_s + 5, topology=PAIR, workloads=workloads)
    result = run_world(scenario, 11, ORIGIN, QuietDisplay())
    assert result.complaints == []
    assert result.metrics["backend.takeovers"] == takeovers


@pytest.mark.parametrize(
    ("backends", "one_way"), [("backends", True), ("backends", False), ("backend", False)]
)
def test_a_frontend_that_is_cut_off_lets_its_peers_go(backends, one_way):
    fault = wl.Partition(between=("f1", backends), one_way=one_way, start_s=3.0, for_s=20.0)
    paying = replace(PAYING, payers=("payers",), payees=("hub",), rate_per_s=2, arrivals="fixed")
    result = run_world(
        Scenario(duration_s=6, topology=PAIR, workloads=(paying, fault)), 11, ORIGIN, QuietDisplay()
    )
    assert (result.complaints, result.metrics["backend.takeovers"]) == ([], 0)
    assert 3 < result.metrics["payments.max_s"] < 11
