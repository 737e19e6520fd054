"""Distributes a topology's peers over a few workers, starts them there, and presents them as groups."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from itertools import accumulate
from typing import Any

from msgspec import Struct

from lnsim.peers.worker.fleet import WorkerHandle
from lnsim.process.api_client import CallableNode, CallUnanswered
from lnsim.scenario.clusters import clustered
from lnsim.scenario.model import OURS, PeersSpec, Scenario, Topology
from lnsim.scenario.network import node_names
from lnsim.scenario.stage import RUDE, PeerGroup
from lnsim.scenario.workloads import Rude
from node.schema.api import is_read_only

# The handles by which a stage commands simulated peers, in local or remote workers.

SHARED_RATES = frozenset({"per_s"})  # arguments of a swarm's commands that its parts divide among themselves
SHARED_COUNTS = frozenset({"count", "max_open"})


class HostedNode:
    """A simulated peer with channels: a whole node in a worker (`lnsim.scenario.stage.PeerNode`)."""

    def __init__(self, worker: WorkerHandle, name: str) -> None:
        self.name = name
        self.node_id = ""
        self.address = ""  # where it listens
        self._worker = worker

    async def begin(self, config: Mapping[str, Any], latency_s: float = 0.0) -> None:
        """Start it; `config` is that of `lnnode standalone`. Raises CallFailed."""
        start = {"name": self.name, "config": config, "latency_s": latency_s}
        begun = await self._worker.call("", "start_node", start)
        self.node_id, self.address = begun["node_id"], begun["listen"]

    async def call(self, name: str, **arguments: Any) -> Any:
        """Raises CallFailed."""
        return await self._worker.call(self.name, name, arguments)

    async def stop(self) -> None:
        await self._worker.call("", "stop_node", {"name": self.name})

    async def is_running(self) -> bool:
        return bool(await self._worker.call("", "is_running", {"name": self.name}))

    async def start_again(self) -> None:
        await self._worker.call("", "restart_node", {"name": self.name})

    async def serve_api(self) -> str:
        """The address of its HTTP API, which it serves from now on."""
        return str(await self._worker.call("", "serve_api", {"name": self.name}))


class SwarmShard(Struct, frozen=True):
    """The number of a group's light peers in one worker."""

    worker: WorkerHandle
    count: int


class SwarmHandle:
    """The light peers of a group, spread over workers (`lnsim.scenario.stage.Swarm`)."""

    def __init__(self, group: str, parts: Sequence[SwarmShard]) -> None:
        self._group = group
        self._parts = tuple(parts)

    async def start(self, seed: int, config: Mapping[str, Any], latency_s: float) -> None:
        """Create the peers in their workers. Raises CallFailed."""
        await _swarm(self._group, self._parts, seed, config, latency_s)

    async def call(self, name: str, **arguments: Any) -> Any:
        """Call every shard with its share of the arguments, and merge the answers. Raises CallFailed."""
        shares = split(arguments, [part.count for part in self._parts])
        calls = [
            part.worker.call(self._group, name, own) for part, own in zip(self._parts, shares, strict=True)
        ]
        return merge(await asyncio.gather(*calls))


def split(arguments: Mapping[str, Any], counts: Sequence[int]) -> list[dict[str, Any]]:
    """The arguments for each shard: rates and counts in proportion to its size, all others unchanged."""
    total = sum(counts)
    shares: list[dict[str, Any]] = []
    for end, count in zip(accumulate(counts), counts, strict=True):
        own = dict(arguments)
        for name, value in arguments.items():
            if value is None:
                continue
            if name in SHARED_RATES:
                own[name] = value * count / total
            elif name in SHARED_COUNTS:
                own[name] = value * end // total - value * (end - count) // total
        shares.append(own)
    return shares


def merge(answers: Sequence[Any]) -> Any:
    """One answer of several: numbers are summed, dictionaries merged, lists joined; of anything else the first."""
    first = answers[0]
    if isinstance(first, bool) or len(answers) == 1:
        return first
    if isinstance(first, int | float):
        return sum(answers)
    if isinstance(first, list):
        return [item for answer in answers for item in answer]
    if isinstance(first, dict):
        keys = dict.fromkeys(key for answer in answers for key in answer)
        return {key: merge([answer[key] for answer in answers if key in answer]) for key in keys}
    return first


LIGHT_PEERS_EACH = 1_500  # of a worker: what one process pings and reads beside a node under load
NODES_EACH = 12
FEWEST_NODES_EACH = 2  # fewer would cost more memory, for whole interpreters, than they gain

NodeConfig = Callable[[str], Mapping[str, Any]]  # of `lnnode standalone`, by the node's name
SwarmConfig = Callable[[PeersSpec], Mapping[str, Any]]  # but for what the group's spec and its parts say

