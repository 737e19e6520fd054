"""Coin control: UTXOs, leases, labels, and fee bumps of the wallet's transactions."""

from datetime import UTC, datetime
from typing import Annotated

import typer

from node.access.command_client import CommandClient
from node.errors import DoesNotExist, Invalid, Refused
from node.inputs.amounts import parse_sat
from node.inputs.text import printable
from node.operations.daily import (
    OPEN_ANSWER_S,
    SHOWN,
    AsJson,
    ChannelName,
    Count,
    SatPerVbyte,
    Yes,
    confirm_spending,
    find_channel,
    given_per_kw,
    per_kw,
    print_json,
    print_table,
)
from node.operations.node_options import with_node_options
from node.schema.transactions import TransactionInfo
from node.schema.wallet import CoinInfo

HOLDER = "operator"  # of the leases that `freeze` takes
FROZEN_S = 100 * 365 * 86_400
LISTED_OUTPUTS = 10_000

Utxo = Annotated[str, typer.Argument(metavar="TXID:OUTPUT", help="As in `lnnode coins`.")]
Txid = Annotated[str, typer.Argument(help="As in `lnnode transactions`.")]


def register(app: typer.Typer) -> None:
    for command in (coins, transactions, label, freeze, unfreeze, bump_tx, bump_open, abandon, split_reserve):
        app.command(rich_help_panel="On-chain wallet")(with_node_options(command))


def coins(node: CommandClient, as_json: AsJson = False) -> None:
    """List the wallet's UTXOs. `open` and `withdraw` spend chosen ones with --coin."""
    seen = node.coins()
    if as_json:
        print_json(seen)
        return
    print_table(
        ("UTXO", "sat", "confirmations", "note"),
        (
            (f"{each['txid']}:{each['output']}", f"{each['sat']:,}", str(each["confirmations"]), _note(each))
            for each in seen
        ),
        "no UTXOs; send funds to `lnnode address`",
        aside=("note", "UTXO"),
    )


def _note(coin: CoinInfo) -> str:
    holder = coin["lease"]["holder"] if coin["lease"] else ""
    lease = "frozen" if holder == HOLDER else holder and f"leased by {holder[:16]}"
    return printable("; ".join(filter(None, (lease, coin["label"]))))


def transactions(node: CommandClient, count: Count = SHOWN, as_json: AsJson = False) -> None:
    """List the wallet's on-chain transactions."""
    seen = node.transactions(count=LISTED_OUTPUTS)[:count]
    if as_json:
        print_json(seen)
        return
    print_table(
        ("time", "txid", "sat", "fee", "confirmations", "label"),
        (
            (
                f"{datetime.fromtimestamp(each['time_s'], UTC):%Y-%m-%d %H:%M}",
                each["txid"],
                f"{each['sat']:+,}",
                f"{each['fee_sat']:,}" if each["fee_sat"] else "-",
                _depth(each),
                printable(each["label"]),
            )
            for each in reversed(seen)
        ),
        "no transactions",
        aside=("label", "txid"),
    )


def _depth(entry: TransactionInfo) -> str:
    """Only a confirmed conflict makes it safe to pay again."""
    if not entry["replaced"]:
        return str(entry["confirmations"])
    return "replaced" if entry["confirmations"] < 0 else "replaced (not final)"


def label(
    node: CommandClient,
    txid: Txid,
    text: Annotated[str, typer.Argument(help="It replaces an earlier label.")],
) -> None:
    """Label a transaction of the wallet, and with it its UTXOs."""
    node.label(txid=txid, label=text, overwrite=True)
    typer.echo("labelled")


def freeze(node: CommandClient, utxo: Utxo) -> None:
    """Keep a UTXO out of opens and withdrawals. A fee bump for a force close may still spend it."""
    node.lease(coin=utxo, holder=HOLDER, for_s=FROZEN_S)
    typer.echo("frozen until `lnnode unfreeze`")


def unfreeze(node: CommandClient, utxo: Utxo) -> None:
    """Let the wallet spend a frozen UTXO again."""
    node.release(coin=utxo, holder=HOLDER)
    typer.echo("unfrozen")


