"""Validates scenarios for nodes that are already running (`topology.nodes`)."""

import re
from pathlib import Path

from msgspec.structs import asdict, replace

from lnsim.scenario import workloads as wl
from lnsim.scenario.expectation import parse
from lnsim.scenario.model import ChannelsSpec, FieldErrors, NodeSpec, Scenario, Topology
from lnsim.scenario.network import SinglePeerSpec
from lnsim.scenario.scopes import scopes
from node.errors import Refused
from node.inputs.addresses import expand_home

MAX_NODES = 200
NODE_ID = re.compile(r"0[23][0-9a-fA-F]{64}")
FILES = ("cert", "macaroon", "ca_cert", "client_cert", "client_key", "password_file")
CLN_FILES = ("ca_cert", "client_cert", "client_key")
# By implementation: the fields that it must have, and those that it may have.
FIELDS = {
    "lnd": (("address", "cert", "macaroon"), ()),
    "cln": (("address", *CLN_FILES), ()),
    "eclair": (("address",), ("username", "password", "password_file", "ca_cert")),
    "lnsim": (("address",), ("password", "password_file", "ca_cert")),
    "": (("id",), ()),
}
RESERVED = frozenset({wl.HUB, wl.BACKEND, wl.ANY_FRONTEND, "payments", "generator", "machine", "warmup"})
HIDDEN = "..."


def is_driven(spec: NodeSpec) -> bool:
    """Whether the entry has an API.

    Any other is a second name of such a node, or can only be paid by keysend.
    """
    return bool(spec.implementation)


def as_groups(scenario: Scenario) -> Scenario:
    """Each node as a group of one, which is how workloads name it."""
    peers = dict.fromkeys(scenario.topology.nodes, SinglePeerSpec(channels=ChannelsSpec(each=0)))
    return replace(scenario, topology=Topology(peers=dict(peers))) if peers else scenario


def beside(directory: Path, topology: Topology) -> Topology:
    """Relative paths of credentials and sockets start at `directory`. Raises Invalid."""
    nodes = {}
    for name, spec in topology.nodes.items():
        given = {field: path for field in FILES if (path := getattr(spec, field))}
        paths = {
            field: str(directory / expand_home(path, f"topology.nodes.{name}.{field}"))
            for field, path in given.items()
        }
        if spec.address.startswith("unix:"):
            socket = expand_home(spec.address.removeprefix("unix:"), f"topology.nodes.{name}.address")
            paths["address"] = f"unix:{directory / socket}"
        nodes[name] = replace(spec, **paths)
    return replace(topology, nodes=nodes)


def without_passwords(scenario: Scenario) -> Scenario:
    """For a report, which is shown to others."""
    nodes = scenario.topology.nodes
    hidden = {name: replace(spec, password=HIDDEN) if spec.password else spec for name, spec in nodes.items()}
    return replace(scenario, topology=replace(scenario.topology, nodes=hidden))


def check_simulated(scenario: Scenario, command: str) -> None:
    """For a command that starts all nodes itself. Raises Refused."""
    if scenario.topology.nodes:
        raise Refused(f"topology.nodes: {command} starts its own nodes; use topology.peers, or `lnsim run`")


def running_errors(scenario: Scenario) -> FieldErrors:
    nodes = scenario.topology.nodes
    for field, value in asdict(scenario.topology).items():
        if field != "nodes" and value != getattr(Topology(), field):
            yield f"topology.{field}", "with topology.nodes, lnsim starts nothing itself; leave it out"
    if len(nodes) > MAX_NODES:
        yield "topology.nodes", f"has {len(nodes)} nodes; use at most {MAX_NODES}"
    if not any(map(is_driven, nodes.values())):
        yield "topology.nodes", "no node can pay; give at least one an implementation and an address"
    for name, spec in nodes.items():
        if not (name.isidentifier() and name.isascii()) or name in RESERVED:
            yield (
                f"topology.nodes.{name}",
                f"use letters, digits and _, and none of {', '.join(sorted(RESERVED))}",
            )
        yield from ((f"topology.nodes.{name}.{field}", text) for field, text in _node(spec))
    for number, workload in enumerate(scenario.workloads):
        yield from ((f"workloads[{number}].{field}", text) for field, text in _workload(workload, nodes))
    yield from _expectations(scenario)


def _node(spec: NodeSpec) -> FieldErrors:
    if spec.implementation not in FIELDS:
        yield "implementation", f'"{spec.implementation}" is not one of {", ".join(filter(None, FIELDS))}'
        return
    if spec.address and not spec.implementation:
        yield "implementation", f"is missing; write one of {', '.join(filter(None, FIELDS))}"
    needed, optional = FIELDS[spec.implementation]
    if spec.implementation == "cln" and spec.address.startswith("unix:"):
        needed = ("address",)
    kind = spec.implementation or "a node without an implementation"
    for field, value in asdict(spec).items():
        if field in needed and not value:
            yield field, f"is missing; {kind} needs {', '.join(needed)}"
        if value and field not in (*needed, *optional, "id", "implementation"):
            yield (
                field,
                f"is not used here, where {kind} takes {', '.join((*needed, *optional))}; leave it out",
            )
    if spec.id and is_driven(spec) and not NODE_ID.fullmatch(spec.id):
        yield "id", "write the node's public key as 66 hex digits, or leave it out"
    if spec.password and spec.password_file:
        yield "password", "either password or password_file"


def _workload(workload: wl.Workload, nodes: dict[str, NodeSpec]) -> FieldErrors:
    if not isinstance(workload, wl.Payments | wl.Script):
        yield "run", f"{workload.__struct_config__.tag} needs nodes that lnsim starts; use payments or python"
        return
    payees = workload.payees if isinstance(workload, wl.Payments) else ()
    for field, names in (("payers", workload.payers), ("payees", payees)):
        for name in (each for each in names if each not in nodes):
            yield field, f'"{name}" is not in topology.nodes; there are {", ".join(nodes)}'
            return
    if not isinstance(workload, wl.Payments):
        return
    for field in ("prepared", "offers", "multipart"):
        if getattr(workload, field):
            yield field, "needs nodes that lnsim starts; leave it out"
    for name in (each for each in payees if not is_driven(nodes[each])):
        if workload.keysend < 1:
            yield "keysend", f"{name} has no address, so it cannot make invoices; write keysend: 1"
        if workload.pairs == "capacity":
            yield "pairs", f"{name} has no address, so its capacity is not known; leave pairs out"


def _expectations(scenario: Scenario) -> FieldErrors:
    own = (*filter(None, scopes(scenario)), *(f"{name}." for name in scenario.topology.nodes))
    for number, line in enumerate(scenario.expect):
        try:
            metric = parse(line).metric
        except Refused:
            continue  # reported with the other mistakes of its line
        if not metric.startswith(("payments.", "failures.", "generator.", "machine.", *own)):
            yield f"expect[{number}]", f"{metric} is not measured on running nodes; use payments.*"
