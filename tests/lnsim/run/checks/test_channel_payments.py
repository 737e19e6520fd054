"""A channel that calls itself usable has to carry a payment."""

from planting import planted

from lnsim.commands.run.show import QuietDisplay
from lnsim.commands.world_run import run_world
from lnsim.run.checks.liveness import LIVENESS
from lnsim.run.runner import RunInvocation
from lnsim.scenario.model import ChannelsSpec, ClusterSpec, PeersSpec, Scenario, Topology
from node.channel import limits


def run():
    peers = {"peers": PeersSpec(count=1, channels=ChannelsSpec(each=2))}
    topology = Topology(cluster=ClusterSpec(frontends=1), peers=peers)
    scenario = Scenario(duration_s=1, topology=topology, workloads=(), modes=("world",))
    return run_world(scenario, 3, RunInvocation("world", "", ""), QuietDisplay())


def test_a_dead_channel_is_noticed_although_it_reports_nothing_to_spend_and_another_one_works():
    assert run().complaints == []
    spendable_msat, dead = limits._spendable_msat, []

    def nothing_in_the_first(channel, policy):
        dead.append(channel.channel_id)
        return 0 if channel.channel_id == dead[0] else spendable_msat(channel, policy)

    with planted(limits, "_spendable_msat", nothing_in_the_first):
        result = run()
    assert [check.text for check in result.invariants if not check.holds] == [LIVENESS]
    assert result.complaints
    assert all(f"calls channel {dead[0].hex()[:8]} usable" in text for text in result.complaints)
