"""The network that `lnsim up` builds from a scenario, a Polar network or a sim-ln file."""

from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Any

import msgspec
from msgspec import Meta, Struct, field
from msgspec.structs import replace

from lnsim.commands.importer import formats, polar
from lnsim.commands.importer.content import read_content
from lnsim.commands.importer.convert import MIN_CAPACITY_SAT, RESERVED, convert, find_node
from lnsim.commands.importer.direct import as_scenario_text, read_any
from lnsim.commands.importer.names import unused
from lnsim.commands.importer.running import ImportedRunningNodes
from lnsim.devnet.directory import Plan
from lnsim.devnet.nodes import RESERVED_NAMES
from lnsim.peers.foreign.driver import find
from lnsim.peers.foreign.external_nodes import KINDS
from lnsim.scenario.check import MAX_BETWEEN, check
from lnsim.scenario.library import find as find_scenario
from lnsim.scenario.load import load
from lnsim.scenario.model import (
    MAX_CAPACITY_SAT,
    MAX_PEERS_WITH_CHANNELS,
    OURS,
    BetweenSpec,
    ChainSpec,
    ChannelsSpec,
    ClusterSpec,
    PeersSpec,
    Scenario,
    Topology,
)
from lnsim.scenario.running import check_simulated
from lnsim.scenario.workloads import HUB
from node.errors import Refused
from node.inputs.text import quoted

TOPOLOGY_ALONE = ("duration_s=1", "warmup_s=0", "workloads=[]", "expect=[]", "modes=[cluster]")
IMPLEMENTATIONS = {"LND": "lnd", "litd": "lnd", "c-lightning": "cln", "eclair": "eclair"}
OUR_NAMES = ("lnsim", "lnnode")  # as an implementation, or in the name of a custom image
CHANNELS = ("open-channel", "pending-channel")
MIN_OPENER_SAT, OPENER_SHARE = 10_000, 0.03  # what an opener keeps, for its reserve and the commitment fee
MAX_REAL_CAPACITY_SAT = (1 << 24) - 1  # without large channels


class ImportedPlan(Struct, frozen=True):
    plan: Plan
    notes: list[str] = []
    is_converted: bool = False


class _Docker(Struct):
    image: str = ""


class _Node(Struct):
    name: str
    implementation: str
    docker: _Docker = field(default_factory=_Docker)


class _Nodes(Struct):
    lightning: list[_Node]
    bitcoin: list[Any] = []
    tap: list[Any] = []


class _Network(Struct, rename="camel"):
    nodes: _Nodes
    auto_mine_mode: Annotated[int, Meta(ge=0)] | None = None  # seconds


class _LinkEnd(Struct, rename="camel"):
    node_id: str = ""


class _LinkProperties(Struct, rename="camel"):
    type: str = ""
    capacity: int = 0
    to_balance: int = 0
    status: str = ""
    is_private: bool = False


class _Link(Struct):
    source: _LinkEnd = field(name="from")
    to: _LinkEnd
    properties: _LinkProperties = field(default_factory=_LinkProperties)


class _Chart(Struct):
    links: dict[str, _Link] = {}


class _Export(Struct):
    network: _Network
    chart: _Chart = field(default_factory=_Chart)


def read_plan(file: Path | None, hub: str = "") -> ImportedPlan:
    """`hub` names the file's node that becomes ours. Raises Refused."""
    if file is not None and (raw := _polar_export(file)) is not None:
        try:
            export = msgspec.convert(raw, _Export, strict=False)
        except msgspec.ValidationError as error:
            raise Refused(f"{file}: {error}; export the network again") from error
        return _of_polar(export, hub)
    if file is None:
        peers = dict.fromkeys(("peer1", "peer2"), PeersSpec(count=1, channels=ChannelsSpec()))
        imported = ImportedPlan(Plan(Topology(peers=peers), list(peers)))
    elif isinstance(content := read_any(path := find_scenario(file)), str):
        scenario = load(path, TOPOLOGY_ALONE, text=content)
        check_simulated(scenario, "`lnsim up`")
        if scenario.topology.cluster.standby:
            raise Refused(f"{path}: topology.cluster.standby: `lnsim up` has one backend; leave it out")
        imported = ImportedPlan(Plan(scenario.topology))
    elif isinstance(content, ImportedRunningNodes):
        nodes = [_Node(label, spec.implementation) for label, spec in content.nodes]
        return _of_polar(_Export(_Network(_Nodes(nodes))), hub)
    elif hub and content.excluded is not None:
        topology = convert(
            content, find_node(content, hub), MAX_PEERS_WITH_CHANNELS, MAX_BETWEEN
        ).scenario.topology
        return ImportedPlan(Plan(topology, list(topology.peers)), [f"{HUB} is {quoted(hub)}."])
    else:
        text, notes = as_scenario_text(content, path)
        topology = load(path, TOPOLOGY_ALONE, text=text).topology
        imported = ImportedPlan(
            Plan(topology, list(topology.peers)),
            notes[:1] + [n for n in notes if n.startswith(("Changed", "Left out"))],
        )
    if hub:
        raise Refused("--node: is for a Polar network or a sim-ln file; leave it out")
    return imported


