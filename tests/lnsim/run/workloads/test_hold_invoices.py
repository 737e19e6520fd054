"""The `hodl` workload claims what it means to claim, however late the HTLC arrives."""

from world_scenarios import ORIGIN

from lnsim.commands.run.show import QuietDisplay
from lnsim.commands.world_run import run_world
from lnsim.scenario import workloads as wl
from lnsim.scenario.model import ChannelsSpec, ClusterSpec, PeersSpec, Scenario, Topology


def test_an_htlc_that_arrives_after_the_time_to_hold_is_claimed():
    topology = Topology(
        cluster=ClusterSpec(frontends=1), peers={"shops": PeersSpec(count=1, channels=ChannelsSpec())}
    )
    held = wl.Hodl(payers=("shops",), payees=("hub",), in_flight=2, hold_s=0.0001, fail=0)
    result = run_world(
        Scenario(duration_s=1, topology=topology, workloads=(held,)), 1, ORIGIN, QuietDisplay()
    )
    assert result.complaints == []
    assert result.metrics["hodl.failed"] == 0
    assert result.metrics["hodl.settled"] >= 2
