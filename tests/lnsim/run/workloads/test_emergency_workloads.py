"""Wallet, bitcoind and data loss faults in a world: the node holds, and the invariants notice one that does not."""

import pytest
from msgspec.structs import replace
from planting import planted

from lnsim.commands.run.show import QuietDisplay
from lnsim.commands.world_run import run_world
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
from node.backend.api.handlers.status import StatusHandlers
from node.backend.recovery.recovery import ChannelRecovery
from node.chain import failover
from node.errors import Refused
from node.payment import htlc, relay

pytestmark = pytest.mark.exploration

SEED = 7
TOPOLOGY = Topology(
    cluster=ClusterSpec(frontends=1, channels={"to_self_delay": 20}, wallet=WalletSpec()),
    peers={"peers": PeersSpec(count=2, channels=ChannelsSpec(), channel_config={"to_self_delay": 5})},
    chain=ChainSpec(block_interval_s=1.0),
)


def scenario(*workloads, duration_s=4, modes=("world",), topology=TOPOLOGY):
    return Scenario(duration_s=duration_s, topology=topology, workloads=workloads, modes=modes)


def run(*workloads, **more):
    made = scenario(*workloads, **more)
    check(made)
    return run_world(made, SEED, RunInvocation("world", "", ""), QuietDisplay())


def violated(result):
    return [each.text for each in result.invariants if not each.holds]


def test_every_kind_of_invalid_htlc_is_rejected():
    invalid = wl.InvalidHtlcs(group="peers", rate_per_s=6)
    result = run(invalid)
    assert result.complaints == []
    assert result.metrics["invalid_htlcs.rejected"] >= len(invalid.ways)
    assert result.metrics["invalid_htlcs.inconclusive"] == 0


def test_a_failure_that_the_payer_cannot_decode_is_found():
    cancelled = wl.Hodl(payers=("peers",), payees=("hub",), in_flight=1, hold_s=0.5, fail=1.0)
    with planted(htlc, "build_failure", lambda *_: bytes(292)):
        assert violated(run(cancelled, duration_s=1)) == ["payers can decode every failure"]


def test_a_hub_that_forwards_for_too_little_is_found():
    with planted(relay.OutgoingChannel, "fee_msat", lambda *_: 0):
        result = run(wl.InvalidHtlcs(group="peers", ways=("low_fee",)), duration_s=2)
    assert "hub: low_fee: forwarded the HTLC" in result.complaints


def test_htlcs_are_claimed_from_one_utxo_while_bitcoind_fails():
    result = run(
        wl.StuckHtlcs(group="peers", htlcs=8, by="race"),
        wl.FeeSpike(feerate_per_kw=5_000, min_feerate_per_kw=5_000, for_s=4),
        wl.RpcErrors(start_s=2, for_s=2, share=0.3),
        wl.BitcoindRestart(start_s=3, for_s=1),
    )
    assert result.complaints == []
    assert result.metrics["closes.stuck_htlcs"] == 8
    assert result.metrics["bitcoind.failed_calls"] > 0


def test_htlcs_that_expire_unclaimed_are_found():
    stuck = wl.StuckHtlcs(group="peers", htlcs=2)
    never = wl.RpcErrors(start_s=1, for_s=10, share=1.0, methods=("sendrawtransaction", "submitpackage"))
    result = run(stuck, never, wl.Mine(blocks=200, start_s=3))
    assert "no forward paid without its claim" in violated(result)


def test_a_withdrawal_leaves_the_reserve_and_is_booked():
    result = run(wl.Withdraw(group="peers", start_s=1), duration_s=2)
    assert (result.complaints, result.metrics["withdrawals.sent"]) == ([], 1)


async def nothing(*_):
    return []


def test_a_locked_wallet_must_raise_an_alarm():
    locked = wl.WalletFault(how="locked", for_s=14)
    assert run(locked).complaints == []
    with planted(StatusHandlers, "alarms", nothing):
        assert violated(run(locked)) == ["an unusable wallet raises an alarm"]


@pytest.mark.parametrize("restore", ["static_backup", "database"])
def test_a_recovery_brings_back_the_settled_balance(restore):
    paying = wl.Payments(payers=("peers",), payees=("peers",), rate_per_s=4, duration_s=2.5)
    result = run(paying, wl.DataLoss(restore=restore, start_s=3))
    assert result.complaints == []
    assert result.metrics["closes.fees_sat"] > 0


def test_a_recovery_that_takes_up_no_channel_is_found():
    with planted(ChannelRecovery, "_take_up", nothing):
        result = run(wl.DataLoss(start_s=1), wl.ForceClose(group="peers", by="peer", start_s=2, every_s=0.5))
    assert "a recovery brings back the settled balance" in violated(result)


@pytest.mark.parametrize(
    ("wrong", "complaint"),
    [
        (scenario(wl.WalletFault(), modes=("cluster",)), "run: wallet_fault exists in world mode only"),
        (scenario(wl.WalletFault(how="stolen")), 'how: "stolen" is not one of locked, unloaded, missing'),
        (scenario(wl.DataLoss(restore="snapshot", start_s=1)), "age_s: 2 s would be before the start"),
        (scenario(wl.DataLoss(), wl.DataLoss()), "run: at most one data_loss"),
        (scenario(wl.StuckHtlcs(group="peers", by="me")), 'by: "me" is not one of deadline'),
        (scenario(wl.InvalidHtlcs(group="peers", ways=("rude",))), "ways: a list of low_fee"),
    ],
)
def test_a_wrong_field_is_named(wrong, complaint):
    with pytest.raises(Refused, match=complaint):
        check(wrong)


def test_htlcs_are_claimed_through_the_second_bitcoind_and_a_hub_that_does_not_fail_over_is_found():
    stuck, killed = wl.StuckHtlcs(group="peers", htlcs=2), wl.BitcoindRestart(start_s=1, for_s=20)
    two = replace(TOPOLOGY, cluster=replace(TOPOLOGY.cluster, bitcoinds=2))
    result = run(stuck, killed, topology=two)
    assert (result.complaints, result.metrics["bitcoind.failovers"]) == ([], 1)
    assert result.metrics["closes.stuck_htlcs"] == 2
    with planted(failover, "_in_use", lambda *_: 0):
        assert "the hub fails over to another bitcoind" in violated(run(killed, topology=two, duration_s=10))
