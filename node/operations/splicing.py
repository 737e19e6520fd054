"""`lnnode splice`: resizes a channel, or bumps the fee of its pending splice."""

from typing import Annotated

import typer

from node.access.command_client import CommandClient
from node.errors import Refused
from node.inputs.amounts import parse_sat, parse_signed_sat
from node.inputs.text import quoted
from node.operations.daily import (
    KW_PER_VBYTE,
    OPEN_ANSWER_S,
    AsJson,
    ChannelName,
    Coins,
    SatPerVbyte,
    Yes,
    channel_name,
    confirm_spending,
    find_channel,
    given_per_kw,
    print_json,
    waiting,
)
from node.operations.node_options import with_node_options

Change = Annotated[
    str | None,
    typer.Argument(
        metavar="[+AMOUNT|-AMOUNT]",
        help="+ adds funds from the wallet, and - takes them out of the channel: +500k, -0.01btc.",
    ),
]


def register(app: typer.Typer) -> None:
    # or a negative amount would be taken for an option
    settings = {"ignore_unknown_options": True}
    app.command(rich_help_panel="Channels and payments", context_settings=settings)(with_node_options(splice))


def splice(
    node: CommandClient,
    channel: ChannelName,
    amount: Change = None,
    to: Annotated[
        str | None,
        typer.Option(
            "--to", "--address", metavar="ADDRESS", help="Splice out to this address instead of the wallet."
        ),
    ] = None,
    bump: Annotated[
        bool, typer.Option("--bump", help="Raise the feerate of the pending splice (RBF).")
    ] = False,
    sat_per_vbyte: SatPerVbyte = None,
    max_fee_sat: Annotated[
        str | None, typer.Option(metavar="AMOUNT", help="Fee limit. Default: half of the amount.")
    ] = None,
    coin: Coins = None,
    yes: Yes = False,
    as_json: AsJson = False,
) -> None:
    """Add funds to a channel or take some out, without closing it."""
    if bump and (amount or to or coin):
        raise Refused("--bump keeps the splice's amount, address and UTXOs; leave those out")
    amount_sat = 0 if bump else _signed_sat(amount)
    limit_sat = None if max_fee_sat is None else parse_sat(max_fee_sat, "--max-fee-sat")
    found, feerate_per_kw = find_channel(node.channels(), channel), given_per_kw(sat_per_vbyte)
    name, patient = f"channel {channel_name(found)} with {found['node_id']}", node.within(OPEN_ANSWER_S)
    if bump:
        confirm_spending(f"Pay a higher fee for the splice of {name}?", yes=yes)
    elif amount_sat > 0:
        confirm_spending(f"Splice {amount_sat:,} sat from the wallet into {name}?", yes=yes)
    else:
        confirm_spending(f"Splice {-amount_sat:,} sat out of {name}, to {to or 'the wallet'}?", yes=yes)
    with waiting("splicing"):
        if bump:
            made = patient.bumpsplice(
                found["channel_id"], feerate_per_kw=feerate_per_kw, max_fee_sat=limit_sat
            )
        else:
            made = patient.splice(
                found["channel_id"],
                amount_sat,
                address=to or "",
                feerate_per_kw=feerate_per_kw,
                coins=coin or None,
                max_fee_sat=limit_sat,
            )
    if as_json:
        print_json(made)
        return
    typer.echo(f"splice {made['txid']}")
    typer.echo(
        f"{made['fee_sat']:,} sat of fees at {made['feerate_per_kw'] / KW_PER_VBYTE:.1f} sat/vB; "
        f"the capacity becomes {made['capacity_sat']:,} sat once it has enough confirmations"
    )


def _signed_sat(text: str | None) -> int:
    """Raises Refused."""
    if text is None:
        raise Refused("give +AMOUNT to splice in, -AMOUNT to splice out, or --bump")
    if text.startswith("--"):
        raise Refused(f"no such option: {quoted(text)}; see `lnnode splice --help`")
    if not text.startswith(("+", "-")):
        raise Refused(
            f"amount: {quoted(text)} has no sign; begin it with + to splice in, or with - to splice out"
        )
    return parse_signed_sat(text, "amount")
