"""Fee markets and the wallet's users in a world: the node holds, and the invariants notice one that does not."""

import pytest
from msgspec.structs import replace

from lnsim.commands.run.show import QuietDisplay
from lnsim.commands.world_run import run_world
from lnsim.run.checks.on_chain import AFFORDABLE
from lnsim.run.runner import RunInvocation
from lnsim.scenario import workloads as wl
from lnsim.scenario.check import check
from lnsim.scenario.model import (
    ChainSpec,
    ChannelsSpec,
    ClusterSpec,
    PeersSpec,
    Scenario,
    Topology,
    WalletSpec,
)
from lnsim.stages.world.checks import fee_caps
from node.errors import Refused

pytestmark = pytest.mark.exploration

SPIKE = wl.FeeMarket(trace=((0, 1_250), (18, 1_250), (20, 10_000), (53, 10_000)))
HTLC = wl.StuckHtlcs(group="peers", start_s=0.7, htlcs=1, amount_msat=(300_000_000, 300_000_000))
BURST = wl.Mine(blocks=12, start_s=1.6)
PLENTY = WalletSpec(utxo_sat=1_000_000)


def scenario(*workloads, duration_s=22, wallet=PLENTY, modes=("world",), **cluster):
    topology = Topology(
        cluster=ClusterSpec(frontends=1, channels={"to_self_delay": 8}, wallet=wallet, **cluster),
        peers={"peers": PeersSpec(count=1, channels=ChannelsSpec(), channel_config={"to_self_delay": 5})},
        chain=ChainSpec(block_interval_s=0.5),
    )
    return Scenario(duration_s=duration_s, topology=topology, workloads=workloads, modes=modes)


def run(*workloads, **more):
    made = scenario(*workloads, **more)
    check(made)
    return run_world(made, 7, RunInvocation("world", "", ""), QuietDisplay())


def violated(result):
    return [each.text for each in result.invariants if not each.holds]


def test_an_htlc_is_claimed_in_a_spike_and_a_fee_above_the_cap_is_found(monkeypatch):
    monkeypatch.setattr(fee_caps, "SHARE", 0.01)
    result = run(SPIKE, HTLC, BURST)
    assert violated(result) == ["no claim pays more than its documented cap"]
    assert (result.metrics["claims.at_stake_sat"], result.metrics["claims.lost_sat"]) == (300_000, 0)
    assert result.metrics["claims.fees_sat"] > result.metrics["claims.oracle_fees_sat"] > 20_000


def test_an_htlc_that_the_wallet_could_have_paid_for_is_found():
    assert AFFORDABLE in violated(run(SPIKE, HTLC, BURST, wl.WalletFault(how="locked", start_s=1, for_s=21)))


def test_an_htlc_that_costs_more_than_the_wallet_has_is_lost_without_fault():
    result = run(SPIKE, HTLC, BURST, wallet=WalletSpec(utxo_sat=12_000))
    assert result.complaints == []
    assert result.metrics["claims.lost_sat"] == result.metrics["claims.oracle_lost_sat"] == 300_000


def test_deposits_opens_replacements_and_a_migration_are_booked():
    result = run(
        wl.FeeMarket(trace=((0, 1_250), (6, 1_250)), mempool_share=0.0),
        wl.Deposit(group="peers", start_s=0.1, replaced_after_s=0.5),
        wl.Withdraw(
            group="peers", start_s=0.8, amount_sat=50_000, feerate_per_kw=253, rbf_feerate_per_kw=2_000
        ),
        wl.Open(group="peers", start_s=2.0, feerate_per_kw=2_000),
        wl.MigrateWallet(start_s=3.0),
        duration_s=5,
        wallet_kind="bitcoind",
    )
    assert result.complaints == []
    assert [
        result.metrics[name] for name in ("deposits.replaced", "withdrawals.bumped", "fundings.sent")
    ] == [1] * 3


@pytest.mark.parametrize(
    ("wrong", "complaint"),
    [
        (
            scenario(replace(SPIKE, trace=((0, 253), (0, 500)))),
            r"trace: has the blocks \[0, 0\]; begin with 0",
        ),
        (scenario(replace(SPIKE, trace=())), r"trace: has the blocks \[\]"),
        (scenario(SPIKE, wl.FeeSpike()), "run: fee_market and fee_spike both set the fees"),
        (scenario(wl.MigrateWallet()), "run: the hub has the built-in wallet already"),
        (scenario(wl.Open(group="peers", funds="loan")), 'funds: "loan" is not one of wallet'),
        (
            scenario(wl.Open(group="peers", funds="psbt", capacity_sat=None)),
            "capacity_sat: an external wallet",
        ),
        (scenario(wl.Deposit(group="peers"), modes=("cluster",)), "run: deposit exists in world mode only"),
        (scenario(wl.Withdraw(group="peers", rbf_less_fee=True)), "rbf_less_fee: there is no replacement"),
    ],
)
def test_what_does_not_fit_is_refused(wrong, complaint):
    with pytest.raises(Refused, match=complaint):
        check(wrong)
