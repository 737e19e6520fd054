"""The wallet maintenance commands: descriptors, rescans, and the migration from bitcoind's wallet."""

import json
import sys
import time
from collections.abc import Iterator
from typing import Annotated, Any, cast

import typer

from node.access.command_client import CommandClient
from node.doctor.wallet_progress import migration_text, rescan_text
from node.operations.daily import AsJson, SatPerVbyte, Yes, confirm_spending, given_per_kw, print_json
from node.operations.node_options import with_node_options
from node.schema.wallet import MigrationInfo

POLL_S = 0.5
LINE_EVERY_PERCENT = 10  # of a rescan, where the output is no terminal
USUAL_GAP = 20  # BIP 44's gap limit
LOOKAHEAD = 1_000  # addresses beyond the last that was handed out: Bitcoin Core's keypool

Wait = Annotated[
    bool, typer.Option(help="Show the progress until it is done. It goes on without this command.")
]


def register(app: typer.Typer) -> None:
    for command in (descriptors, rescan, migrate_wallet):
        app.command(rich_help_panel="On-chain wallet")(with_node_options(command))


def descriptors(
    node: CommandClient,
    core: Annotated[
        bool, typer.Option("--core", help="Print the argument of `bitcoin-cli importdescriptors`.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Print the wallet's public output descriptors, for a watch-only wallet. They reveal every address."""
    seen = node.descriptors()
    if core:
        requests = [
            for_core(each["descriptor"], each["next_index"], seen["birthday_s"], is_change=each["change"])
            for each in seen["descriptors"]
        ]
        typer.echo(json.dumps(requests))
    elif as_json:
        print_json(seen)
    else:
        typer.echo("\n".join(each["descriptor"] for each in seen["descriptors"]))


def for_core(text: str, next_index: int = 0, birthday_s: int = 0, *, is_change: bool) -> dict[str, Any]:
    """A request of `importdescriptors`."""
    last = next_index + LOOKAHEAD
    return {"desc": text, "active": True, "internal": is_change, "range": last, "timestamp": birthday_s}


def rescan(
    node: CommandClient,
    from_height: Annotated[
        int | None, typer.Option("--from", min=0, help="First block height. Default: the wallet's birthday.")
    ] = None,
    wait: Wait = True,
) -> None:
    """Search the chain again for the built-in wallet's transactions. A restart resumes it."""
    node.rescan(from_height=from_height)
    if not wait:
        typer.echo("rescan begun; `lnnode wallet` shows its progress")
        return
    follow_rescan(node)
    seen = node.wallet()
    typer.echo(
        f"the wallet has {seen['confirmed_sat']:,} sat, and {seen['unconfirmed_sat']:,} sat unconfirmed"
    )


def follow_rescan(node: CommandClient) -> None:
    """Until none runs."""
    is_terminal, shown = sys.stdout.isatty(), None
    while (running := node.walletstatus()["rescan"]) is not None:
        step = running["percent"] // LINE_EVERY_PERCENT
        if is_terminal:
            typer.echo(f"\r\x1b[Krescan: {rescan_text(running)}", nl=False)
        elif (step, running["failure"]) != shown:
            typer.echo(f"rescan: {rescan_text(running)}")
        shown = step, running["failure"]
        time.sleep(POLL_S)
    typer.echo("\r\x1b[K" * is_terminal + "rescan: complete")


def migrate_wallet(
    node: CommandClient,
    sat_per_vbyte: SatPerVbyte = None,
    wait: Wait = True,
    finish: Annotated[
        bool,
        typer.Option("--finish", help="Stop sweeping bitcoind's wallet, once nothing needs it any more."),
    ] = False,
    yes: Yes = False,
) -> None:
    """Move the node and its coins from bitcoind's wallet to the built-in one. Channels stay open. Safe to repeat."""
    if finish:
        node.finishmigration()
        typer.echo(
            "bitcoind's wallet is no longer used; keep its backup, in case somebody pays an old address"
        )
        return
    status = node.walletstatus()
    if status["migration"] is None and status["kind"] == "bitcoind":
        sat = sum(each["sat"] for each in node.coins())
        confirm_spending(
            f'Send all of bitcoind\'s wallet "{status["name"]}" ({sat:,} sat), and whatever it receives later, to '
            "the wallet of this node's recovery words?",
            yes=yes,
        )
    migration, shown = cast(MigrationInfo, node.migratewallet(feerate_per_kw=given_per_kw(sat_per_vbyte))), ""
    while True:
        if (text := migration_text(migration)) != shown:
            typer.echo(shown := text)
        if not wait or migration["state"] == "watching":
            break
        time.sleep(POLL_S)
        if (latest := node.walletstatus()["migration"]) is None:
            return  # somebody has finished it
        migration = latest
    typer.echo("\n".join(_afterwards(migration)))


def _afterwards(migration: MigrationInfo) -> Iterator[str]:
    yield "The recovery words now protect these coins; if you have not written them down, run `lnnode words`."
    if migration["state"] == "watching" and migration["left_sat"]:
        yield f"{migration['left_sat']:,} sat stay in bitcoind's wallet for now: they are leased, or not worth their fee."
    for each in migration["needed_by"]:
        yield f"Keep bitcoind's wallet and its backup: {each}."
    yield "Once no old deposit address is in use, `lnnode migrate-wallet --finish` lets go of bitcoind's wallet."