def with_installed_programs(imported: ImportedPlan) -> ImportedPlan:
    """Polar runs its nodes in Docker, so its user may have none installed. A node of ours then stands in."""
    plan, notes = imported.plan, list(imported.notes)
    peers, lnd_apis = dict(plan.topology.peers), list(plan.lnd_apis)
    for name, spec in plan.topology.peers.items() if imported.is_converted else ():
        if spec.implementation != OURS and find(program := KINDS[spec.implementation].program) is None:
            peers[name] = replace(spec, implementation=OURS)
            lnd_apis += [name] * (spec.implementation == "lnd")
            api = ", with LND's API" * (spec.implementation == "lnd")
            notes.append(f"Changed: {name} runs our node{api}, because there is no {program} in PATH.")
    return ImportedPlan(replace(plan, topology=replace(plan.topology, peers=peers), lnd_apis=lnd_apis), notes)


def _polar_export(file: Path) -> Any:
    """None for any other file."""
    if not polar.is_directory(file):
        if not file.is_file():
            return None
        kind, data = read_content(file, "name a scenario file")
        if kind != "zip":
            is_export = (
                kind == "json" and b'"lightning"' in data and "network" in formats.top_keys(data, file)
            )
            return formats.parse_whole(data, file) if is_export else None
    try:
        return polar.read_export(file)[0]
    except Refused as error:
        raise Refused(f"{file}: is not a Polar network: {error}; export the network again") from error


def _of_polar(export: _Export, hub: str) -> ImportedPlan:
    nodes, notes = export.network.nodes.lightning, list[str]()
    labels = [node.name for node in nodes]
    if len(set(labels)) < len(labels) or not labels:
        raise Refused("the file has no Lightning node, or two of one name; correct that")
    if hub and hub not in labels:
        raise Refused(
            f"--node {quoted(hub)}: is not in the file; use one of {', '.join(map(quoted, labels))}"
        )
    ours = [
        n.name
        for n in nodes
        if any(word in f"{n.implementation} {n.docker.image}".lower() for word in OUR_NAMES)
    ]
    hub = hub or next(iter(ours), "")
    names, peers = {hub: HUB} if hub else {}, dict[str, PeersSpec]()
    for node in nodes:
        implementation = (
            OURS if node.name in ours else IMPLEMENTATIONS.get(node.implementation, node.implementation)
        )
        if node.name == hub:
            notes.append(f"{quoted(node.name)} is our node, and is called {HUB}.")
        elif implementation not in (OURS, *IMPLEMENTATIONS.values()):
            notes.append(f"Left out: {quoted(node.name)}, which runs {quoted(node.implementation)}.")
        else:
            name = names[node.name] = unused(node.name, "", {*RESERVED, *RESERVED_NAMES, *peers, "f1", "f2"})
            peers[name] = PeersSpec(count=1, implementation=implementation, channels=ChannelsSpec(each=0))
            notes += [f"Renamed: {quoted(node.name)} to {name}."] * (name != node.name)
    channels = _channels(list(export.chart.links.values()), names, notes)
    if not hub or not channels:
        for name in list(peers)[: 1 if channels else None]:
            channels.append(BetweenSpec(of=(HUB, name)))
            notes.append(f"Added: a channel between our node, {HUB}, and {name}.")
    if export.network.nodes.tap or any(node.implementation == "litd" for node in nodes):
        notes.append("Left out: Taproot Assets and Terminal; a litd node runs as LND.")
    if len(export.network.nodes.bitcoin) > 1:
        notes.append("Changed: all nodes share one chain process.")
    notes.append("Keys, ports and history are new: only the nodes and channels come from the file.")
    cluster = ClusterSpec(backend={"alias": hub} if hub and len(hub.encode()) <= 32 else {})
    chain = ChainSpec(block_interval_s=export.network.auto_mine_mode or None)
    topology = Topology(cluster=cluster, peers=peers, channels=tuple(channels), chain=chain)
    check(Scenario(duration_s=1, modes=("cluster",), topology=topology))
    return ImportedPlan(Plan(topology, list(peers)), notes, is_converted=True)


def _channels(links: Sequence[_Link], names: dict[str, str], notes: list[str]) -> list[BetweenSpec]:
    """Polar draws a channel from its opener."""
    channels = []
    for link in links:
        opener, acceptor, given = names.get(link.source.node_id), names.get(link.to.node_id), link.properties
        if given.type not in CHANNELS:
            continue
        about = f"the channel from {quoted(link.source.node_id)} to {quoted(link.to.node_id)}"
        if opener is None or acceptor is None or "clos" in given.status.lower():
            notes.append(f"Left out: {about}, which is closing or lacks a node.")
            continue
        capacity_sat = min(max(given.capacity, MIN_CAPACITY_SAT), MAX_REAL_CAPACITY_SAT, MAX_CAPACITY_SAT)
        most_sat = capacity_sat - max(MIN_OPENER_SAT, round(capacity_sat * OPENER_SHARE))
        pushed_sat = min(max(given.to_balance, 0), most_sat)
        if (capacity_sat, pushed_sat) != (given.capacity, given.to_balance):
            notes.append(f"Changed: {about} has {capacity_sat:,} sat, and {pushed_sat:,} on the far side.")
        balance = pushed_sat / capacity_sat
        channels.append(
            BetweenSpec(
                of=(opener, acceptor),
                capacity_sat=capacity_sat,
                balance=balance,
                announce=not given.is_private,
            )
        )
    return channels
