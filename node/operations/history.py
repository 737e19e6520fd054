"""What was earned, forwarded, sent and received: tables for people, CSV for whoever keeps the accounts."""

import csv
import sys
from collections.abc import Iterator
from datetime import UTC, date, datetime, timedelta
from typing import Annotated, Any, TextIO

import typer

from node.errors import Refused
from node.operations.asking import Node, asks
from node.operations.daily import SHOWN, AsJson, Count, print_json, print_table, shown_sat

PAGE = 5_000  # entries asked for at once
US_PER_S = 1_000_000  # the numbers of entries are microseconds since 1970
MONTH_DAYS = 30

Since = Annotated[
    datetime | None, typer.Option(formats=["%Y-%m-%d"], help="First day (UTC). Default: 30 days back.")
]
Until = Annotated[datetime | None, typer.Option(formats=["%Y-%m-%d"], help="Last day (UTC), inclusive.")]


def register(app: typer.Typer) -> None:
    for command in (forwards, earned, history):
        app.command(rich_help_panel="Accounting")(asks(command))


def forwards(
    node: Node,
    count: Count = SHOWN,
    failed: Annotated[
        bool, typer.Option("--failed", help="List failed forwards and their reasons instead.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """List forwarded payments."""
    seen = node("forwards", failed=failed, count=count)
    if as_json:
        print_json(seen)
        return
    print_table(
        ("ended", "from", "to", "sat", "took", "why" if failed else "fee"),
        (
            (
                _time(each["ended_s"]),
                each["in_channel"] or "-",
                each["out_channel"] or "-",
                shown_sat(each["out_msat"]),
                f"{each['took_ms'] / 1_000:.1f} s",
                each["reason"].replace("_", " ") or shown_sat(each["fee_msat"]),
            )
            for each in reversed(seen)
        ),
        "no forwards",
    )


def earned(
    node: Node,
    since: Since = None,
    until: Until = None,
    as_json: AsJson = False,
) -> None:
    """Show routing income and payment fees per day."""
    first, last = _span(since, until)
    seen = [each for each in node("days") if first <= date.fromisoformat(each["date"]) <= last]
    if as_json:
        print_json(seen)
        return
    columns = (
        *("forwarded", "forwarded_msat", "forward_fees_msat", "rebalance_fees_msat"),
        *("sent", "sent_fees_msat", "received"),
    )
    total = {name: sum(each[name] for each in seen) for name in columns}
    print_table(
        ("day", "forwards", "volume", "earned", "rebalance fees", "sent", "fees paid", "received"),
        (
            (
                each["date"],
                f"{each['forwarded']:,}",
                shown_sat(each["forwarded_msat"]),
                shown_sat(each["forward_fees_msat"]),
                shown_sat(each["rebalance_fees_msat"]),
                f"{each['sent']:,}",
                shown_sat(each["sent_fees_msat"]),
                f"{each['received']:,}",
            )
            for each in (*seen, {"date": "total", **total})
        ),
        "",
    )


def history(
    node: Node,
    as_csv: Annotated[bool, typer.Option("--csv", help="Print CSV.")] = False,
    since: Since = None,
    until: Until = None,
    each_forward: Annotated[
        bool, typer.Option("--each-forward", help="Print one line per forward instead of one per day.")
    ] = False,
) -> None:
    """List payments sent, payments received and routing income, oldest first."""
    first, last = _span(since, until)
    entries = sorted(_entries(node, first, last, each_forward=each_forward), key=lambda entry: entry[0])
    columns = ("time", "what", "sat", "fee_sat", "payment_hash", "with", "description")
    if as_csv:
        _write(sys.stdout, columns, entries)
        return
    rows = (
        (when, what, sat, fee, key[:16], who[:16], text) for when, what, sat, fee, key, who, text in entries
    )
    print_table(("time", "what", "sat", "fee", "payment", "with", "for"), rows, "nothing in this period")


Entry = tuple[str, str, str, str, str, str, str]


def _entries(node: Node, first: date, last: date, *, each_forward: bool) -> Iterator[Entry]:
    """What came in is positive, what went out negative, with its fee within."""
    for each in _pages(node, "payments", first, last):
        if each["status"] == "settled":
            what, left_msat = ("rebalanced", 0) if each["to_ourselves"] else ("sent", each["amount_msat"])
            spent = -(left_msat + each["fee_msat"])
            names = each["payment_hash"], each["destination"], ""
            yield _time(each["number"] / US_PER_S), what, _plain(spent), _plain(each["fee_msat"]), *names
    for each in _pages(node, "invoices", first, last, number="paid_number", state="settled"):
        what, names = (
            "keysend" if each["keysend"] else "received",
            (each["payment_hash"], "", each["description"]),
        )
        yield _time(each["received_s"]), what, _plain(each["received_msat"]), "0", *names
    if each_forward:
        for each in _pages(node, "forwards", first, last):
            channels = f"{each['in_channel']} to {each['out_channel']}"
            yield _time(each["ended_s"]), "forward", _plain(each["fee_msat"]), "0", "", channels, ""
        return
    for each in node("days"):
        if each["forwarded"] and first <= date.fromisoformat(each["date"]) <= last:
            count = f"{each['forwarded']} forwards"
            yield (
                f"{each['date']} 23:59:59",
                "forwards",
                _plain(each["forward_fees_msat"]),
                "0",
                "",
                "",
                count,
            )


def _pages(
    node: Node, call: str, first: date, last: date, *, number: str = "number", **arguments: Any
) -> Iterator[dict[str, Any]]:
    """All entries of these days, a page at a time."""
    after, before = _number(first) - 1, _number(last + timedelta(days=1))
    while page := node(call, after=after, before=before, count=PAGE, **arguments):
        yield from page
        after = page[-1][number]


def _span(since: datetime | None, until: datetime | None) -> tuple[date, date]:
    """First and last day. Raises Refused."""
    last = until.date() if until else datetime.now(UTC).date()
    first = since.date() if since else last - timedelta(days=MONTH_DAYS)
    if first > last:
        raise Refused(f"--since {first} is after {last}")
    return first, last


def _number(day: date) -> int:
    return int(datetime(day.year, day.month, day.day, tzinfo=UTC).timestamp()) * US_PER_S


def _time(seconds: float) -> str:
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%d %H:%M:%S")


def _plain(msat: int) -> str:
    """Satoshis as programs read them, exactly."""
    sign, whole = "-" if msat < 0 else "", abs(msat)
    return f"{sign}{whole // 1_000}" + (f".{whole % 1_000:03}" if whole % 1_000 else "")


def _write(out: TextIO, columns: tuple[str, ...], entries: list[Entry]) -> None:
    writer = csv.writer(out)
    writer.writerow(columns)
    writer.writerows(map(_harmless, entries))


def _harmless(entry: Entry) -> tuple[str, ...]:
    """What others wrote must not become a formula in a spreadsheet."""
    *ours, text = entry
    return *ours, f"'{text}" if text[:1] in ("=", "+", "-", "@", "\t", "\r") else text
