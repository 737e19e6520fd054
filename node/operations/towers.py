"""`lnnode tower`: the watchtowers that the node uses."""

from pathlib import Path
from typing import Annotated

import typer

from node.access.command_client import CommandClient
from node.config.default_files import config_of
from node.config.loading import load
from node.config.tower import TowerConfig
from node.crypto.keys import public_key
from node.operations.daily import AsJson, print_json, print_table
from node.operations.node_options import with_node_options
from node.schema.towers import TowerInfo

app = typer.Typer(
    no_args_is_help=True, help="Use watchtowers, which punish a breach while the node is down, or run one."
)


def add(
    node: CommandClient,
    tower: Annotated[str, typer.Argument(help="KEY@HOST or KEY@HOST:PORT, also of an onion service.")],
) -> None:
    """Back up every state that is revoked from now on to a tower, ours or LND's."""
    added = node.addtower(tower=tower)
    typer.echo(
        f"{added['key']}: gets every state revoked from now on; `lnnode tower list` shows if it answers"
    )


def remove(
    node: CommandClient,
    tower: Annotated[str, typer.Argument(help="Its KEY, or KEY@HOST:PORT to remove only that address.")],
) -> None:
    """Stop using a tower. It keeps the states that it has."""
    node.removetower(tower=tower)
    key, _, address = tower.strip().partition("@")
    typer.echo(f"{key}: {'the address is removed' if address else 'removed'}")


def list_towers(node: CommandClient, as_json: AsJson = False) -> None:
    """List the towers, with the states that each has, still lacks, and has missed."""
    found = node.towers(sessions=as_json)
    if as_json:
        print_json(found)
        return
    columns = ("key", "address", "state", "backed up", "backlog", "missed", "sessions", "note")
    print_table(columns, map(_row, found["towers"]), "no towers", aside=("note", "key"))


def _row(tower: TowerInfo) -> tuple[str, ...]:
    notes = (tower["member"] and f"member {tower['member']}", tower["failure"])
    return (
        tower["key"],
        ", ".join(tower["addresses"]),
        tower["state"],
        *(
            f"{count:,}"
            for count in (tower["backed_up"], tower["backlog"], tower["missed"], tower["session_count"])
        ),
        "; ".join(filter(None, notes)),
    )


def uri(
    config: Annotated[
        Path | None, typer.Argument(help="The tower's configuration. By default, this host's.")
    ] = None,
) -> None:
    """On a tower's host: print the KEY@HOST:PORT for `lnnode tower add` or `lncli wtclient add`."""
    from node.tower.keys import load_secrets  # noqa: PLC0415 - only here

    settings = load(TowerConfig, config_of("tower", config, {}))
    own, public = map(public_key, load_secrets(settings.directory))
    typer.echo(f"own     {own.hex()}@{settings.listen}")
    if settings.public.listen:
        typer.echo(f"public  {public.hex()}@{settings.public.listen}")
    if any(each.startswith(("0.0.0.0:", "[::]:")) for each in (settings.listen, settings.public.listen)):
        typer.echo("replace 0.0.0.0 or [::] with the address at which clients reach this host", err=True)


app.command()(with_node_options(add))
app.command("list")(with_node_options(list_towers))
app.command()(with_node_options(remove))
app.command()(uri)
