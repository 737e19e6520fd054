"""`lnnode profit`: what each channel has earned and cost in a period, as a table or CSV."""

import csv
import sys
from collections.abc import Iterator, Mapping
from datetime import UTC, date, datetime, timedelta
from typing import Annotated, TextIO

import typer

from node.access.command_client import CommandClient
from node.errors import Invalid
from node.inputs.durations import seconds
from node.inputs.text import csv_cell, printable, quoted
from node.operations.accounts import DAY_S, LEDGER_ANSWER_S
from node.operations.aliases import peer_label
from node.operations.daily import AsJson, channel_name, format_sat, print_json, print_table
from node.operations.history import MONTH_DAYS
from node.operations.node_options import with_node_options
from node.operations.uptime import uptime_text
from node.schema.profit import ChannelProfit, ProfitFigures, ProfitReport

COLUMNS = (
    *("channel", "peer", "uptime", "in", "out", "earned", "on-chain", "rebalance", "net"),
    *("yield", "missed", "capital", "state"),
)
LEGEND = (
    "Amounts in sat. in, out: forwards. missed: those that lacked our liquidity.\n"
    "on-chain: fees to open, splice and close. yield: net a year, on our capital."
)
TIME_HELP = "UTC, as 2026-03-01 or 2026-03-01T14:30."
FIRST_FIELDS = ("channel_id", "short_channel_id", "node_id", "peer_alias", "state")


def register(app: typer.Typer) -> None:
    app.command(rich_help_panel="Accounting")(with_node_options(profit))