Peers = Mapping[str, PeersSpec]


class WorkerAssignment(Struct, frozen=True):
    """The peers of one worker: nodes as (group, name), and a number of light peers per group."""

    nodes: tuple[tuple[str, str], ...] = ()
    light: dict[str, int] = {}


def hosted(scenario: Scenario) -> dict[str, PeersSpec]:
    """The groups that run in workers: our own peers that are not clusters, and misbehaving ones if needed."""
    peers = {
        group: spec
        for group, spec in scenario.topology.peers.items()
        if spec.implementation == OURS and not spec.frontends
    }
    if any(isinstance(workload, Rude) for workload in scenario.workloads):
        peers.setdefault(RUDE, PeersSpec(count=1))
    return peers


def assign_workers(peers: Peers, most: int, fewest_nodes: int = FEWEST_NODES_EACH) -> list[WorkerAssignment]:
    """At most this many. Nodes and light peers never share a worker, so payments do not wait for pings."""
    whole = [
        (group, name) for group, spec in peers.items() if spec.channels for name in node_names(group, spec)
    ]
    light = {group: spec.count for group, spec in peers.items() if spec.channels is None}
    for_nodes, for_light = _numbers(len(whole), sum(light.values()), most, fewest_nodes)
    return [
        *(WorkerAssignment(nodes=tuple(whole[turn::for_nodes])) for turn in range(for_nodes)),
        *(WorkerAssignment(light=_share(light, turn, for_light)) for turn in range(for_light)),
    ]


def _numbers(nodes: int, light: int, most: int, fewest_nodes: int) -> tuple[int, int]:
    """The numbers of workers for nodes and for light peers. Above `most`, the larger number is cut first.

    A process uses at most one core, and payments are the CPU-heavy load, so nodes get all spare workers.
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
    workers: Sequence[WorkerHandle],
    crew: Sequence[WorkerAssignment],
    peers: Peers,
    seed: int,
    node_config: NodeConfig,
    swarm_config: SwarmConfig,
) -> dict[str, PeerGroup]:
    """Start the peers of each assignment in its worker. Raises CallFailed."""
    homes = list(zip(workers, crew, strict=True))
    nodes = {name: HostedNode(worker, name) for worker, each in homes for _, name in each.nodes}
    await asyncio.gather(
        *(
            nodes[name].begin(node_config(name), peers[group].latency_s)
            for each in crew
            for group, name in each.nodes
        )
    )
    groups = {}
    for group, spec in peers.items():
        if spec.channels is not None:
            groups[group] = PeerGroup(group, spec, tuple(nodes[name] for name in node_names(group, spec)))
        else:
            parts = [SwarmShard(worker, each.light[group]) for worker, each in homes if group in each.light]
            config = {"ping_interval_s": spec.ping_interval_s, "listens": spec.listens, **swarm_config(spec)}
            await _swarm(group, parts, seed, config, spec.latency_s)
            groups[group] = PeerGroup(group, spec, swarm=SwarmHandle(group, parts))
    return groups


async def _swarm(
    group: str, parts: Sequence[SwarmShard], seed: int, config: Mapping[str, Any], latency_s: float
) -> None:
    for number, part in enumerate(parts):
        own = {**config, "count": part.count, "part": number, "parts": len(parts)}
        start = {"group": group, "seed": f"{seed}/{group}/{number}", "config": own, "latency_s": latency_s}
        await part.worker.call("", "start_swarm", start)


# A peer that is a cluster itself, in real processes or in a world: it is commanded by its API alone.

RETRY_S = 0.25
MAX_RETRIES = 240  # a minute: a backend that was killed is back long before


class ClusteredPeer:
    """Implements `lnsim.scenario.stage.PeerNode`."""

    def __init__(self, name: str, node_id: str, address: str, api: CallableNode) -> None:
        self.name = name
        self.node_id = node_id
        self.address = address
        self._api = api

    async def call(self, name: str, **arguments: Any) -> Any:
        """Read-only calls are retried while the backend is down; others may have taken effect.

        Raises CallFailed.
        """
        for _ in range(MAX_RETRIES if is_read_only(name) else 0):
            try:
                return await self._api.call(name, **arguments)
            except CallUnanswered:
                await asyncio.sleep(RETRY_S)
        return await self._api.call(name, **arguments)


def groups_of(topology: Topology, peers: Mapping[str, ClusteredPeer]) -> dict[str, PeerGroup]:
    """`peers`: all that are clusters, by name."""
    return {
        group: PeerGroup(group, spec, tuple(peers[name] for name in node_names(group, spec)))
        for group, spec in clustered(topology).items()
    }
