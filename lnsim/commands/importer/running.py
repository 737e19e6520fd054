"""The scenario for running nodes, from the `nodes` of a sim-ln file or from a Polar network."""

import re
from collections.abc import Iterator, Sequence
from pathlib import Path

from msgspec import Struct
from msgspec.structs import asdict

from lnsim.commands.importer import sim_ln
from lnsim.commands.importer.names import unused
from lnsim.scenario.model import NodeSpec, Scenario, Topology
from lnsim.scenario.running import NODE_ID, RESERVED
from node.errors import Refused
from node.inputs.addresses import expand_home
from node.inputs.text import quoted

MAX_CAUSES = 5  # notes on what was left out, in a refusal
DURATION_S = 60.0
# The keys by which sim-ln detects a node's implementation, in its order.
KEYS = {
    "lnd": ("address", "macaroon", "cert"),
    "cln": ("address", "ca_cert", "client_cert", "client_key"),
    "eclair": ("base_url", "api_password"),
}
IN_POLAR = re.compile(r"(https?://)?polar-n\d+-")


class ImportedRunningNodes(Struct, frozen=True):
    nodes: list[tuple[str, NodeSpec]]  # each with what activities call it: an alias or a pubkey
    activity: Sequence[sim_ln.SimLnActivity]
    notes: list[str]


def of_sim_ln(file: sim_ln.SimLnFile, notes: list[str], directory: Path) -> ImportedRunningNodes:
    """`directory` is the file's. Raises Refused."""
    nodes = []
    for number, node in enumerate(file.nodes):
        implementation = _implementation(node, f"nodes[{number}]")
        used = {"id", *KEYS[implementation], *(["api_username"] if implementation == "eclair" else [])}
        if extra := [key for key, value in asdict(node).items() if value is not None and key not in used]:
            notes.append(
                f"Ignored: {', '.join(extra)} of nodes[{number}], which its other keys make {implementation}."
            )
        nodes.append((node.id, _spec(node, implementation, directory)))
    return ImportedRunningNodes(nodes, file.activity, notes)


def _implementation(node: sim_ln.SimLnNode, where: str) -> str:
    if IN_POLAR.match(node.address or node.base_url or ""):
        raise Refused(
            f"{where}: has an address inside Polar's containers; name the network's directory or export instead"
        )
    for implementation, keys in KEYS.items():
        if node.id and all(getattr(node, key) is not None for key in keys):
            return implementation
    if node.api_key is not None:
        raise Refused(
            f"{where}: is an ldk-server, which lnsim cannot drive; remove it, and pay it by its pubkey"
        )
    kinds = "; ".join(f"{name} has {', '.join(keys)}" for name, keys in KEYS.items())
    raise Refused(
        f"{where}: lacks a key, and the file has no channels to simulate; each node has id, and {kinds}"
    )


def _spec(node: sim_ln.SimLnNode, implementation: str, directory: Path) -> NodeSpec:
    node_id = node.id.lower() if NODE_ID.fullmatch(node.id) else ""
    if implementation == "eclair":
        url = node.base_url or ""
        return NodeSpec(
            implementation=implementation,
            id=node_id,
            address=url if url.startswith(("http://", "https://")) else f"https://{url}",
            username=node.api_username or "",
            password=node.api_password or "",
        )
    files = {key: _found(getattr(node, key), key, directory) for key in KEYS[implementation][1:]}
    return NodeSpec(implementation=implementation, id=node_id, address=node.address or "", **files)


def _found(name: str, key: str, directory: Path) -> str:
    """For sim-ln a relative path starts at the working directory. If nothing is there, it starts at the file."""
    path = expand_home(name, key)
    return str((path if path.exists() else directory / path).absolute())


def scenario_of(running: ImportedRunningNodes) -> tuple[Scenario, list[str]]:
    """With its notes. Raises Refused."""
    nodes: dict[str, NodeSpec] = {}
    names: dict[str, str] = {}
    for label, spec in (*running.nodes, *_others(running)):
        key = label.lower() if NODE_ID.fullmatch(label) else label
        if key in names:
            raise Refused(f"nodes: {quoted(label)} is the id of two nodes; give each its own")
        names[key] = unused("" if NODE_ID.fullmatch(label) else label, key, {*RESERVED, *nodes})
        nodes[names[key]] = spec
    if running.activity:
        workloads, notes = sim_ln.declared(running.activity, names)
    else:
        workloads, notes = [sim_ln.random_activity(list(nodes))], [sim_ln.RANDOM_TRAFFIC]
    if not workloads or len(nodes) < 2:
        causes = [*running.notes[:MAX_CAUSES], *notes[1:]]
        raise Refused(
            " ".join(["no payment can be made: it takes two nodes, and an activity that can run.", *causes])
        )
    scenario = Scenario(
        duration_s=sim_ln.duration_of(workloads, DURATION_S),
        topology=Topology(nodes=nodes),
        workloads=tuple(workloads),
        claim="Running nodes pay each other.",
    )
    return scenario, [
        *running.notes,
        *notes,
        f"Duration: {scenario.duration_s:g} s, unless duration_s is set.",
    ]


def _others(running: ImportedRunningNodes) -> Iterator[tuple[str, NodeSpec]]:
    """The names in activities that are no node's `id`: other pubkeys or aliases, or destinations in the graph."""
    known = {label.lower() if NODE_ID.fullmatch(label) else label for label, _ in running.nodes}
    named = (label for each in running.activity for label in (each.source, each.destination))
    for label in dict.fromkeys(each.lower() if NODE_ID.fullmatch(each) else each for each in named):
        if label not in known:
            yield label, NodeSpec(id=label)
