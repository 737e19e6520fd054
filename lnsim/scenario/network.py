"""Expands a topology into nodes and channels: those with the node under test, and those between peers."""

from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import chain, combinations, cycle, pairwise, product
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from lnsim.scenario.model import MORTAL, BetweenSpec, ChannelsSpec, PeersSpec, Scenario, Topology
from lnsim.scenario.workloads import HUB, DualOpen, EdgeCases, Splice, WalletFault, Wallets

SHAPES = ("layers", "spread", "chain", "ring", "mesh", "public")
ZERO_FEE = "zero_fee_commitments"  # a channel type, and its setting
PUBLIC_SEED = 1  # the same graph for the same number of nodes
SPARE_COINS = 4  # of a wallet, beyond one for each channel that it funds
LEAST_COIN_SAT = 10_000_000


class PlannedChannel(Struct, frozen=True):
    """A channel to open, by the names of its ends."""

    opener: str
    acceptor: str
    spec: BetweenSpec


class SinglePeerSpec(PeersSpec, frozen=True, kw_only=True):
    """A group of one, whose node has the group's name without a number; for scenarios that a program makes."""

    count: int = 1


def node_names(group: str, spec: PeersSpec) -> list[str]:
    if isinstance(spec, SinglePeerSpec):
        return [group]
    return [f"{group}{number}" for number in range(1, spec.count + 1)]


def whole(topology: Topology) -> Topology:
    """Peers with channels between them are full nodes, without the scenario saying so."""
    named = {group for between in topology.channels for group in between.of}
    peers = {
        name: replace(spec, channels=ChannelsSpec(each=0))
        if name in named and spec.channels is None
        else spec
        for name, spec in topology.peers.items()
    }
    return replace(topology, peers=peers)


def edges(topology: Topology) -> list[PlannedChannel]:
    """All channels of `topology.channels`; each pair of a shape once."""
    return [
        PlannedChannel(opener, acceptor, between)
        for between in topology.channels
        for opener, acceptor in pairs_of(between, topology)
    ]


def at_hub_alone(topology: Topology) -> list[str]:
    """Groups of peers whose channels are all with the node under test."""
    elsewhere = {group for between in topology.channels for group in between.of}
    return [name for name, spec in topology.peers.items() if spec.channels and name not in elsewhere]


def killable_peers(topology: Topology, modes: Sequence[str] = ()) -> list[str]:
    """The peers that can be killed: each is its own process, and restarts from its stored state."""
    return [
        name
        for group, spec in topology.peers.items()
        if spec.implementation in MORTAL or (modes == ("world",) and spec.channels and not spec.frontends)
        for name in node_names(group, spec)
    ]


def wallets(topology: Topology) -> dict[str, tuple[int, int]]:
    """The number and size of each full node's UTXOs: enough for the channels that it funds, and some to spare."""
    opens, largest_sat = Counter[str](), Counter[str]()
    for edge in edges(topology):
        opens[edge.opener] += 1
        largest_sat[edge.opener] = max(largest_sat[edge.opener], edge.spec.capacity_sat)
    found = {HUB: (opens[HUB] + SPARE_COINS, max(LEAST_COIN_SAT, 2 * largest_sat[HUB]))}
    if (wallet := topology.cluster.wallet) is not None:
        found[HUB] = wallet.utxos, wallet.utxo_sat
    for group, spec in topology.peers.items():
        if spec.channels is not None:
            for name in node_names(group, spec):
                coin_sat = max(LEAST_COIN_SAT, 2 * spec.channels.capacity_sat, 2 * largest_sat[name])
                found[name] = spec.channels.each + opens[name] + SPARE_COINS, coin_sat
    return found


def buyers(scenario: Scenario) -> list[str]:
    """Wallets that start without a channel."""
    groups = {each.group for each in scenario.workloads if isinstance(each, Wallets)}
    groups |= {each.clients for each in scenario.workloads if isinstance(each, EdgeCases)}
    return [
        name
        for group, spec in scenario.topology.peers.items()
        if group in groups and spec.channels is not None and spec.channels.each == 0
        for name in node_names(group, spec)
    ]


