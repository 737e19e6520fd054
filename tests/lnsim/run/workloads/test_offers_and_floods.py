"""Payments of offers, and floods of onion messages."""

import pytest
from msgspec.structs import replace
from world_scenarios import ORIGIN

from lnsim.commands.explore.generate import scenario_of, with_faults
from lnsim.commands.run.show import QuietDisplay
from lnsim.commands.world_run import run_world
from lnsim.run.checks.offers import OFFERS
from lnsim.scenario import workloads as wl
from lnsim.scenario.check import check, needs
from lnsim.scenario.model import ChannelsSpec, ClusterSpec, PeersSpec, Scenario, Topology
from node.errors import Refused

EVERYBODY = ("shops", "wallets", wl.HUB)
PAYING = wl.Payments(payers=("shops", wl.HUB), payees=EVERYBODY, rate_per_s=6, keysend=0, offers=1)
PEERS = {
    "shops": PeersSpec(count=1, channels=ChannelsSpec()),
    "wallets": PeersSpec(count=1, channels=ChannelsSpec(announce=False)),
}
LIGHT = {"flooders": PeersSpec(count=4)}


def scenario(peers, *workloads, **backend):
    topology = Topology(cluster=ClusterSpec(frontends=1, backend=backend), peers=peers)
    return Scenario(duration_s=3, topology=topology, workloads=workloads)


def test_offers_are_paid_and_the_books_hold_to_the_msat():
    result = run_world(scenario(PEERS, PAYING), 1, ORIGIN, QuietDisplay())
    assert result.complaints == []
    assert result.metrics["payments.to_offers"] == result.metrics["payments.attempted"] > 10
    assert OFFERS in [each.text for each in result.invariants]


def flooded(ways, rate_per_s, **limits):
    flood = wl.OnionFlood(group="flooders", rate_per_s=rate_per_s, duration_s=2, ways=ways)
    result = run_world(scenario(LIGHT, flood, limits=limits), 1, ORIGIN, QuietDisplay())
    assert result.complaints == []
    return result.metrics["onion_messages.sent"], result.metrics["onion_messages.received"]


def test_a_flood_is_relayed_up_to_the_limit():
    sent, received = flooded(("relay",), 200, onion_messages_per_s=10)
    assert sent == 400
    assert 0 < received <= 10 * (2 + 2)  # and a burst of two seconds


def test_large_messages_are_relayed():
    assert flooded(("large",), 4)[1] > 0


def test_invalid_and_unroutable_onion_messages_are_dropped():
    assert flooded(("to_hub", "dead_end", "loop", "bad_hmac"), 20) == (40, 0)


@pytest.mark.parametrize(
    ("workload", "said"),
    [
        (replace(PAYING, keysend=0.5), r"offers.*1\.5 together.*keysend: 0"),
        (wl.OnionFlood(group="shops"), "not a group without channels"),
        (wl.OnionFlood(group="flooders", ways=("shout",)), "ways.*relay, large"),
    ],
)
def test_what_cannot_run_is_refused(workload, said):
    with pytest.raises(Refused, match=said):
        check(scenario(PEERS | LIGHT, workload))


def test_explore_draws_them_beside_its_faults():
    faulty = [each for seed in range(150) if needs(each := with_faults(scenario_of(seed), seed), wl.Kill)]
    assert any(needs(each, wl.OnionFlood) for each in faulty)
    assert any(needs(each, wl.Wallets) for each in faulty)
    assert any(isinstance(w, wl.Payments) and w.offers for each in faulty for w in each.workloads)
