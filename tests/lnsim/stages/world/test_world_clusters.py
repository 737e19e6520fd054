"""A standby and further clusters in a world: who takes over, who has to be silent, and that nothing is lost."""

import pytest
from msgspec.structs import replace
from world_scenarios import ORIGIN, PEERS, digest, under

from lnsim.commands.run.show import QuietDisplay
from lnsim.commands.world_run import run_world
from lnsim.scenario import workloads as wl
from lnsim.scenario.model import ChannelsSpec, ClusterSpec, PeersSpec, Topology
from node.backend.store import lease_deadline

pytestmark = pytest.mark.exploration

PAIR = replace(PEERS, cluster=ClusterSpec(standby=True, backend={"lease_s": 1.0}))
CUT_OFF = wl.DatabaseAway(leader_alone=True, start_s=1.0, for_s=3.0)
TAKEOVERS = {
    "the leader is killed": (wl.Kill(what="backend", start_s=1.0), 1),
    "it is restarted twice": (wl.Restart(what="backend", start_s=1.0, every_s=3.0), 2),
    "it stands still": (wl.Pause(what="backend", start_s=1.0, for_s=2.0), 1),
    "it stands still for less than its lease": (wl.Pause(what="backend", start_s=1.0, for_s=0.5), 0),
    "it loses the database": (CUT_OFF, 1),
    "the standby is killed": (wl.Kill(what="standby", start_s=1.0), 0),
}


@pytest.mark.parametrize("name", TAKEOVERS)
def test_the_standby_takes_over_where_it_has_to(name):
    fault, takeovers = TAKEOVERS[name]
    result = run_world(under(fault, topology=PAIR, duration_s=5.0), 11, ORIGIN, QuietDisplay())
    assert result.complaints == []
    assert result.metrics["backend.takeovers"] == takeovers


def test_a_backend_that_sends_after_losing_its_lease_fails_the_run(monkeypatch):
    monkeypatch.setattr(lease_deadline, "MARGIN_SHARE", -2.0)
    unheard = wl.Partition(between=("standby", "frontends"), start_s=1.0, for_s=3.0)  # or they leave it
    result = run_world(under(CUT_OFF, unheard, topology=PAIR, duration_s=5.0), 11, ORIGIN, QuietDisplay())
    assert any("the backend of term 1 speaks to f" in each for each in result.complaints)


def test_clusters_lose_their_processes_the_same_way_each_time(tmp_path):
    peers = {"payers": PeersSpec(count=2, frontends=2, channels=ChannelsSpec())}
    faults = wl.Kill(what="payers1.backend", start_s=1.0), wl.Restart(what="payers2.f1", start_s=2.0)
    scenario = under(*faults, topology=Topology(cluster=PAIR.cluster, peers=peers))
    (trace, result), (again, _) = (digest(scenario, 11, tmp_path / name) for name in "ab")
    assert result.complaints == []
    assert result.metrics["payments.settled"] > 5
    assert trace.count(b"payers1.backend start") == trace.count(b"payers2.f1 start") == 2
    assert trace == again
