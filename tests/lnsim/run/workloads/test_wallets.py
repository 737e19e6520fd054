"""The `wallets` workload."""

from msgspec.structs import replace
from world_scenarios import ORIGIN

from lnsim.commands.run.show import QuietDisplay
from lnsim.commands.world_run import run_world
from lnsim.scenario import workloads as wl
from lnsim.scenario.model import ChannelsSpec, ClusterSpec, PeersSpec, Scenario, Topology

AWAY = wl.Wallets(group="wallets", payers=("shops",), online_s=30, offline_s=1, rate_per_s=1, away=1)


def metrics(*workloads, each=1, **backend):
    peers = {
        "shops": PeersSpec(count=1, channels=ChannelsSpec(balance=0.1)),
        "wallets": PeersSpec(count=2, channels=ChannelsSpec(each=each, balance=0.9, announce=False)),
    }
    topology = Topology(cluster=ClusterSpec(frontends=1, backend=backend), peers=peers)
    result = run_world(
        Scenario(duration_s=6, topology=topology, workloads=workloads), 1, ORIGIN, QuietDisplay()
    )
    assert result.complaints == []
    return result.metrics


def test_wallets_miss_payments_while_away_and_all_are_back_in_the_end():
    impatient = replace(AWAY, timeout_s=1)  # else the payers retry until the wallet is back
    found = metrics(impatient, wl.PeerOffline(group="wallets", every_s=1.5, for_s=8))  # the hub waits 5 s
    assert found["wallets.left"] >= found["wallets.paid_away"] >= found["payments.failed"] > 0


def test_a_hub_that_holds_forwards_delivers_them_all():
    found = metrics(AWAY, lsp={"hold_s": 20})
    assert found["wallets.paid_away"] > 0
    assert found["payments.failed"] == 0


def test_wallets_without_a_channel_buy_one_and_the_books_have_its_fee():
    found = metrics(replace(AWAY, rate_per_s=2, away=0.5), each=0, lsp={"lsps2": True, "hold_s": 20})
    assert found["payments.settled"] > found["wallets.channels_bought"] == 2
