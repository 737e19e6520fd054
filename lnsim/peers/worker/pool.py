"""Who lives where: the peers of a topology, dealt out to a few workers, started there, and had as groups."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from msgspec import Struct

from lnsim.peers.worker.handles import Commanded, HostedNode, Part, SwarmHandle
from lnsim.scenario.model import OURS, PeersSpec, Scenario
from lnsim.scenario.network import node_names
from lnsim.scenario.stage import Group
from lnsim.scenario.workloads import Rude

RUDE = "rude"  # the group that rude connections come from, where the topology has none
LIGHT_PEERS_EACH = 1_500  # of a worker: what one process pings and reads beside a node under load
NODES_EACH = 12
FEWEST_NODES_EACH = 2  # fewer would cost more memory, for whole interpreters, than they gain

NodeConfig = Callable[[str], Mapping[str, Any]]  # of `lnnode standalone`, by the node's name
SwarmConfig = Callable[[PeersSpec], Mapping[str, Any]]  # but for what the group's spec and its parts say

Peers = Mapping[str, PeersSpec]


class Crew(Struct, frozen=True):
    """Who lives in one worker: nodes, as (group, name), and so many light peers of each group."""

    nodes: tuple[tuple[str, str], ...] = ()
    light: dict[str, int] = {}


def hosted(scenario: Scenario) -> dict[str, PeersSpec]:
    """The groups that live in workers: ours of the topology that are no clusters, and rude ones where needed."""
    peers = {
        group: spec
        for group, spec in scenario.topology.peers.items()
        if spec.implementation == OURS and not spec.frontends
    }
    if any(isinstance(workload, Rude) for workload in scenario.workloads):
        peers.setdefault(RUDE, PeersSpec(count=1))
    return peers


def crews(peers: Peers, most: int, fewest_nodes: int = FEWEST_NODES_EACH) -> list[Crew]:
    """At most so many, but nodes and light peers never share one: payments are not to wait for pings."""
    whole = [
        (group, name) for group, spec in peers.items() if spec.channels for name in node_names(group, spec)
    ]
    light = {group: spec.count for group, spec in peers.items() if spec.channels is None}
    for_nodes, for_light = _numbers(len(whole), sum(light.values()), most, fewest_nodes)
    return [
        *(Crew(nodes=tuple(whole[turn::for_nodes])) for turn in range(for_nodes)),
        *(Crew(light=_share(light, turn, for_light)) for turn in range(for_light)),
    ]


def _numbers(nodes: int, light: int, most: int, fewest_nodes: int) -> tuple[int, int]:
    """Workers for nodes, and for light peers: what they need, the larger number cut first where that is too many.

    One process is one core at most, and payments are what keeps cores busy: nodes have all that are left.
    """
    for_nodes, for_light = -(-nodes // NODES_EACH), -(-light // LIGHT_PEERS_EACH)
    for_nodes = max(for_nodes, min(-(-nodes // fewest_nodes), most - max(for_light, 1)))
    while for_nodes + for_light > most and max(for_nodes, for_light) > 1:
        if for_nodes > for_light:
            for_nodes -= 1
        else:
            for_light -= 1
    return for_nodes, for_light


def _share(light: Mapping[str, int], turn: int, of: int) -> dict[str, int]:
    shares = {group: (turn + 1) * count // of - turn * count // of for group, count in light.items()}
    return {group: count for group, count in shares.items() if count}


async def populate(
    workers: Sequence[Commanded],
    crew: Sequence[Crew],
    peers: Peers,
    seed: int,
    node_config: NodeConfig,
    swarm_config: SwarmConfig,
) -> dict[str, Group]:
    """Start everybody, each crew in the worker beside it. Raises CallFailed."""
    homes = list(zip(workers, crew, strict=True))
    started = await asyncio.gather(
        *(
            _node(worker, name, node_config(name), peers[group].latency_s)
            for worker, each in homes
            for group, name in each.nodes
        )
    )
    nodes = {node.name: node for node in started}
    groups = {}
    for group, spec in peers.items():
        if spec.channels is not None:
            groups[group] = Group(group, spec, tuple(nodes[name] for name in node_names(group, spec)))
        else:
            parts = [Part(worker, each.light[group]) for worker, each in homes if group in each.light]
            config = {"ping_interval_s": spec.ping_interval_s, "listens": spec.listens, **swarm_config(spec)}
            await _swarm(group, parts, seed, config, spec.latency_s)
            groups[group] = Group(group, spec, swarm=SwarmHandle(group, parts))
    return groups


async def _node(worker: Commanded, name: str, config: Mapping[str, Any], latency_s: float) -> HostedNode:
    begun = await worker.call("", "start_node", {"name": name, "config": config, "latency_s": latency_s})
    return HostedNode(worker, name, begun["node_id"], begun["listen"])


async def _swarm(
    group: str, parts: Sequence[Part], seed: int, config: Mapping[str, Any], latency_s: float
) -> None:
    for number, part in enumerate(parts):
        own = {**config, "count": part.count, "part": number, "parts": len(parts)}
        start = {"group": group, "seed": f"{seed}/{group}/{number}", "config": own, "latency_s": latency_s}
        await part.worker.call("", "start_swarm", start)
