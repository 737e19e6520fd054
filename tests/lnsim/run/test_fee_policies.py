"""Fees by group, channel and direction, what they earn, and latency between peers."""

import pytest

from lnsim.commands.run.show import QuietDisplay
from lnsim.commands.world_run import run_world
from lnsim.report.html import render
from lnsim.run.runner import RunInvocation
from lnsim.scenario.load import load
from lnsim.scenario.policies import ends
from node.errors import Refused

RIVALS = """\
duration_s: 5
topology:
  cluster: {frontends: 1}
  peers:
    payer: {count: 1, channels: {}}
    shop: {count: 1, channels: {}}
    rival: {count: 1}
  channels:
    - {of: [payer, rival], acceptor_fees: {disabled: true}}
    - {of: [rival, shop], name: detour, opener_fees: {base_msat: 0, ppm: 3000}}
  fees:
    - {at: hub, base_msat: 0, ppm: 7}
    - {at: hub, to: shop, ppm: 100}
workloads:
  - {run: payments, payers: [payer], payees: [shop], rate_per_s: 1, arrivals: fixed, amount_msat: [10000000, 10000000]}
expect:
  - forwards.hub.failed == 0
"""


@pytest.fixture
def loaded(tmp_path):
    (path := tmp_path / "rivals.yaml").write_text(RIVALS)
    return lambda *overrides: load(path, overrides)


def run(scenario, log=None):
    result = run_world(scenario, 5, RunInvocation("world", "", "", log), QuietDisplay())
    assert result.holds, (result.complaints, result.expectations)
    return result


def test_the_cheaper_route_earns_its_fee_to_the_msat(loaded):
    result = run(loaded())
    assert {
        name: value for name, value in result.metrics.items() if name.startswith("forwards.") and value
    } == {
        "forwards.hub.count": 5,
        "forwards.hub.volume_msat": 50_000_000,
        "forwards.hub.fees_msat": 5_000,
        "forwards.hub.shop1.count": 5,
        "forwards.hub.shop1.volume_msat": 50_000_000,
        "forwards.hub.shop1.fees_msat": 5_000,
        "forwards.hub.payer1.incoming_msat": 50_005_000,
    }
    assert "<td>shop1</td><td>5</td><td>50,000 sat</td><td>5,000 msat</td>" in render(result)


def test_a_higher_fee_loses_the_traffic_to_the_rival(loaded):
    lines = []
    metrics = run(loaded("topology.fees[1].ppm=9000"), lines.append).metrics
    assert [line.route for line in lines] == ["payer1>rival1>shop1"] * 5
    assert (metrics["forwards.hub.fees_msat"], metrics["forwards.rival1.detour.fees_msat"]) == (0, 150_000)


def test_later_rules_win_and_leave_the_rest(loaded):
    scenario = loaded(
        "topology.peers.shop.channels.each=2",
        "topology.fees=[{at: hub, ppm: 1, base_msat: 2}, {at: hub, channel: shop1_2, ppm: 3}, {at: rival1, ppm: 4}]",
    )
    policies = {(end.node, end.name): end.policy for end in ends(scenario.topology) if end.policy}
    assert policies == {
        ("hub", "payer1"): {"base_msat": 2, "ppm": 1},
        ("hub", "shop1"): {"base_msat": 2, "ppm": 1},
        ("hub", "shop1_2"): {"base_msat": 2, "ppm": 3},
        ("rival1", "payer1"): {"disabled": True, "ppm": 4},
        ("rival1", "detour"): {"base_msat": 0, "ppm": 4},
    }


def test_latency_is_added_to_each_message_in_both_directions(loaded):
    """An HTLC takes three one-way trips to commit on the payer's channel, and its preimage one more."""
    near = run(loaded()).metrics["payments.service.p50_s"]
    far = run(loaded("topology.peers.payer.latency_s=0.1")).metrics["payments.service.p50_s"]
    assert far - near == pytest.approx(4 * 0.1, abs=0.05)


def test_light_peers_with_latency_are_served(loaded):
    crowd = "topology.peers.crowd={count: 3, latency_s: 0.2, ping_interval_s: 2}"
    churn = "workloads=[{run: connection_churn, group: crowd, rate_per_s: 0.5}]"
    assert run(loaded(crowd, churn)).metrics["ping.p50_s"] == pytest.approx(0.4, abs=0.06)


@pytest.mark.parametrize(
    ("override", "words"),
    [
        ("topology.fees[0].at=hbu", r'fees\[0\].at: "hbu" has no channels'),
        ("topology.fees[1].to=rival", r"fees\[1\]: matches no channel; hub has payer1, shop1"),
        ("topology.fees[0].cltv_delta=3", "policy of hub on its channel payer1: cltv_delta"),
        ("topology.channels[0].name=detour", "name of another channel"),
        ("topology.peers.shop.count=2", "makes one channel"),
        ("expect=[forwards.hub.shop2.count > 0]", "is it forwards.hub.shop1.count"),
        ("expect=[forwards.hub.count > 0 between 1s and 2s]", "whole run only"),
        ("topology.cluster.frontends=0", "world mode has no standalone hub"),
    ],
)
def test_what_would_have_no_effect_is_refused(loaded, override, words):
    with pytest.raises(Refused, match=words):
        loaded(override)
