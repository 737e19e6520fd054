"""The wallet on the chain: what is in it, where it is paid, and sending from it."""

from typing import Annotated, Any

import typer

from node.inputs.amounts import parse_sat
from node.operations.asking import Node, asks
from node.operations.daily import (
    AMOUNT_HELP,
    AsJson,
    Coins,
    SatPerVbyte,
    Yes,
    ask_first,
    print_json,
    print_pairs,
    print_table,
    spending,
)
from node.payment.request import onchain_address


def register(app: typer.Typer) -> None:
    for command in (wallet, address, withdraw):
        app.command(rich_help_panel="On-chain wallet")(asks(command))


def wallet(
    node: Node,
    coins: Annotated[bool, typer.Option("--coins", help="List the UTXOs instead.")] = False,
    as_json: AsJson = False,
) -> None:
    """Show the on-chain balance and the anchor reserve."""
    if coins:
        _show_coins(node("coins"), as_json=as_json)
        return
    seen = node("wallet")
    if as_json:
        print_json(seen)
        return
    print_pairs(
        {
            "confirmed": f"{seen['confirmed_sat']:,} sat",
            "unconfirmed": f"{seen['unconfirmed_sat']:,} sat",
            "anchor reserve": f"{seen['kept_for_closes_sat']:,} sat",
            "free to spend": f"{seen['free_sat']:,} sat",
        }
    )


def _show_coins(seen: list[dict[str, Any]], *, as_json: bool) -> None:
    if as_json:
        print_json(seen)
        return
    print_table(
        ("UTXO", "sat", "confirmations"),
        (
            (f"{each['txid']}:{each['output']}", f"{each['sat']:,}", str(each["confirmations"]))
            for each in seen
        ),
        "no UTXOs; send funds to `lnnode address`",
    )


def address(node: Node) -> None:
    """Print a new on-chain address."""
    typer.echo(node("newaddress")["address"])


def withdraw(
    node: Node,
    to: Annotated[str, typer.Argument(metavar="ADDRESS", help="Destination address, or a bitcoin: URI.")],
    sat: Annotated[str, typer.Argument(help=f"{AMOUNT_HELP} `all` is everything but the anchor reserve.")],
    sat_per_vbyte: SatPerVbyte = None,
    coin: Coins = None,
    yes: Yes = False,
) -> None:
    """Send on-chain funds to an address."""
    amount = {} if sat.lower() == "all" else {"amount_sat": parse_sat(sat, "amount")}
    to = onchain_address(to, amount.get("amount_sat"))
    what = f"{amount['amount_sat']:,} sat" if amount else "everything but the anchor reserve"
    ask_first(f"Send {what} to {to}?", yes=yes)
    typer.echo(f"sent with {node('withdraw', address=to, **amount, **spending(sat_per_vbyte, coin))['txid']}")
