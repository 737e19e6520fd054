"""sim-ln files and Polar networks as scenario text, for `lnsim import` and for running them as they are."""

from collections import Counter
from collections.abc import Mapping, Sequence
from pathlib import Path

from msgspec.structs import replace

from lnsim.commands.importer import polar, running, sim_ln
from lnsim.commands.importer.convert import convert
from lnsim.commands.importer.formats import ImportedNetwork, from_sim_ln, read_json
from lnsim.scenario.check import MAX_BETWEEN
from lnsim.scenario.load import dump
from lnsim.scenario.model import MAX_PEERS_WITH_CHANNELS, Scenario
from node.errors import Refused

SIM_LN_KEYS = frozenset({"nodes", "sim_network", "activity"})


def as_scenario_text(path: Path) -> tuple[str, list[str]] | None:
    """The scenario text and conversion notes. None for any other file, such as a scenario. Raises Refused."""
    found = read_foreign(path) if path.suffix == ".json" or polar.is_network(path) else None
    if found is None:
        return None
    try:
        if isinstance(found, running.ImportedRunningNodes):
            scenario, notes = running.scenario_of(found)
            return text_of(scenario, notes), notes
        capacities = Counter[str]()
        for channel in found.channels:
            capacities.update(dict.fromkeys(channel.nodes, channel.capacity_sat))
        ((hub, _),) = capacities.most_common(1)
        imported = convert(found, hub, MAX_PEERS_WITH_CHANNELS, MAX_BETWEEN, running.DURATION_S)
    except Refused as error:
        raise Refused(f"{path}: {error}") from error
    notes = [f"hub is {found.aliases.get(hub, hub)!a:.70}, which has the most capacity.", *imported.notes]
    return text_of(imported.scenario, notes, imported.node_ids), notes


def read_foreign(path: Path) -> running.ImportedRunningNodes | ImportedNetwork | None:
    """None for JSON that is neither sim-ln's nor Polar's. Raises Refused."""
    raw = {} if polar.is_network(path) else read_json(path)
    try:
        if polar.is_network(path):
            return polar.read(path)
        if "network" in raw:
            return polar.of_export(raw, path.resolve().parent)
        if not SIM_LN_KEYS & raw.keys() or "edges" in raw:
            return None
        file, notes = sim_ln.decode(raw)
        return running.of_sim_ln(file, notes, path.parent) if file.nodes else from_sim_ln(file, notes)
    except Refused as error:
        raise Refused(f"{path}: {error}") from error


def text_of(scenario: Scenario, notes: Sequence[str], node_ids: Mapping[str, str] | None = None) -> str:
    """The claim is the first comment, and the notes are a second one."""
    nodes = (f"{group}: {node_id!a:.70}" for group, node_id in (node_ids or {}).items())
    comment = "".join(f"# {line}".rstrip() + "\n" for line in (*notes, "", *nodes))
    return f"# {scenario.claim}\n\n{comment}\n{dump(replace(scenario, claim=''))}"
