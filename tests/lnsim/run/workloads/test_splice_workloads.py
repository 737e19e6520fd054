"""Splices as a workload: a channel goes on after a fault at any message, and wrong files are refused."""

import pytest
from world_scenarios import ORIGIN

from lnsim.commands.explore.generate import scenario_of, with_faults
from lnsim.commands.run.show import QuietDisplay
from lnsim.commands.world_run import run_world
from lnsim.scenario import workloads as wl
from lnsim.scenario.check import check, needs
from lnsim.scenario.model import ChannelsSpec, ClusterSpec, PeersSpec, Scenario, Topology
from node.errors import Refused


def scenario(*workloads):
    cluster = ClusterSpec(standby=True, backend={"lease_s": 1.0})
    peers = {"peers": PeersSpec(count=1, channels=ChannelsSpec())}
    return Scenario(duration_s=1, topology=Topology(cluster=cluster, peers=peers), workloads=workloads)


@pytest.mark.exploration
def test_a_channel_goes_on_after_a_disconnection_at_each_message_of_a_splice():
    """The library's splice-interrupted.yaml adds the other faults, the other side, and an RBF."""
    each = wl.Splice(
        group="peers",
        by="hub",
        direction="out",
        amount_sat=(5_000, 6_000),
        interruptions=("disconnect",),
        after_each_message=True,
    )
    result = run_world(scenario(each), 1, ORIGIN, QuietDisplay())
    assert result.complaints == []
    caught = {mark.text.split()[2] for mark in result.marks if mark.text.startswith("disconnect")}
    assert caught >= {name for name in wl.SPLICE_MESSAGES if "rbf" not in name}
    rounds = result.metrics["splices.interrupted"] + 1
    assert result.metrics["splices.completed"] == result.metrics["splices.payments"] == rounds


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"confirms": "replaced"}, "set bumps"),
        ({"close_when": "pending"}, "nobody closes"),
        ({"after": ("stfu",)}, "name what happens"),
        ({"interruptions": ("disconnect",), "after": ("open_channel2",)}, "not one of stfu"),
        ({"interruptions": ("peer",)}, "world mode only"),
    ],
)
def test_fields_that_do_not_fit_are_refused(fields, words):
    with pytest.raises(Refused, match=words):
        check(scenario(wl.Splice(group="peers", **fields)))


@pytest.mark.parametrize("first", [0, 33, 1_005])
def test_any_ten_seeds_have_splices_breaches_amid_them_and_dual_funded_opens(first):
    drawn = [with_faults(scenario_of(seed), seed) for seed in range(first, first + 10)]
    splicing = [each for each in drawn if needs(each, wl.Splice)]
    for each in splicing:
        check(each)
    assert any(needs(each, wl.DualOpen) for each in splicing)
    splices = [w for each in splicing for w in each.workloads if isinstance(w, wl.Splice)]
    assert {"breach", "hub", "peer"} <= {each.close for each in splices}
    assert {how for each in splices for how in each.interruptions} == set(wl.INTERRUPTIONS)