def profit(
    node: CommandClient,
    since: Annotated[
        str | None,
        typer.Option(metavar="TIME", help=f"Start of the period: {TIME_HELP} Default: 30 days back."),
    ] = None,
    until: Annotated[
        str | None, typer.Option(metavar="TIME", help="End of the period. A date includes that day.")
    ] = None,
    last: Annotated[
        str | None, typer.Option(metavar="DURATION", help="The period up to now: 12h, 7d, or `all`.")
    ] = None,
    as_csv: Annotated[
        bool, typer.Option("--csv", help="Print every field as CSV, with amounts in msat.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Show each channel's uptime, forwards, income, costs and yield, the most profitable first.

    A forward's fee counts for its outgoing channel, and a rebalance for the channel that it fills. The sums agree with
    `history` for the same days.
    """
    if as_csv and as_json:
        raise Invalid("--csv: cannot be combined with --json; give one of them")
    since_s, until_s = _period(since, until, last)
    report = node.within(LEDGER_ANSWER_S).profit(since_s=since_s, until_s=until_s)
    if as_json:
        print_json(report)
        return
    if as_csv:
        _write_csv(sys.stdout, report)
    else:
        _print_report(report)
    for note in _notes(report):
        typer.secho(printable(note), fg="yellow", err=as_csv)


def _period(since: str | None, until: str | None, last: str | None) -> tuple[float, float | None]:
    """Raises Refused."""
    now_s = datetime.now(UTC).timestamp()
    if last is not None:
        if since is not None or until is not None:
            raise Invalid("--last: cannot be combined with --since or --until; leave those out")
        if last != "all" and not seconds(last):
            raise Invalid(f"--last: {quoted(last)} is no time at all; use 12h, 7d or all")
        return 0.0 if last == "all" else max(0.0, now_s - seconds(last)), None
    until_s = None if until is None else _time_s(until, "--until", day_s=DAY_S)
    if since is None:  # whole days, as in `history`
        last_day = (now_s if until_s is None else until_s - 1) // DAY_S
        since_s = max(0.0, (last_day - MONTH_DAYS) * DAY_S)
    else:
        since_s = _time_s(since, "--since", day_s=0)
    if since_s >= (now_s if until_s is None else until_s):
        raise Invalid(
            f"--since: {_time_text(since_s)} UTC is not before {'now' if until is None else '--until'}"
        )
    return since_s, until_s


def _time_s(text: str, option: str, *, day_s: int) -> float:
    """`day_s` is added to a date without a time."""
    try:
        moment = datetime.fromisoformat(text)
        time_s = (moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp()
    except (ValueError, OverflowError) as error:
        raise Invalid(f"{option}: {quoted(text, 40)} is not a time; write it in {TIME_HELP}") from error
    return max(0.0, time_s + (day_s if len(text) <= len(date.min.isoformat()) else 0))


def _time_text(time_s: float) -> str:
    latest = datetime.max.replace(tzinfo=UTC) - timedelta(days=1)
    return f"{datetime.fromtimestamp(min(time_s, latest.timestamp()), UTC):%Y-%m-%d %H:%M}"


def _print_report(report: ProfitReport) -> None:
    start = _time_text(report["since_s"]) + " UTC" if report["since_s"] else "the beginning"
    end = "now" if report["until_s"] is None else _time_text(report["until_s"]) + " UTC"
    rows = [_channel_row(channel) for channel in report["channels"]]
    if any((other := report["unattributed"]).values()):
        rows.append(("unknown", "", "", *_amounts(other), "", f"{other['liquidity_failures']:,}", "", ""))
    if rows:
        total = report["total"]
        missed = f"{total['liquidity_failures']:,}"
        rows.append(("total", "", "", *_amounts(total), _percent(total["yield_ppm"]), missed, "", ""))
    print_table(
        COLUMNS,
        rows,
        f"no channel was open from {start} to {end}",
        aside=("state", "capital", "rebalance", "on-chain", "in"),
    )
    if rows and sys.stdout.isatty():
        typer.secho(f"From {start} to {end}.\n{LEGEND}", dim=True)


def _channel_row(channel: ChannelProfit) -> tuple[str, ...]:
    capital_sat, missed = channel["capital_sat"], channel["liquidity_failures"]
    return (
        channel_name(channel),
        peer_label(channel["node_id"], channel["peer_alias"]),
        uptime_text(channel),
        *_amounts(channel),
        _percent(channel["yield_ppm"]),
        "-" if capital_sat is None and not missed else f"{missed:,}",
        "-" if capital_sat is None else f"{capital_sat:,}",
        "" if channel["state"] == "normal" else channel["state"],
    )


def _amounts(figures: ProfitFigures) -> tuple[str, ...]:
    fees_msat = figures["open_fee_msat"], figures["splice_fee_msat"], figures["close_fee_msat"]
    net_msat = figures["net_msat"]
    return (
        f"{figures['forwards_in']:,}",
        f"{figures['forwards_out']:,}",
        format_sat(figures["earned_msat"]),
        "-" if net_msat is None else format_sat(sum(filter(None, fees_msat))),
        format_sat(figures["rebalance_fee_msat"]),
        "-" if net_msat is None else format_sat(net_msat),
    )


def _percent(ppm: int | None) -> str:
    return "-" if ppm is None else f"{ppm / 10_000:,.2f} %"


def _notes(report: ProfitReport) -> Iterator[str]:
    if (time_s := report["recorded_since_s"]) is not None:
        yield (
            f"Uptime, capital and missed forwards are unknown before {_time_text(time_s)} UTC, when this release first "
            "ran. Yields assume the same capital for the time before."
        )
    if report["ledger_error"]:
        yield f"On-chain fees, net and yield are unknown: {report['ledger_error']}"


def _write_csv(out: TextIO, report: ProfitReport) -> None:
    """An unknown value is an empty cell. What belongs to no channel has a row without a `channel_id`."""
    writer = csv.DictWriter(out, list(dict.fromkeys((*FIRST_FIELDS, *ChannelProfit.__annotations__))))
    writer.writeheader()
    rows: list[Mapping[str, object]] = [*report["channels"]]
    if any(report["unattributed"].values()):
        rows.append(report["unattributed"])
    for row in rows:
        writer.writerow(
            {name: csv_cell(cell) if isinstance(cell, str) else cell for name, cell in row.items()}
        )
