"""`lnnode sign` and `lnnode verify`: signed messages."""

from typing import Annotated

import typer

from node.access.command_client import CommandClient
from node.errors import Refused
from node.operations.node_options import with_node_options

Message = Annotated[str, typer.Argument(help="The exact text; quote it for the shell.")]


def register(app: typer.Typer) -> None:
    for command in (sign, verify):
        app.command(rich_help_panel="On-chain wallet")(with_node_options(command))


def sign(
    node: CommandClient,
    message: Message,
    address: Annotated[
        str | None, typer.Option(help="Sign with this address of the wallet instead of the node key.")
    ] = None,
) -> None:
    """Sign a message with the node key, or with a wallet address, as mining pools ask for."""
    if address is None:
        typer.echo(node.signmessage(text=message)["signature"])
    else:
        typer.echo(node.signwithaddress(address=address, text=message)["signature"])


def verify(
    node: CommandClient,
    message: Message,
    signature: Annotated[str, typer.Argument(help="As `lnnode sign` prints it.")],
    address: Annotated[
        str | None, typer.Option(help="The on-chain address that is said to have signed.")
    ] = None,
) -> None:
    """Check a message's signature by an address, or print the node that made it."""
    if address is None:
        found = node.verifymessage(text=message, signature=signature)
        doubt = (
            "" if found["known"] else ", which is not in the graph: an altered message yields such an id too"
        )
        typer.echo(f"signed by node {found['node_id']}{doubt}")
    elif node.verifywithaddress(address=address, text=message, signature=signature)["valid"]:
        typer.echo("the signature is valid")
    else:
        raise Refused("the signature is not that address's for this message; check both, also for spaces")
