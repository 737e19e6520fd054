"""`lnnode forwards`, `earned` and `history`: accounting reports, as tables or CSV."""

import csv
import math
import re
import sys
from collections.abc import Callable, Iterable
from datetime import UTC, date, datetime
from typing import Annotated, TextIO

import typer

from node.access.command_client import CommandClient
from node.errors import Refused
from node.inputs.text import csv_cell
from node.operations.accounts import DAY_S, StatementPeriod, StatementRow, activity, statement
from node.operations.aliases import Aliases
from node.operations.daily import SHOWN, AsJson, Count, format_sat, print_json, print_table
from node.operations.node_options import with_node_options
from node.schema.accounting import DayTotals

MONTH_DAYS = 30
NODE_ID = re.compile(r"\b[0-9a-f]{66}\b")
SHORT_CHANNEL_ID = re.compile(r"\b\d+x\d+x\d+\b")
EITHER_ID = re.compile(f"({NODE_ID.pattern})|{SHORT_CHANNEL_ID.pattern}")
CSV_COLUMNS = (
    *("time", "what", "sat", "fee_sat", "payment_hash", "with", "description"),
    *("wallet_sat", "channels_sat", "txid", "channel_id"),
)
EARNED: dict[str, Callable[[int], str]] = {  # the columns of `earned`, each with its format
    "forwards": "{:,}".format,
    "volume": format_sat,
    "earned": format_sat,
    "rebalance fees": format_sat,
    "sent": "{:,}".format,
    "fees paid": format_sat,
    "received": "{:,}".format,
}

Since = Annotated[
    datetime | None, typer.Option(formats=["%Y-%m-%d"], help="First day (UTC). Default: 30 days back.")
]
Until = Annotated[datetime | None, typer.Option(formats=["%Y-%m-%d"], help="Last day (UTC), inclusive.")]


def register(app: typer.Typer) -> None:
    for command in (forwards, earned, history):
        app.command(rich_help_panel="Accounting")(with_node_options(command))


def forwards(
    node: CommandClient,
    count: Count = SHOWN,
    failed: Annotated[
        bool, typer.Option("--failed", help="List failed forwards and their reasons instead.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """List forwarded payments."""
    seen = node.forwards(failed=failed, count=count)
    if as_json:
        print_json(seen)
        return
    ends = (end for forward in seen for end in (forward["in_channel"], forward["out_channel"]))
    aliases = Aliases(node, short_channel_ids=ends)
    print_table(
        ("ended", "from", "to", "sat", "took", "why" if failed else "fee"),
        (
            (
                _time(each["ended_s"]),
                aliases.channel(each["in_channel"]),
                aliases.channel(each["out_channel"]),
                format_sat(each["out_msat"]),
                f"{each['took_ms'] / 1_000:.1f} s",
                each["reason"].replace("_", " ") or format_sat(each["fee_msat"]),
            )
            for each in reversed(seen)
        ),
        "no forwards",
        aside=("took", "why") if failed else ("took",),
    )


def earned(
    node: CommandClient,
    since: Since = None,
    until: Until = None,
    as_json: AsJson = False,
) -> None:
    """Show routing income and payment fees per day."""
    first, last = _span(since, until)
    seen = [each for each in node.days() if first <= date.fromisoformat(each["date"]) <= last]
    if as_json:
        print_json(seen)
        return
    figures = {each["date"]: _figures(each) for each in seen}
    figures["total"] = tuple(sum(day[column] for day in figures.values()) for column in range(len(EARNED)))
    print_table(
        ("day", *EARNED),
        (
            (day, *(show(value) for show, value in zip(EARNED.values(), values, strict=True)))
            for day, values in figures.items()
        ),
        "",
        aside=("received", "sent"),
    )


def _figures(day: DayTotals) -> tuple[int, ...]:
    """In the order of EARNED."""
    return (
        *(day["forwarded"], day["forwarded_msat"], day["forward_fees_msat"], day["rebalance_fees_msat"]),
        *(day["sent"], day["sent_fees_msat"], day["received"]),
    )


def history(
    node: CommandClient,
    as_csv: Annotated[bool, typer.Option("--csv", help="Print CSV.")] = False,
    since: Since = None,
    until: Until = None,
    each_forward: Annotated[
        bool, typer.Option("--each-forward", help="Print one line per forward instead of one per day.")
    ] = False,
) -> None:
    """List payments, routing income and on-chain transactions with their fees, oldest first.

    The CSV begins with an opening balance, and its `sat` column adds up to the wallet plus the channels.
    """
    first, last = _span(since, until)
    # without --until, also what a clock that was ahead has dated in the future
    period = StatementPeriod(_start_s(first), _start_s(last) + DAY_S if until else math.inf)
    if as_csv:
        now_s = datetime.now(UTC).timestamp()
        write_csv(sys.stdout, statement(node, period, now_s, each_forward=each_forward))
        return
    rows = activity(node, period, each_forward=each_forward)
    parties = " ".join({row.counterparty for row in rows})
    aliases = Aliases(node, NODE_ID.findall(parties), SHORT_CHANNEL_ID.findall(parties))
    print_table(
        ("time", "what", "sat", "fee", "payment or txid", "with", "for"),
        (
            (
                _time(row.time_s),
                row.what,
                format_sat(row.msat),
                format_sat(row.fee_msat),
                (row.payment_hash or row.txid)[:16],
                EITHER_ID.sub(
                    lambda m: aliases.node(m[0]) if m[1] else aliases.channel(m[0]), row.counterparty
                ),
                row.description,
            )
            for row in rows
        ),
        "nothing in this period",
        aside=("with", "for"),
    )


def write_csv(out: TextIO, rows: Iterable[StatementRow]) -> None:
    writer = csv.writer(out)
    writer.writerow(CSV_COLUMNS)
    for row in rows:
        writer.writerow(
            (
                *(_time(row.time_s), row.what, _plain(row.msat), _plain(row.fee_msat)),
                *(row.payment_hash, row.counterparty, csv_cell(row.description)),
                *(_plain(row.wallet_msat), _plain(row.channels_msat), row.txid, row.channel_id),
            )
        )


def _span(since: datetime | None, until: datetime | None) -> tuple[date, date]:
    """First and last day. Raises Refused."""
    last = until.date() if until else datetime.now(UTC).date()
    first = since.date() if since else date.fromordinal(max(1, last.toordinal() - MONTH_DAYS))
    if first > last:
        raise Refused(f"--since {first} is after {last}")
    return first, last


def _start_s(day: date) -> int:
    return (day - date(1970, 1, 1)).days * DAY_S


def _time(seconds: float) -> str:
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%d %H:%M:%S")


def _plain(msat: int) -> str:
    """Satoshis as programs read them, exactly."""
    sign, whole = "-" if msat < 0 else "", abs(msat)
    return f"{sign}{whole // 1_000}" + (f".{whole % 1_000:03}" if whole % 1_000 else "")
