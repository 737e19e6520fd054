"""The `lnnode` maintenance commands: alarms, waits, force closes, fee bumps, pending HTLCs and backups."""

from pathlib import Path
from typing import Annotated

import typer

from node.access.command_client import CommandClient
from node.config.loading import load_backend
from node.errors import ErrorCode, Refused
from node.inputs.text import printable
from node.operations.aliases import Aliases
from node.operations.daily import (
    AsJson,
    ChannelName,
    channel_name,
    find_channel,
    format_sat,
    per_kw,
    print_json,
    print_table,
)
from node.operations.node_options import with_node_options
from node.schema.closing import ForceCloseInfo
from node.schema.status import AlarmInfo

COPY_TIMEOUT_S = 3_600.0  # a large database on a slow disk


def register(app: typer.Typer) -> None:
    for command in (alarms, waits, closes, bump, htlcs, backup):
        app.command(rich_help_panel="Monitoring and maintenance")(with_node_options(command))


def alarms(node: CommandClient, as_json: AsJson = False) -> None:
    """List conditions that need attention. Exits with 1 if one is urgent."""
    seen = _alarms_of(node)
    if as_json:
        print_json(seen)
    elif not seen:
        typer.echo("no alarms")
    else:
        for each in seen:
            typer.secho(printable(each["text"]), fg="red" if each["urgent"] else "yellow")
            code = f" [{each['code']}]" if "code" in each else ""
            typer.echo(printable(f"    {each['remedy']}{code}"))
    if any(each["urgent"] for each in seen):
        raise typer.Exit(1)


def _alarms_of(node: CommandClient) -> list[AlarmInfo]:
    """A backend exits on a full disk and after a long outage of its database; then its host shows the cause."""
    from node.doctor.alarms import ANSWER_S, host_alarms  # noqa: PLC0415 - only here

    try:
        return node.within(ANSWER_S).alarms()
    except Refused as error:
        is_down = error.error_code is not ErrorCode.UNAUTHORIZED
        causes = host_alarms(load_backend(node.config)) if node.config and is_down else []
        if not any(alarm.urgent for alarm in causes):
            raise
    return [alarm.info for alarm in causes]


def waits(
    node: CommandClient,
    overdue: Annotated[bool, typer.Option("--overdue", help="Show only what has an alarm.")] = False,
    as_json: AsJson = False,
) -> None:
    """List the channels, payments, orders, dials and syncs that are waiting for somebody else."""
    seen = node.waits(overdue=overdue)
    if as_json:
        print_json(seen)
        return
    print_table(
        ("what", "id", "for", "alarm", "status"),
        (
            (
                each["subject"],
                each["id"][:16] or "-",
                each["waited"],
                "yes" if each["overdue"] else "no",
                printable(each["status"]),
            )
            for each in seen
        ),
        "nothing is overdue" if overdue else "nothing is waiting",
    )


def closes(node: CommandClient, as_json: AsJson = False) -> None:
    """List force closes with their unswept outputs and deadlines."""
    seen = node.closes(mempool=True)["closes"]
    if as_json:
        print_json(seen)
        return
    aliases = Aliases(node, (close["node_id"] for close in seen))
    print_table(
        ("channel", "peer", "output", "sat", "deadline", "state"),
        (row for close in seen for row in _claims(close, aliases)),
        "none",
        aside=("peer", "state"),
    )


def _claims(close: ForceCloseInfo, aliases: Aliases) -> list[tuple[str, ...]]:
    names = channel_name(close), aliases.node(close["node_id"])
    claims = [(each["what"], each["sat"], each["deadline_height"], each["state"]) for each in close["claims"]]
    claims += [(each["what"], each["sat"], None, each["state"]) for each in close["expected"]]
    if not claims and close["commitment"] is None:
        return [(*names, "unknown", "", "", "waits for the peer's force close")]
    if not claims:
        depth = f"{close['depth']} confirmations" if close["depth"] else "commitment unconfirmed"
        return [(*names, "nothing to sweep", "", "", depth)]
    return [
        (*names, what.replace("_", " "), f"{sat:,}", str(deadline or "-"), state)
        for what, sat, deadline, state in claims
    ]


def bump(
    node: CommandClient,
    channel: ChannelName,
    sat_per_vbyte: Annotated[float, typer.Argument(min=1, help="Minimum feerate in sat/vB.")],
) -> None:
    """Raise the feerate of a force close: CPFP the unconfirmed commitment and RBF its sweeps."""
    found = find_channel(node.channels(), channel)
    node.bump(channel_id=found["channel_id"], feerate_per_kw=per_kw(sat_per_vbyte))
    typer.echo("the close pays that feerate from now on, within its caps; `lnnode closes` shows the progress")


def htlcs(
    node: CommandClient,
    payment_hash: Annotated[str, typer.Argument(help="Show only the HTLCs of this payment.")] = "",
    as_json: AsJson = False,
) -> None:
    """List pending HTLCs and what each is waiting for."""
    seen = node.htlcs(payment_hash=payment_hash)["htlcs"]
    if as_json:
        print_json(seen)
        return
    aliases = Aliases(node, (htlc["node_id"] for htlc in seen))
    print_table(
        ("payment", "peer", "direction", "sat", "blocks left", "waits for"),
        (
            (
                each["payment_hash"][:16],
                aliases.node(each["node_id"]),
                each["direction"],
                format_sat(each["amount_msat"]),
                str(each["blocks_left"]),
                each["waits_for"] or "-",
            )
            for each in seen
        ),
        "no pending HTLCs",
    )


def backup(
    node: CommandClient,
    places: Annotated[
        list[Path],
        typer.Argument(
            metavar="[CONFIG] TARGET",
            help="TARGET is a new file on the backend's host. With CONFIG, the backend need not be running.",
        ),
    ],
) -> None:
    """Copy the SQLite database. Read docs/operate/backup-recovery.md before restoring a copy."""
    *configs, target = places
    if len(configs) > 1:
        raise Refused(f"expected [CONFIG] TARGET, got {len(places)} paths")
    if configs:
        from node.backend.store.backup import take  # noqa: PLC0415 - loads the database's library

        typer.echo(take(load_backend(configs[0]), target.absolute()))
        return
    made = node.within(COPY_TIMEOUT_S).backup(target=str(target.absolute()))
    typer.echo(f"{made['target']}, {made['duration_ms'] / 1_000:.1f} s")
