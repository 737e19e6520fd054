"""Edge cases: the node passes them, a broken rule is named, and `explore` draws them in any ten seeds."""

import pytest
from msgspec.structs import replace
from planting import planted

from lnsim.commands.explore.generate import scenario_of, with_faults
from lnsim.commands.run.show import QuietDisplay
from lnsim.commands.world_run import run_world
from lnsim.run.runner import RunInvocation
from lnsim.run.workloads.edge_cases.runner import IN_ANY_ORDER, LAST
from lnsim.scenario import workloads as wl
from lnsim.scenario.check import check, needs
from lnsim.scenario.model import ChainSpec
from node.backend.offers.refunding import RefundPayer
from node.errors import Refused
from node.payment import blinded_htlc

pytestmark = pytest.mark.exploration


def scenario(**changes):
    calm = scenario_of(0)
    return replace(calm, workloads=(replace(calm.workloads[0], **changes),))


def run(*areas):
    return run_world(scenario(areas=areas), 1, RunInvocation("world", "", ""), QuietDisplay())


def test_without_faults_every_case_passes():
    result = run("wallet", "offers", "refunds", "blinded_paths", "lsp")
    assert result.complaints == []
    assert (result.metrics["edge_cases.passed"], result.metrics["edge_cases.inconclusive"]) == (38, 0)


def test_a_broken_rule_is_named():
    async def always_open(*_):
        return "open"

    with planted(RefundPayer, "state", always_open):
        assert any("refunds, " in each for each in run("refunds").complaints)


def test_without_faults_a_valid_payment_has_to_settle():
    with planted(blinded_htlc, "amount_to_forward", lambda *_: 0):
        assert any("a valid payment failed" in each for each in run("blinded_paths").complaints)


@pytest.mark.parametrize("first", [0, 33, 1_005])
def test_any_ten_seeds_have_all_areas_and_a_fee_market(first):
    drawn = [with_faults(scenario_of(seed), seed) for seed in range(first, first + 10)]
    own = [each for each in drawn if needs(each, wl.EdgeCases)]
    assert sorted(needs(each, wl.Kill) for each in own) == [False, True]
    assert {area for each in own for area in each.workloads[0].areas} == {*wl.AREAS}
    assert {*wl.AREAS, *wl.CALM_AREAS} == {*IN_ANY_ORDER, *LAST}
    assert any(needs(each, wl.FeeMarket) for each in drawn)


@pytest.mark.parametrize(
    ("wrong", "words"),
    [
        (scenario(areas=("unknown",)), "areas: a list of wallet, "),
        (scenario(clients=""), "clients: a group of 4 peers"),
        (scenario(group="clients"), "needs two peers or more, each with one announced channel"),
        (scenario(group="nobody"), "is not a group with channels"),
        (replace(scenario(), modes=("cluster",)), "world mode only"),
        (replace(scenario(), workloads=(*scenario().workloads, wl.Mine())), "all workloads but kill, "),
        (
            replace(scenario(), topology=replace(scenario().topology, chain=ChainSpec(block_interval_s=1))),
            "leave out block_interval_s",
        ),
    ],
)
def test_a_scenario_that_cannot_run_them_is_refused(wrong, words):
    with pytest.raises(Refused, match=words):
        check(wrong)
