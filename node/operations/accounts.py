"""Builds the account statement: every change of the wallet and channel balances, as one list."""

from collections.abc import Callable, Iterator
from functools import partial
from typing import NamedTuple, TypeVar

from node.access.command_client import CommandClient
from node.operations.custom_records import purpose
from node.schema.accounting import DayTotals, LedgerEntry, LedgerInfo

T = TypeVar("T")

PAGE = 5_000  # entries asked for at once
US_PER_S = 1_000_000  # no entry's number is below its time in microseconds since 1970
DAY_S = 86_400
LEDGER_ANSWER_S = 600.0  # it reads every transaction of the wallet


class StatementRow(NamedTuple):
    """One balance change. Income is positive, and spending is negative and includes its fee."""

    time_s: float
    what: str
    description: str = ""
    channels_msat: int = 0
    wallet_msat: int = 0
    fee_msat: int = 0
    payment_hash: str = ""
    counterparty: str = ""
    txid: str = ""
    channel_id: str = ""

    @property
    def msat(self) -> int:
        return self.wallet_msat + self.channels_msat


class StatementPeriod(NamedTuple):
    start_s: float
    end_s: float  # the first moment after it

    def holds(self, time_s: float) -> bool:
        return self.start_s <= time_s < self.end_s


def activity(node: CommandClient, period: StatementPeriod, *, each_forward: bool) -> list[StatementRow]:
    """The rows of this period, oldest first."""
    ledger = node.within(LEDGER_ANSWER_S).ledger()
    rows = _rows(node, ledger, period, _number(period.start_s), each_forward=each_forward)
    return _in_order([row for row in rows if period.holds(row.time_s)])


def statement(
    node: CommandClient, period: StatementPeriod, now_s: float, *, each_forward: bool
) -> list[StatementRow]:
    """As `activity`, after an opening balance, so that the rows add up to what the node owned at the period's end."""
    ledger = node.within(LEDGER_ANSWER_S).ledger()
    listed, wallet_msat, channels_msat = [], 0, 0
    for row in _reconcile(_rows(node, ledger, period, 0, each_forward=each_forward), ledger, now_s):
        if period.holds(row.time_s):
            listed.append(row)
        elif row.time_s < period.start_s:
            wallet_msat += row.wallet_msat
            channels_msat += row.channels_msat
    opening = StatementRow(
        period.start_s, "opening balance", "the sum of all earlier rows", channels_msat, wallet_msat
    )
    return [opening] * bool(wallet_msat or channels_msat) + _in_order(listed)


def _reconcile(rows: Iterator[StatementRow], ledger: LedgerInfo, now_s: float) -> Iterator[StatementRow]:
    """Append an adjustment row for any channel balance that no record explains, so that it is never hidden."""
    unexplained_msat = ledger["channels_msat"]
    for row in rows:
        unexplained_msat -= row.channels_msat
        yield row
    if not unexplained_msat:
        return
    if ledger["has_unknown_pushes"]:
        first_s = min((each["time_s"] for each in ledger["entries"] if each["what"] == "open"), default=now_s)
        yield StatementRow(
            first_s,
            "adjustment",
            "pushes and forwards that an older release did not record",
            unexplained_msat,
        )
    else:
        yield StatementRow(
            now_s, "adjustment", "a change of channel balances that no record explains", unexplained_msat
        )


def _rows(
    node: CommandClient, ledger: LedgerInfo, period: StatementPeriod, after: int, *, each_forward: bool
) -> Iterator[StatementRow]:
    """All rows, except the payments and invoices numbered up to `after`."""
    yield from map(_on_chain, ledger["entries"])
    yield from _payments(node, after, ledger["number"])
    for each in ledger["stranded"]:
        text = "; ".join(filter(None, (purpose(each), "its on-chain claim is pending")))
        amount_msat = each["received_msat"] + each["stranded_msat"]
        yield StatementRow(
            each["created_s"], "received", text, amount_msat, payment_hash=each["payment_hash"]
        )
    if each_forward:
        yield from _forwards(node, period, ledger["number"])
    yield from _days(ledger["days"], period, each_forward=each_forward)


def _forwards(node: CommandClient, period: StatementPeriod, before: int) -> Iterator[StatementRow]:
    for each in _pages(node.forwards, lambda each: each["number"], _number(period.start_s), before):
        if period.holds(each["ended_s"]):
            channels = f"{each['in_channel']} to {each['out_channel']}"
            yield StatementRow(
                each["ended_s"], "forward", "routing fee", each["fee_msat"], counterparty=channels
            )


def _days(days: list[DayTotals], period: StatementPeriod, *, each_forward: bool) -> Iterator[StatementRow]:
    for each in days:
        end_s = (each["day"] + 1) * DAY_S - 1
        if each["forwarded"] and not (each_forward and period.holds(end_s)):
            count = "1 forward" if each["forwarded"] == 1 else f"{each['forwarded']} forwards"
            yield StatementRow(end_s, "forwards", count, each["forward_fees_msat"])
        if each["lost_sat"]:
            text = "forwards that were claimed downstream after they were failed upstream"
            yield StatementRow(end_s, "lost", text, -each["lost_sat"] * 1_000)


def _on_chain(entry: LedgerEntry) -> StatementRow:
    return StatementRow(
        entry["time_s"],
        entry["what"],
        entry["description"] + ("" if entry["block_height"] else " (unconfirmed)"),
        entry["channels_msat"],
        entry["wallet_msat"],
        entry["fee_msat"],
        counterparty=entry["address"] or " ".join(entry["node_ids"]),
        txid=entry["txid"],
        channel_id=" ".join(entry["channel_ids"]),
    )


def _payments(node: CommandClient, after: int, before: int) -> Iterator[StatementRow]:
    circular = set[str]()
    for each in _pages(node.payments, lambda each: each["number"], after, before):
        if each["status"] != "settled":
            continue
        if each["to_ourselves"]:
            circular.add(each["payment_hash"])
        what, left_msat = ("rebalanced", 0) if each["to_ourselves"] else ("sent", each["amount_msat"])
        yield StatementRow(
            each["ended_s"] or each["begun_s"] or each["number"] / US_PER_S,
            what,
            purpose(each),
            -left_msat - each["fee_msat"],
            fee_msat=each["fee_msat"],
            payment_hash=each["payment_hash"],
            counterparty=each["destination"],
        )
    settled = partial(node.invoices, state="settled")
    for paid in _pages(settled, lambda each: each["paid_number"], after, before):
        if paid["payment_hash"] not in circular:  # paying our own invoice is no income
            what = "keysend" if paid["keysend"] else "received"
            yield StatementRow(
                paid["received_s"],
                what,
                purpose(paid),
                paid["received_msat"],
                payment_hash=paid["payment_hash"],
            )


def _pages(read: Callable[..., list[T]], number: Callable[[T], int], after: int, before: int) -> Iterator[T]:
    while page := read(after=after, before=before, count=PAGE):
        yield from page
        after = number(page[-1])


def _number(time_s: float) -> int:
    """An entry number below that of every entry from this time on."""
    return max(0, int(time_s) * US_PER_S - 1)


def _in_order(rows: list[StatementRow]) -> list[StatementRow]:
    return sorted(rows, key=lambda row: row.time_s)
