"""`lnnode wallet`, `address` and `withdraw`: the on-chain balance, new addresses and withdrawals."""

from collections.abc import Iterator
from typing import Annotated

import typer

from node.access.command_client import CommandClient
from node.doctor.wallet_progress import migration_text, rescan_text
from node.inputs.amounts import parse_sat
from node.operations.coins import coins as list_coins
from node.operations.daily import (
    AMOUNT_HELP,
    AsJson,
    Coins,
    SatPerVbyte,
    Yes,
    confirm_spending,
    given_per_kw,
    print_json,
    print_pairs,
)
from node.operations.node_options import with_node_options
from node.operations.wallet_upkeep import USUAL_GAP
from node.payment.request import onchain_address
from node.schema.wallet import WalletStatusInfo


def register(app: typer.Typer) -> None:
    for command in (wallet, address, withdraw):
        app.command(rich_help_panel="On-chain wallet")(with_node_options(command))


def wallet(
    node: CommandClient,
    coins: Annotated[bool, typer.Option("--coins", help="List the UTXOs instead.")] = False,
    as_json: AsJson = False,
) -> None:
    """Show the on-chain balance, the anchor reserve, and the progress of a rescan or a migration."""
    if coins:
        list_coins(node, as_json)
        return
    seen = node.wallet()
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
        | ({"immature": f"{seen['immature_sat']:,} sat"} if seen["immature_sat"] else {})
        | dict(_status(node.walletstatus()))
    )


def _status(status: WalletStatusInfo) -> Iterator[tuple[str, str]]:
    if status["kind"] == "builtin":
        yield "wallet", f"built in, birthday at block {status['birthday_height']}"
    else:
        yield "wallet", f'"{status["name"]}" of bitcoind, which the recovery words do not cover'
    if status["wanted_reserve_utxos"] and status["reserve_utxos"] is not None:
        yield "reserve UTXOs", f"{status['reserve_utxos']} confirmed, {status['wanted_reserve_utxos']} wanted"
    if status["rescan"]:
        yield "rescan", f"{rescan_text(status['rescan'])}; the balance may be incomplete"
    if status["migration"]:
        yield "migration", f"{migration_text(status['migration'])}"
        yield "left in bitcoind", f"{status['migration']['left_sat']:,} sat"
    if (status["address_gap"] or 0) > USUAL_GAP:
        yield (
            "address gap",
            f"{status['address_gap']} unpaid in a row; raise other wallets' gap limit above that",
        )


def address(
    node: CommandClient,
    taproot: Annotated[bool, typer.Option("--taproot", help="P2TR instead of P2WPKH.")] = False,
) -> None:
    """Print a new on-chain address."""
    made = node.newaddress(address_type="bech32m") if taproot else node.newaddress()
    typer.echo(made["address"])


def withdraw(
    node: CommandClient,
    to: Annotated[str, typer.Argument(metavar="ADDRESS", help="Destination address, or a bitcoin: URI.")],
    sat: Annotated[str, typer.Argument(help=f"{AMOUNT_HELP} `all` is everything but the anchor reserve.")],
    sat_per_vbyte: SatPerVbyte = None,
    coin: Coins = None,
    yes: Yes = False,
    label: Annotated[str, typer.Option(help="A label for the transaction.")] = "",
) -> None:
    """Send on-chain funds to an address."""
    amount_sat = None if sat.lower() == "all" else parse_sat(sat, "amount")
    to = onchain_address(to, amount_sat)
    what = "everything but the anchor reserve" if amount_sat is None else f"{amount_sat:,} sat"
    confirm_spending(f"Send {what} to {to}?", yes=yes)
    sent = node.withdraw(
        to, amount_sat, feerate_per_kw=given_per_kw(sat_per_vbyte), coins=coin or None, label=label
    )
    typer.echo(f"sent with {sent['txid']}")
