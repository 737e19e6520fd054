"""`lnnode stress`: what force closes would cost in a fee spike."""

from collections.abc import Iterator
from typing import Annotated

import typer

from node.access.command_client import CommandClient
from node.errors import Refused
from node.operations.aliases import Aliases
from node.operations.daily import KW_PER_VBYTE, AsJson, channel_name, given_per_kw, print_json, print_table
from node.operations.node_options import with_node_options
from node.schema.closing import StressCosts, StressForecast

MAX_SHOWN = 5  # channels
ANSWER_S = 300.0  # thousands of HTLCs and a short wallet take hundreds of plans


def register(app: typer.Typer) -> None:
    app.command(rich_help_panel="On-chain wallet")(with_node_options(stress))


def stress(
    node: CommandClient,
    peer: Annotated[
        str | None,
        typer.Argument(help="Node id, or its first digits. Default: all peers.", show_default=False),
    ] = None,
    sat_per_vbyte: Annotated[
        float | None,
        typer.Option(
            "--feerate",
            "--sat-per-vbyte",
            min=1,
            max=1_000,
            help="What blocks take, in sat/vB. Default: the setting stress.sat_per_vbyte.",
        ),
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Forecast the fees and losses of force closes in a fee spike, and the deposit that prevents them. Closes nothing."""
    node_id = None if peer is None else _node_id(node, peer)
    feerate_per_kw = given_per_kw(sat_per_vbyte)
    seen = node.within(ANSWER_S).stress(feerate_per_kw=feerate_per_kw, node_id=node_id)
    if as_json:
        print_json(seen)
        return
    if not seen["channels"]:
        typer.echo("no channel to close")
        return
    typer.echo(
        f"Force close of {_format_count(seen['channels'], 'channel')} with {_format_count(seen['htlcs'], 'HTLC')} at "
        f"{seen['feerate_per_kw'] / KW_PER_VBYTE:.4g} sat/vB. The wallet can pay {seen['wallet_sat']:,} sat.\n"
    )
    theirs, ours = _costs(seen["peers_close"]), _costs(seen["we_close"])
    width = max(map(len, ours))
    typer.echo(f"{'sat':<{width}}  {'peers close':>13}  {'we close':>13}")
    for name, sat in ours.items():
        typer.echo(f"{name:<{width}}  {theirs[name]:>13,}  {sat:>13,}")
    if worst := [each for each in seen["worst_channels"] if each["htlcs"]][:MAX_SHOWN]:
        typer.echo()
        aliases = Aliases(node, (c["node_id"] for c in worst))
        rows = (
            (
                channel_name(c),
                aliases.node(c["node_id"]),
                str(c["htlcs"]),
                f"{c['fee_sat']:,}",
                f"{c['lost_sat']:,}",
            )
            for c in worst
        )
        print_table(("worst channels", "peer", "HTLCs", "fees", "lost"), rows, "", aside=("peer",))
    typer.echo("\n" + "\n".join(_advice(seen)))


def _costs(costs: StressCosts) -> dict[str, int]:
    """By the titles of their rows."""
    return {
        "fees": costs["fee_sat"],
        "  commitments and anchors": costs["commitment_fee_sat"],
        "  CPFP": costs["cpfp_fee_sat"],
        "  HTLC claims": costs["htlc_fee_sat"],
        "  later sweeps": costs["sweep_fee_sat"],
        "fees paid by the wallet": costs["wallet_fee_sat"],
        "HTLCs lost": costs["lost_sat"],
        "  even with a deposit": costs["unavoidable_sat"],
    }


def _node_id(node: CommandClient, peer: str) -> str:
    start = peer.partition("@")[0].lower()
    found = {each["node_id"] for each in node.channels() if each["node_id"].startswith(start)}
    if len(found) != 1 or not start:
        raise Refused(f'"{peer}" matches {len(found) or "no"} peers with channels; see `lnnode channels`')
    return found.pop()


def _format_count(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def _advice(seen: StressForecast) -> Iterator[str]:
    outcomes = seen["peers_close"], seen["we_close"]
    if waiting := max(each["waiting_channels"] for each in outcomes):
        most_sat = max(each["waiting_fee_sat"] for each in outcomes)
        yield f"{_format_count(waiting, 'close')} without a deadline would wait for lower fees, and cost up to {most_sat:,} sat more."
    if any(each["unavoidable_sat"] for each in outcomes):
        yield "No deposit saves dust, HTLCs worth less than their fee, or those of channels without anchors."
    if seen["deposit_sat"]:
        yield f"Deposit {seen['deposit_sat']:,} sat to `lnnode address`."
    else:
        yield "No deposit is needed."