def peer_settings(scenario: Scenario, name: str, hub_id: str) -> dict[str, dict[str, Any]]:
    """`node_settings`, `feature_settings`, the hub's policy for dual funding, and zero-conf trust for a channel's buyer."""
    settings: dict[str, dict[str, Any]] = {
        **node_settings(scenario.topology, name),
        **feature_settings(scenario),
    }
    if (policy := scenario.topology.cluster.backend.get("dual_funding")) and hub_id:
        settings["dual_funding"] = policy | {"peers": [hub_id]}
    if name in buyers(scenario):
        settings["channels"] = settings["channels"] | {"zero_conf_peers": [hub_id]}
    return settings


def feature_settings(scenario: Scenario) -> dict[str, dict[str, Any]]:
    """The section `features` of every simulated node: the hub's, and what the channels and workloads need."""
    kinds = {"splicing": Splice, "dual_funding": DualOpen}
    needed = {
        name: True for name, kind in kinds.items() if any(isinstance(w, kind) for w in scenario.workloads)
    }
    if any(isinstance(w, EdgeCases) and {"splices", "tower_client"} & {*w.areas} for w in scenario.workloads):
        needed["splicing"] = True
    specs = (*(each.channels for each in scenario.topology.peers.values()), *scenario.topology.channels)
    if any(each is not None and each.type == ZERO_FEE for each in specs):
        needed[ZERO_FEE] = True
    return {"features": needed | scenario.topology.cluster.backend.get("features", {})}


def wallet_kind(scenario: Scenario) -> str:
    """The wallet kind of the node under test."""
    cluster = scenario.topology.cluster
    if named := cluster.wallet_kind or cluster.backend.get("wallet", {}).get("kind"):
        return str(named)
    return "bitcoind" if any(isinstance(each, WalletFault) for each in scenario.workloads) else "builtin"


def wallet_settings(scenario: Scenario) -> dict[str, Any]:
    """The section `wallet` of the hub's backend configuration."""
    return {"wallet": scenario.topology.cluster.backend.get("wallet", {}) | {"kind": wallet_kind(scenario)}}


def node_settings(topology: Topology, name: str) -> dict[str, dict[str, int]]:
    """The sections `channels` and `fees` of a simulated node's backend configuration."""
    for group, spec in topology.peers.items():
        if spec.channels is not None and name in node_names(group, spec):
            return {"channels": topology.cluster.channels | spec.channel_config, "fees": spec.fees}
    return {"channels": topology.cluster.channels, "fees": {}}


def pairs_of(between: BetweenSpec, topology: Topology) -> Iterator[tuple[str, str]]:
    """The (opener, acceptor) names of each channel."""
    layers = [[HUB] if group == HUB else node_names(group, topology.peers[group]) for group in between.of]
    nodes = list(chain.from_iterable(layers))
    match between.shape:
        case "layers":
            yield from chain.from_iterable(product(here, there) for here, there in pairwise(layers))
        case "spread":
            yield from chain.from_iterable(_dealt(here, there) for here, there in pairwise(layers))
        case "chain":
            yield from pairwise(nodes)
        case "ring":
            yield from pairwise([*nodes, nodes[0]] if len(nodes) > 1 else ())
        case "mesh":
            yield from combinations(nodes, 2)
        case _:
            yield from _public(nodes)


def _dealt(here: Sequence[str], there: Sequence[str]) -> Iterator[tuple[str, str]]:
    """Pair the two layers round-robin: every node gets a channel, and counts differ by at most one."""
    return (
        zip(here, cycle(there), strict=False)
        if len(here) >= len(there)
        else zip(cycle(here), there, strict=False)
    )


def _public(nodes: Sequence[str]) -> list[tuple[str, str]]:
    """Channels with the public network's degree distribution. The first nodes have the most."""
    from lnsim.scenario.graph_generator import CHANNELS, NODES, shape  # noqa: PLC0415 - numpy only where it is wanted

    if len(nodes) < 2:
        return []
    drawn = shape(PUBLIC_SEED, max(len(nodes) - 1, len(nodes) * CHANNELS // NODES), len(nodes))
    pairs = dict.fromkeys(zip(drawn.node_1.tolist(), drawn.node_2.tolist(), strict=True))
    degrees = Counter(chain.from_iterable(pairs))
    names = dict(zip(sorted(range(len(nodes)), key=lambda node: -degrees[node]), nodes, strict=True))
    return [(names[one], names[other]) for one, other in pairs if (other, one) not in pairs or one < other]
