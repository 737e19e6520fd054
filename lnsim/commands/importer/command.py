"""`lnsim import GRAPH FILE --node NODE`."""

import os
import shlex
from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from lnsim.commands.importer.convert import convert, find_node
from lnsim.commands.importer.direct import as_scenario_text, read_any, text_of
from lnsim.commands.importer.formats import SOURCES
from lnsim.commands.importer.running import ImportedRunningNodes
from lnsim.commands.options import fail, refusing
from lnsim.scenario.check import MAX_BETWEEN
from lnsim.scenario.load import load
from lnsim.scenario.model import MAX_PEERS_WITH_CHANNELS

MAX_NODES, MAX_CHANNELS = 15, 80  # around a node that is named


@refusing()
def import_network(
    graph: Annotated[
        Path,
        typer.Argument(
            help="JSON from `lncli describegraph` or `lightning-cli listchannels`, a sim-ln file or a Polar network."
        ),
    ],
    file: Annotated[Path, typer.Argument(help="The scenario file to create.")],
    *,
    node: Annotated[
        str,
        typer.Option(
            help="The node that becomes the hub: its id or alias. Default for a sim-ln network: the one with the most capacity."
        ),
    ] = "",
    max_nodes: Annotated[
        int | None,
        typer.Option(
            min=3,
            max=MAX_PEERS_WITH_CHANNELS,
            help=f"Keep at most this many nodes. Default with --node: {MAX_NODES}.",
        ),
    ] = None,
    max_channels: Annotated[
        int | None,
        typer.Option(
            min=2,
            max=MAX_BETWEEN,
            help=f"Keep at most this many channels. Default with --node: {MAX_CHANNELS}, and more in proportion to --max-nodes.",
        ),
    ] = None,
) -> None:
    """Turn one node's neighbourhood, a sim-ln file or a Polar network into a scenario."""
    content = read_any(graph, SOURCES)
    if isinstance(content, str):
        fail(f"{graph}: {'is not a network to convert' if content.strip() else 'is empty'}; {SOURCES}")
    if not node:
        limits = max_nodes or MAX_PEERS_WITH_CHANNELS, max_channels or MAX_BETWEEN  # as `lnsim run` has them
        text, notes = as_scenario_text(content, graph, *limits)
    elif isinstance(content, ImportedRunningNodes):
        fail(f"--node: {graph} names running nodes, of which none becomes the hub; leave it out")
    else:
        hub = find_node(content, node)
        max_nodes = max_nodes or MAX_NODES
        in_proportion = min(MAX_BETWEEN, max(MAX_CHANNELS, MAX_CHANNELS * max_nodes // MAX_NODES))
        imported = convert(content, hub, max_nodes, max_channels or in_proportion)
        text, notes = text_of(imported.scenario, imported.notes, imported.node_ids), imported.notes
    scenario = load(graph, text=text)
    mode = "" if scenario.topology.nodes else " --world"
    has_password = any(spec.password for spec in scenario.topology.nodes.values())
    opener = partial(os.open, mode=0o600 if has_password else 0o666)
    try:
        with open(file, "x", encoding="utf-8", opener=opener) as created:
            created.write(text)
    except OSError as error:
        fail(f"{file}: {error.strerror}; name a new file in a writable directory")
    typer.echo("\n".join(notes))
    typer.echo(f"\nwrote {file}; try: lnsim run {shlex.quote(str(file))}{mode}")
