"""Recognizes scenarios, sim-ln files, Polar networks and graphs by their content, and converts them to scenario text."""

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from pathlib import Path

from msgspec.structs import replace

from lnsim.commands.importer import formats, polar, running, sim_ln
from lnsim.commands.importer.content import read_content
from lnsim.commands.importer.convert import convert
from lnsim.commands.importer.formats import ImportedNetwork, from_sim_ln
from lnsim.scenario.check import MAX_BETWEEN
from lnsim.scenario.load import dump
from lnsim.scenario.model import MAX_PEERS_WITH_CHANNELS, Scenario
from node.errors import Invalid, Refused
from node.inputs.files import MAX_TEXT_BYTES, decode_text
from node.inputs.yaml_files import parse_mapping

FOREIGN_KEYS = frozenset({"nodes", "sim_network", "activity", "network", "networks", "edges", "channels"})
LIKE_JSON = re.compile(rb'\s*(\{\s*["/]|/|\[)')

Foreign = running.ImportedRunningNodes | ImportedNetwork


def read_any(path: Path, remedy: str = "name a scenario file") -> Foreign | str:
    """What a file or a directory holds, whatever its name. `remedy` is for a missing file. Raises Refused.

    A Polar network and sim-ln's `nodes` give running nodes, and sim-ln's `sim_network` and a graph give a network.
    Anything else gives its text, which may be a scenario or a story.
    """
    if polar.is_directory(path):
        return polar.read(path)
    kind, data = read_content(path, remedy)
    if kind == "zip":
        return polar.read(path)
    try:
        keys = formats.top_keys(data, path) if kind == "json" else set()
    except Refused:
        if not _is_flow_yaml(data):
            raise
        kind, keys = "text", set()
    if "topology" in keys or not keys:
        if len(data) > MAX_TEXT_BYTES:
            raise Refused(f"{path}: is larger than 1 MiB, the limit for a scenario; {formats.SOURCES}")
        text = decode_text(bytes(data), str(path))
        return text.replace("\t", " ") if kind == "json" else text  # JSON may be indented by tabs, YAML not
    if formats.is_graph(keys):
        return formats.parse(data, path)
    if keys == {"networks"}:
        raise Refused(f"{path}: lists all of Polar's networks; name the directory of one, which is beside it")
    raw = formats.parse_whole(data, path)
    try:
        if "network" in raw:
            return polar.of_export(raw, path.resolve().parent)
        file, notes = sim_ln.decode(raw)
        return running.of_sim_ln(file, notes, path.parent) if file.nodes else from_sim_ln(file, notes)
    except Refused as error:
        raise Refused(f"{path}: {error}") from error


def _is_flow_yaml(data: bytearray) -> bool:
    """Whether what begins like JSON, and is none, is meant as a scenario such as `{duration_s: 3}`."""
    if len(data) > MAX_TEXT_BYTES or b"sim_network" in data or b'"edges"' in data:
        return False
    try:
        keys = parse_mapping(data.decode(), "").keys()
    except Invalid:
        return LIKE_JSON.match(data) is None
    return "topology" in keys or not keys & FOREIGN_KEYS


def as_scenario_text(
    foreign: Foreign, path: Path, max_nodes: int = MAX_PEERS_WITH_CHANNELS, max_channels: int = MAX_BETWEEN
) -> tuple[str, list[str]]:
    """The scenario text and conversion notes. The node with the most capacity becomes the hub. Raises Refused."""
    if isinstance(foreign, ImportedNetwork) and foreign.excluded is None:
        raise Refused(f"{path}: is a graph; choose its hub with `lnsim import GRAPH mine.yaml --node NODE`")
    try:
        if isinstance(foreign, running.ImportedRunningNodes):
            scenario, notes = running.scenario_of(foreign)
            return text_of(scenario, notes), notes
        capacities = Counter[str]()
        for channel in foreign.channels:
            capacities.update(dict.fromkeys(channel.nodes, channel.capacity_sat))
        ((hub, _),) = capacities.most_common(1)
        imported = convert(foreign, hub, max_nodes, max_channels, running.DURATION_S)
    except Refused as error:
        raise Refused(f"{path}: {error}") from error
    notes = [f"hub is {foreign.aliases.get(hub, hub)!a:.70}, which has the most capacity.", *imported.notes]
    return text_of(imported.scenario, notes, imported.node_ids), notes


def text_of(scenario: Scenario, notes: Sequence[str], node_ids: Mapping[str, str] | None = None) -> str:
    """The claim is the first comment, and the notes are a second one."""
    nodes = (f"{group}: {node_id!a:.70}" for group, node_id in (node_ids or {}).items())
    comment = "".join(f"# {line}".rstrip() + "\n" for line in (*notes, "", *nodes))
    return f"# {scenario.claim}\n\n{comment}\n{dump(replace(scenario, claim=''))}"
