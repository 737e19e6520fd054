"""`lnsim import GRAPH FILE --node NODE`."""

import os
import shlex
from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from lnsim.commands.importer.convert import convert, find_node
from lnsim.commands.importer.direct import read_foreign, text_of
from lnsim.commands.importer.formats import read
from lnsim.commands.importer.running import ImportedRunningNodes, scenario_of
from lnsim.commands.options import fail, refusing
from lnsim.scenario.check import MAX_BETWEEN, check
from lnsim.scenario.model import MAX_PEERS_WITH_CHANNELS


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
        str, typer.Option(help="The node that becomes the hub: its id or alias. Not for running nodes.")
    ] = "",
    max_nodes: Annotated[
        int, typer.Option(min=3, max=MAX_PEERS_WITH_CHANNELS, help="Keep at most this many nodes.")
    ] = 15,
    max_channels: Annotated[
        int, typer.Option(min=2, max=MAX_BETWEEN, help="Keep at most this many channels.")
    ] = 80,
) -> None:
    """Turn one node's neighbourhood, a sim-ln file or a Polar network into a scenario."""
    found = read_foreign(graph) or read(graph)
    if isinstance(found, ImportedRunningNodes):
        if node:
            fail(f"--node: {graph} names running nodes, of which none becomes the hub; leave it out")
        scenario, notes = scenario_of(found)
        text, mode = text_of(scenario, notes), ""
    else:
        if not node:
            fail("--node: is missing; name the node that becomes the hub, by its id or alias")
        imported = convert(found, find_node(found, node), max_nodes, max_channels)
        scenario, notes = imported.scenario, imported.notes
        text, mode = text_of(scenario, notes, imported.node_ids), " --world"
    check(scenario)
    has_password = any(spec.password for spec in scenario.topology.nodes.values())
    opener = partial(os.open, mode=0o600 if has_password else 0o666)
    try:
        with open(file, "x", encoding="utf-8", opener=opener) as created:
            created.write(text)
    except OSError as error:
        fail(f"{file}: {error.strerror}; name a new file in a writable directory")
    typer.echo("\n".join(notes))
    typer.echo(f"\nwrote {file}; try: lnsim run {shlex.quote(str(file))}{mode}")
