"""`lnnode lsp`: the channels that wallets have ordered."""

from datetime import UTC, datetime
from typing import Annotated

import typer

from node.access.command_client import CommandClient
from node.operations.aliases import Aliases
from node.operations.daily import SHOWN, AsJson, Count, format_sat, print_json, print_table
from node.operations.node_options import with_node_options
from node.schema.lsp import LspOrderInfo

app = typer.Typer(no_args_is_help=True)


@app.callback()
def _lsp() -> None:
    """Show the channels sold to wallets (LSPS1, LSPS2)."""


def orders(
    node: CommandClient,
    state: Annotated[str, typer.Option(help="Only these: waiting, expired, opened, paid or failed.")] = "",
    count: Count = SHOWN,
    as_json: AsJson = False,
) -> None:
    """List the orders of wallets, with their channels and fees in sat."""
    found = node.lsp_orders(state=state)[:count]
    if as_json:
        print_json(found)
        return
    columns = ("created", "protocol", "client", "state", "capacity", "fee", "paid", "note")
    aliases = Aliases(node, (order["node_id"] for order in found))
    print_table(columns, (_row(order, aliases) for order in reversed(found)), "no orders", aside=("note",))


app.command()(with_node_options(orders))


def _row(order: LspOrderInfo, aliases: Aliases) -> tuple[str, ...]:
    height = order["keep_until_height"]
    return (
        datetime.fromtimestamp(order["created_s"], UTC).strftime("%Y-%m-%d %H:%M"),
        order["protocol"],
        aliases.node(order["node_id"]),
        order["state"],
        f"{order['capacity_sat']:,}" if order["capacity_sat"] else "-",
        format_sat(order["fee_msat"]) if order["fee_msat"] else "-",
        format_sat(order["paid_msat"]),
        order["failure"] or (f"keep open until block {height}" if height else ""),
    )
