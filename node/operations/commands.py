"""The commands of `lnnode` for operators. Each imports what it needs when it runs."""

import json
import sys
from pathlib import Path
from typing import Annotated

import typer

from node.access.command_client import CommandClient
from node.inputs.durations import seconds
from node.operations import (
    coins,
    daily,
    database,
    history,
    lsp,
    maintenance,
    members,
    offers,
    profit,
    psbt,
    recovery,
    routing,
    seed,
    settings,
    signing,
    splicing,
    stress,
    towers,
    upgrade,
    wallet,
    wallet_upkeep,
)
from node.operations import render_commands as render
from node.operations import setup_commands as launch
from node.operations.daily import PIPED_WIDTH
from node.operations.doctor_command import doctor
from node.operations.node_options import with_node_options
from node.schema.cluster import ClusterInfo

AsJson = Annotated[bool, typer.Option("--json", help="Print JSON.")]


def register(app: typer.Typer) -> None:
    launch.register(app)
    daily.register(app)
    splicing.register(app)
    offers.register(app)
    history.register(app)
    profit.register(app)
    wallet.register(app)
    coins.register(app)
    wallet_upkeep.register(app)
    stress.register(app)
    signing.register(app)
    app.add_typer(psbt.app, name="psbt", rich_help_panel="On-chain wallet")
    routing.register(app)
    app.add_typer(lsp.app, name="lsp", rich_help_panel="Accounting")
    maintenance.register(app)
    members.register(app)
    app.add_typer(settings.app, name="config", rich_help_panel="Cluster")
    render.register(app)
    for asking in (cluster, drain, undrain):
        app.command(rich_help_panel="Cluster")(with_node_options(asking))
    app.command(rich_help_panel="Monitoring and maintenance")(doctor)
    upgrade.register(app)
    recovery.register(app)
    app.add_typer(towers.app, name="tower", rich_help_panel="Cluster")
    app.add_typer(seed.app, name="seed", rich_help_panel="Setup")
    app.add_typer(database.app, name="db", rich_help_panel="Monitoring and maintenance")
    bundles = typer.Typer(no_args_is_help=True, help="Build a deployment bundle for a cloud platform.")
    bundles.command()(beanstalk)
    bundles.callback()(_bundles)
    app.add_typer(bundles, name="bundle", rich_help_panel="Setup")


def _bundles() -> None:
    """With one command alone, typer would leave its name out."""


def beanstalk(out: Annotated[Path, typer.Argument(help="The zip file to write.")]) -> None:
    """Bundle a frontend for AWS Elastic Beanstalk, configured by environment properties."""
    from node.install.beanstalk import INSTRUCTIONS, bundle  # noqa: PLC0415 - only here

    typer.echo(f"{out}: {len(bundle(out))} files; {INSTRUCTIONS}")


def cluster(node: CommandClient, as_json: AsJson = False) -> None:
    """Show the state, sessions, traffic and version of each frontend."""
    _show(node.cluster(), as_json=as_json)


def drain(
    node: CommandClient,
    frontend: Annotated[str, typer.Argument(help="Its id, as in `lnnode cluster`.")],
    over: Annotated[
        str, typer.Option(help="Time over which its peers are disconnected: 60s, 5m, 1h.")
    ] = "60s",
) -> None:
    """Move a frontend's peers to the other frontends, and accept no new ones."""
    seen = node.drain(frontend=frontend, over_s=seconds(over))
    typer.echo(f"{frontend}: draining, {seen['sessions']} sessions will be closed within {over}")


def undrain(
    node: CommandClient,
    frontend: Annotated[str, typer.Argument(help="Its id, as in `lnnode cluster`.")],
) -> None:
    """Let a drained frontend accept peers again."""
    node.undrain(frontend=frontend)
    typer.echo(f"{frontend}: serves again")


def _show(view: ClusterInfo, *, as_json: bool) -> None:
    if as_json:
        typer.echo(json.dumps(view))
        return
    from rich.console import Console  # noqa: PLC0415 - a frontend never needs it

    from node.operations.frontend_table import frontends  # noqa: PLC0415 - as above

    node = view["backend"]
    console = Console() if sys.stdout.isatty() else Console(width=PIPED_WIDTH)
    console.print(
        f"backend {node['version']}, {node['network']}, epoch {node['epoch']}, block {node['block_height']}, "
        f"{node['channels']} channels"
    )
    if node["chain_trouble"]:
        console.print(f"NO NEW CHANNELS: {node['chain_trouble']}", style="bold red")
    for each in node["bitcoinds"]:
        text = f"bitcoind {each['url']}: {each['standing']}{', in use' if each['in_use'] else ''}"
        console.print(f"{text}: {each['why']}" if each["why"] else text, markup=False, highlight=False)
    console.print(frontends(view))
