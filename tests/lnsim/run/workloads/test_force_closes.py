"""Closes by force as workloads, in a world: what they leave on the chain, and who has what in the end."""

import pytest

from lnsim.commands.explore.world import find_violations
from lnsim.commands.run.show import QuietDisplay
from lnsim.commands.world_run import run_world
from lnsim.run.runner import RunInvocation
from lnsim.scenario import workloads as wl
from lnsim.scenario.model import ChainSpec, ChannelsSpec, ClusterSpec, PeersSpec, Scenario, Topology

pytestmark = pytest.mark.exploration

SEED = 7
ANCHOR_SAT = 330
FREE_BLOCKS, FULL_BLOCKS = ChainSpec(), ChainSpec(min_feerate_per_kw=500)


def scenario(*workloads, each=1, chain=FREE_BLOCKS):
    """Two peers that pay each other through the hub, and what ends their channels."""
    cluster = ClusterSpec(frontends=1, channels={"to_self_delay": 5})
    channels = ChannelsSpec(each=each)
    paying = wl.Payments(
        payers=("peers",), payees=("peers",), rate_per_s=3, amount_msat=(1_000_000, 9_000_000)
    )
    return Scenario(
        name="by force",
        duration_s=8,
        topology=Topology(
            cluster=cluster, peers={"peers": PeersSpec(count=2, channels=channels)}, chain=chain
        ),
        workloads=(paying, *workloads),
    )


def run(*workloads, **more):
    return run_world(scenario(*workloads, **more), SEED, RunInvocation("world", "", ""), QuietDisplay())


def test_a_force_close_costs_fees_and_two_anchors():
    result = run(wl.ForceClose(group="peers", by="peer", start_s=2), each=2)
    assert result.complaints == []
    assert result.metrics["closes.forced"] == 1
    assert result.metrics["closes.left_sat"] in (ANCHOR_SAT, 2 * ANCHOR_SAT)
    assert 0 < result.metrics["closes.fees_sat"] < 10_000


def test_claims_that_a_reorg_takes_back_are_made_again():
    result = run(wl.ForceClose(group="peers", start_s=2), chain=ChainSpec(claim_reorgs=1))
    assert result.complaints == []
    assert result.metrics["closes.claim_reorgs"] == 1


def test_a_breach_is_punished():
    result = run(wl.Cheat(group="peers", start_s=3))
    assert result.complaints == []
    assert result.metrics["closes.cheated"] == 1


def test_an_unpunished_breach_is_detected(monkeypatch):
    """The check itself: penalties with a wrong witness take nothing, and the run fails."""
    monkeypatch.setattr("node.channel.onchain.claims.PENALTY", b"")
    complaints = find_violations(scenario(wl.Cheat(group="peers", start_s=3)), SEED)
    assert any("cheated with" in complaint for complaint in complaints)


def test_an_on_chain_preimage_settles_the_forward_upstream():
    result = run(wl.Withhold(payers=("peers",), group="peers", start_s=2))
    assert result.complaints == []
    assert result.metrics["closes.withheld"] == 1


@pytest.mark.parametrize("way", wl.Contest(payers=(), group="").ways)
def test_who_fights_for_an_htlc_on_the_chain_gets_nothing_that_is_not_claimed_upstream(way):
    fight = wl.Contest(payers=("peers", "hub"), group="peers", start_s=2, ways=(way,))
    result = run(fight, chain=FULL_BLOCKS)
    assert result.complaints == []
    assert result.metrics["closes.contested"] == 1
    assert result.metrics["closes.given_way"] >= 1


def test_a_forward_that_is_lost_on_the_chain_is_noticed(monkeypatch):
    """The check itself: a node that reads no preimages there pays downstream alone, and its payee's node knows of nothing."""
    monkeypatch.setattr("node.channel.onchain.spends.PREIMAGE_SIZE", 0)
    fight = wl.Contest(payers=("peers",), group="peers", start_s=2, ways=("late",))
    complaints = find_violations(scenario(fight, chain=FULL_BLOCKS), SEED)
    assert any("went downstream and were not claimed upstream" in complaint for complaint in complaints)


@pytest.mark.parametrize("never", [0.0, 1.0], ids=["claims", "never claims"])
def test_a_peer_that_is_gone_with_an_htlc_leaves_it_to_the_chain(never):
    result = run(wl.Withhold(payers=("peers",), group="peers", start_s=2, silent=True, never=never))
    assert result.complaints == []
    assert result.metrics["closes.withheld"] == 1
