"""Channels between peers: shapes over groups, coins for who opens them, and what makes no sense."""

from collections import Counter

import pytest

from lnsim.scenario.load import dump, load
from lnsim.scenario.model import BetweenSpec, ChannelsSpec, PeersSpec, Topology
from lnsim.scenario.network import edges, wallets, whole
from node.errors import Refused

PEERS = {"shops": PeersSpec(count=2), "relays": PeersSpec(count=2)}


def pairs(*of, shape):
    return [
        f"{edge.opener}-{edge.acceptor}"
        for edge in edges(Topology(peers=PEERS, channels=(BetweenSpec(of=of, shape=shape),)))
    ]


@pytest.mark.parametrize(
    ("shape", "of", "expected"),
    [
        ("layers", ("shops", "hub", "relays"), "shops1-hub shops2-hub hub-relays1 hub-relays2"),
        ("layers", ("shops", "relays"), "shops1-relays1 shops1-relays2 shops2-relays1 shops2-relays2"),
        ("spread", ("shops", "relays", "hub"), "shops1-relays1 shops2-relays2 relays1-hub relays2-hub"),
        ("spread", ("hub", "shops"), "hub-shops1 hub-shops2"),
        ("chain", ("shops", "hub", "relays"), "shops1-shops2 shops2-hub hub-relays1 relays1-relays2"),
        ("ring", ("shops", "hub"), "shops1-shops2 shops2-hub hub-shops1"),
        ("mesh", ("shops", "hub"), "shops1-shops2 shops1-hub shops2-hub"),
    ],
)
def test_a_shape_is_laid_over_groups(shape, of, expected):
    assert pairs(*of, shape=shape) == expected.split()


def test_the_shape_of_the_public_network_has_a_few_hubs_and_many_leaves():
    topology = Topology(
        peers={"people": PeersSpec(count=60)}, channels=(BetweenSpec(of=("hub", "people"), shape="public"),)
    )
    found = edges(topology)
    assert found == edges(topology)
    ends = [frozenset((edge.opener, edge.acceptor)) for edge in found]
    assert len(set(ends)) == len(ends) >= 60
    degrees = Counter(name for end in ends for name in end)
    assert len(degrees) == 61, "everybody is connected"
    assert degrees["hub"] == max(degrees.values()) > 5 * sorted(degrees.values())[30]


def test_who_opens_channels_has_coins_for_them():
    topology = whole(
        Topology(peers=PEERS, channels=(BetweenSpec(of=("shops", "hub", "relays"), capacity_sat=50_000_000),))
    )
    assert wallets(topology) == {
        "hub": (2 + 4, 100_000_000),
        **dict.fromkeys(("shops1", "shops2"), (1 + 4, 100_000_000)),
        **dict.fromkeys(("relays1", "relays2"), (4, 10_000_000)),
    }


CHAIN = """\
# Payments cross two nodes.
duration_s: 20
modes: [cluster]
topology:
  peers:
    people: {count: 2}
    lnds: {count: 1, implementation: lnd}
    crowd: {count: 9}
  channels:
    - {of: [people, hub, lnds]}
workloads:
  - {run: payments, payers: [people], payees: [lnds], rate_per_s: 5}
"""


@pytest.fixture
def scenario(tmp_path):
    def read(text):
        path = tmp_path / "chain.yaml"
        path.write_text(text)
        return load(path)

    return read


def test_peers_with_channels_are_full_nodes_by_default(scenario):
    read = scenario(CHAIN)
    assert read.topology.peers["people"].channels == ChannelsSpec(each=0)
    assert read.topology.peers["crowd"].channels is None
    assert scenario(dump(read)) == read


@pytest.mark.parametrize(
    ("old", "new", "words"),
    [
        (
            "[people, hub, lnds]",
            "[people, shops]",
            'topology.channels[0].of: "shops" is not a group; use one of hub, people',
        ),
        ("[people, hub, lnds]", "[people]", "topology.channels[0].of: two groups or more for layers"),
        ("[people, hub, lnds]", "[people, people, lnds]", "topology.channels[0].of: two groups or more"),
        (
            "{of:",
            "{shape: star, of:",
            "topology.channels[0].shape: one of layers, spread, chain, ring, mesh, public",
        ),
        ("count: 2}", "count: 400}", "topology.channels[0].of: at most 2,000 channels"),
        (
            "implementation: lnd",
            "implementation: lmd",
            "topology.peers.lnds.implementation: one of ours, lnd",
        ),
        (
            "modes: [cluster]\n",
            "",
            "modes: [cluster] where there is lnd: world mode runs only this implementation",
        ),
        (
            "people, hub, lnds]",
            "people, hub]",
            "topology.peers.lnds.channels: {} for channels with the hub, or",
        ),
        (
            "{run: payments, payers: [people], payees: [lnds], rate_per_s: 5}",
            "{run: cheat, group: lnds}",
            "workloads[0].group: nodes of ours; lnds runs lnd, which does not support this workload",
        ),
        (
            "{run: payments, payers: [people], payees: [lnds], rate_per_s: 5}",
            "{run: hodl, payers: [people], payees: [lnds]}",
            "workloads[0].payees: nodes of ours; lnds runs lnd, which does not support this workload",
        ),
        (
            "{run: payments, payers: [people], payees: [lnds], rate_per_s: 5}",
            "{run: kill, what: people1}",
            'workloads[0].what: "people1" is not a process of this scenario; use one of frontend, backend, f1, f2, lnds1',
        ),
        (
            "{run: payments, payers: [people], payees: [lnds], rate_per_s: 5}",
            "{run: cheat, group: people}",
            "workloads[0].group: a group that has channels with the hub alone",
        ),
    ],
)
def test_an_invalid_network_is_refused(scenario, old, new, words):
    assert old in CHAIN
    text = CHAIN.replace(old, new, 1)
    if "2,000" in words:
        text = text.replace("of: [people, hub, lnds]", "shape: mesh, of: [people, lnds]")
    with pytest.raises(Refused) as refused:
        scenario(text)
    assert words in str(refused.value)


def test_a_real_bitcoind_is_not_told_its_fees(scenario):
    on_bitcoind = CHAIN.replace("topology:\n", "topology:\n  chain: {bitcoind: true}\n")
    assert scenario(on_bitcoind).topology.chain.bitcoind
    with pytest.raises(Refused, match=r"workloads\[1\].run: a real bitcoind estimates fees by itself"):
        scenario(on_bitcoind + "  - {run: fee_spike}\n")