def bump_tx(
    node: CommandClient,
    txid: Txid,
    sat_per_vbyte: Annotated[float, typer.Argument(min=0, help="New feerate in sat/vB.")],
    cpfp: Annotated[bool, typer.Option("--cpfp", help="Add a child, also where RBF is possible.")] = False,
    max_fee: Annotated[
        str | None, typer.Option(metavar="AMOUNT", help="Fee limit. Default: half of the amount.")
    ] = None,
    less_fee: Annotated[
        bool, typer.Option("--from-amount", help="With RBF, take the added fee out of the amount sent.")
    ] = False,
    yes: Yes = False,
) -> None:
    """Speed up an unconfirmed transaction: a withdrawal by RBF, a channel funding or a deposit by CPFP."""
    feerate_per_kw, max_fee_sat = (
        per_kw(sat_per_vbyte),
        None if max_fee is None else parse_sat(max_fee, "--max-fee"),
    )
    found = node.transactiondetails(txids=[txid])
    if not found:
        raise DoesNotExist(f"txid: the wallet has no such transaction: {txid}; see `lnnode transactions`")
    name = found[0]["txid"]
    is_funding = any(each["funding_txid"] == name for each in node.channels())
    if not (cpfp or is_funding) and all(each["ours"] for each in found[0]["inputs"]):
        confirm_spending(f"Replace {name} by one that pays {sat_per_vbyte:g} sat/vB?", yes=yes)
        made = node.rbf(txid=name, less_fee=less_fee, feerate_per_kw=feerate_per_kw, max_fee_sat=max_fee_sat)
        typer.echo(f"replaced by {made['txid']}, with a fee of {made['fee_sat']:,} sat")
        return
    if less_fee:
        raise Invalid("--from-amount: applies to RBF, and this transaction gets a child (CPFP); leave it out")
    ours = {index: each["sat"] for index, each in enumerate(found[0]["outputs"]) if each["ours"]}
    if not ours:
        raise Refused(f"txid: {name} has no output of the wallet, so no child can pay for it (CPFP)")
    confirm_spending(f"Add a child that raises {name} to {sat_per_vbyte:g} sat/vB?", yes=yes)
    made = node.cpfp(
        coin=f"{name}:{max(ours, key=ours.__getitem__)}",
        feerate_per_kw=feerate_per_kw,
        max_fee_sat=max_fee_sat,
    )
    typer.echo(f"its child {made['txid']} pays a fee of {made['fee_sat']:,} sat")


def bump_open(
    node: CommandClient,
    channel: ChannelName,
    sat_per_vbyte: Annotated[float, typer.Argument(min=1, help="New feerate in sat/vB.")],
    max_fee: Annotated[
        str | None, typer.Option(metavar="AMOUNT", help="Limit of our fee. Default: 5% of the capacity.")
    ] = None,
    yes: Yes = False,
) -> None:
    """Replace the unconfirmed funding of a dual-funded channel by RBF, together with the peer."""
    max_fee_sat = None if max_fee is None else parse_sat(max_fee, "--max-fee")
    found = find_channel(node.channels(), channel)
    confirm_spending(f"Replace {found['funding_txid']} by one that pays {sat_per_vbyte:g} sat/vB?", yes=yes)
    made = node.within(OPEN_ANSWER_S).bumpopen(
        found["channel_id"], per_kw(sat_per_vbyte), max_fee_sat=max_fee_sat
    )
    typer.echo(f"replaced by {made['funding_txid']}")


def abandon(node: CommandClient, txid: Txid, yes: Yes = False) -> None:
    """Free the UTXOs of a withdrawal that has left the mempool. It can still confirm, until one of them is spent."""
    confirm_spending(f"Abandon {txid}? If you pay again from other UTXOs, both may confirm.", yes=yes)
    node.abandon(txid=txid)
    typer.echo("abandoned")


def split_reserve(node: CommandClient, sat_per_vbyte: SatPerVbyte = None, yes: Yes = False) -> None:
    """Split the anchor reserve into several UTXOs, so that force closes can be bumped at the same time."""
    confirm_spending("Pay an on-chain fee to split the anchor reserve?", yes=yes)
    made = node.splitreserve(feerate_per_kw=given_per_kw(sat_per_vbyte))
    typer.echo(f"split by {made['txid']}, with a fee of {made['fee_sat']:,} sat")
