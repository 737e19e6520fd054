"""`lnsim import GRAPH FILE --node NODE`."""

import shlex
from pathlib import Path
from typing import Annotated

import typer
from msgspec.structs import replace

from lnsim.commands.importer.convert import Imported, convert, find_node
from lnsim.commands.importer.formats import read
from lnsim.commands.options import fail, refusing
from lnsim.scenario.check import MAX_BETWEEN, check
from lnsim.scenario.load import dump
from lnsim.scenario.model import MAX_PEERS_WITH_CHANNELS


@refusing()
def import_network(
    graph: Annotated[
        Path,
        typer.Argument(
            help="JSON from `lncli describegraph` or `lightning-cli listchannels`, or a sim-ln file."
        ),
    ],
    file: Annotated[Path, typer.Argument(help="The scenario file to create.")],
    *,
    node: Annotated[str, typer.Option(help="The node that becomes the hub: its id or alias.")],
    max_nodes: Annotated[
        int, typer.Option(min=3, max=MAX_PEERS_WITH_CHANNELS, help="Keep at most this many nodes.")
    ] = 15,
    max_channels: Annotated[
        int, typer.Option(min=2, max=MAX_BETWEEN, help="Keep at most this many channels.")
    ] = 80,
) -> None:
    """Turn one node's neighbourhood into a scenario, with each channel's capacity and fees."""
    network = read(graph)
    imported = convert(network, find_node(network, node), max_nodes, max_channels)
    check(imported.scenario)
    try:
        with file.open("x", encoding="utf-8") as created:
            created.write(_text(imported))
    except OSError as error:
        fail(f"{file}: {error.strerror}; name a new file in a writable directory")
    typer.echo("\n".join(imported.notes))
    typer.echo(f"\nwrote {file}; try: lnsim run {shlex.quote(str(file))} --world")


def _text(imported: Imported) -> str:
    """The claim is the first comment, and the notes are a second one."""
    nodes = (f"{group}: {node_id!a:.70}" for group, node_id in imported.node_ids.items())
    comment = "".join(f"# {line}".rstrip() + "\n" for line in (*imported.notes, "", *nodes))
    return f"# {imported.scenario.claim}\n\n{comment}\n{dump(replace(imported.scenario, claim=''))}"
