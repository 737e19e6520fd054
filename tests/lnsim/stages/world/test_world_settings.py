"""Scenario fields that give the two ends of a channel different parameters, and the hub its UTXOs."""

import pytest
from built_world import ONE_PEER, built
from msgspec.structs import replace

from lnsim.scenario.check import check
from lnsim.scenario.model import ChannelsSpec, ClusterSpec, PeersSpec, Scenario, Topology, WalletSpec
from lnsim.scenario.network import wallet_kind
from lnsim.scenario.workloads import WalletFault
from lnsim.stages.world.loop import run
from node.errors import Refused


def test_the_two_ends_of_a_channel_have_their_own_parameters():
    own = {"to_self_delay": 50, "max_accepted_htlcs": 7, "dust_limit_sat": 546, "reserve_ppm": 30_000}
    cluster = ClusterSpec(channels=own, wallet=WalletSpec(utxos=3))
    peers = PeersSpec(
        count=1,
        channels=ChannelsSpec(),
        channel_config={"to_self_delay": 20, "dust_limit_sat": 400, "reserve_ppm": 0},
        fees={"cltv_delta": 99},
    )

    async def look():
        async with built(Topology(cluster=cluster, peers={"payers": peers})) as stage:
            backends = stage._backends()
            (record,) = backends["hub"].channels.by_id.values()
            return record.channel, backends["payers1"].config.fees, await stage.hub.call("coins")

    channel, fees, coins = run(look())
    assert (channel.local.to_self_delay, channel.remote.to_self_delay) == (50, 20)
    assert (channel.local.dust_limit_sat, channel.remote.dust_limit_sat) == (546, 400)
    assert (channel.local.channel_reserve_sat, channel.remote.channel_reserve_sat) == (30_000, 1_000)
    assert channel.remote.max_accepted_htlcs == 7
    assert fees.cltv_delta == 99
    assert [coin["sat"] for coin in coins] == [10_000_000] * 3


@pytest.mark.parametrize(
    ("peers", "complaint"),
    [
        (PeersSpec(count=1, fees={"ppm": 1}), "topology.peers.p.fees: only for peers with channels"),
        (
            PeersSpec(count=1, channels=ChannelsSpec(), channel_config={"to_self_delay": 0}),
            "topology.peers.p.channel_config.to_self_delay: Expected `int` >= 1",
        ),
    ],
)
def test_settings_that_cannot_apply_are_refused(peers, complaint):
    with pytest.raises(Refused, match=complaint):
        check(Scenario(duration_s=1, topology=Topology(peers={"p": peers})))


@pytest.mark.parametrize("kind", ["builtin", "bitcoind"])
def test_a_utxo_that_stays_locked_is_found(kind):
    async def look():
        async with built(replace(ONE_PEER, cluster=ClusterSpec(wallet_kind=kind))) as stage:
            (coin, *_) = await stage.hub.call("coins")
            before = dict(stage.host.findings())
            hub = stage._backends()["hub"]
            assert hub.wallets.kind == kind
            await hub.wallet.lock_coins([(bytes.fromhex(coin["txid"])[::-1], coin["output"])])
            return before, dict(stage.host.findings())

    before, after = run(look())
    assert not any(before.values())
    (violation,) = after["no wallet UTXO stays locked or lost"]
    assert violation.endswith("of 10,000,000 sat is still locked")


def test_a_balance_that_the_chain_does_not_show_is_a_complaint():
    async def look():
        async with built() as stage:
            held_msat, before = await stage.chain.wallet_msat("hub"), list(stage.complaints)
            tracker = stage._backends()["hub"].wallets.builtin.tracker
            tracker.unverified.add(next(iter(tracker.confirmed_outpoints)))
            assert await stage.chain.wallet_msat("hub") == held_msat == 40_000_000_000
            return before, stage.complaints

    before, (after,) = run(look())
    assert before == []
    assert "the wallet reports 30,000,000 sat, and its descriptors hold 40,000,000 sat" in after


def test_a_wallet_fault_needs_bitcoinds_wallet():
    scenario = Scenario(duration_s=9, modes=("world",), topology=ONE_PEER)
    faulty = replace(scenario, workloads=(WalletFault(how="locked", start_s=1, for_s=1),))
    assert (wallet_kind(scenario), wallet_kind(faulty)) == ("builtin", "bitcoind")
    with pytest.raises(Refused, match="the built-in wallet cannot be locked"):
        check(replace(faulty, topology=replace(ONE_PEER, cluster=ClusterSpec(wallet_kind="builtin"))))
