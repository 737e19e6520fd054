"""`lnsim record FILE`: a scenario from what a node has forwarded."""

import datetime as dt
from pathlib import Path
from typing import Annotated

import typer
from rich.console import Console

from lnsim.commands.options import fail, refusing
from lnsim.commands.record.history import LndRestAccess, from_lnd, from_node
from lnsim.commands.record.replay import scenario_of
from lnsim.scenario.load import dump
from node.access.command_client import CommandClient
from node.inputs.durations import seconds
from node.operations.node_options import with_node_options

LND = Path("~/.lnd")


@with_node_options
@refusing()
def record(
    node: CommandClient,
    file: Annotated[Path, typer.Argument(help="The scenario file to write.")],
    last: Annotated[str, typer.Option(help="How much history to read: 90m, 24h.")] = "24h",
    lasts: Annotated[
        str,
        typer.Option(
            "--for", metavar="TIME", help="Duration of the replay: 60s, 10m. Chosen automatically by default."
        ),
    ] = "",
    lnd: Annotated[
        str, typer.Option(metavar="https://HOST:8080", help="Read from an LND's REST API instead.")
    ] = "",
    macaroon: Annotated[Path, typer.Option(help="LND's macaroon, with --lnd.")] = LND
    / "data/chain/bitcoin/mainnet/readonly.macaroon",
    tls_cert: Annotated[Path, typer.Option(help="LND's certificate, with --lnd.")] = LND / "tls.cert",
) -> None:
    """Turn a node's forwarding history into an anonymized scenario."""
    since_s = dt.datetime.now(dt.UTC).timestamp() - seconds(last)
    lasts_s = seconds(lasts) if lasts else None
    console = Console(stderr=True, highlight=False)

    def progress(count: int) -> None:
        console.print(f"{count:,} forwards read")

    with console.status("reading the forwarding history"):
        if lnd:
            forwards = from_lnd(LndRestAccess(lnd, macaroon, tls_cert), since_s, progress)
        else:
            forwards = from_node(node, since_s, progress)
    scenario = scenario_of(forwards, lasts_s)
    try:
        file.write_text(dump(scenario))
    except OSError as error:
        fail(f"{file}: {error.strerror}; name another file")
    typer.echo(
        f"{len(forwards):,} forwards between {len(scenario.topology.peers)} peers; replay them: lnsim run {file}"
    )
