"""Prints a run's verdict: the checks that passed and failed, and the command that reproduces the run."""

import re
from collections import Counter

from rich.console import Group, RenderableType
from rich.padding import Padding
from rich.table import Table
from rich.text import Text

from lnsim.metrics.recorder import failures
from lnsim.report.breakdowns import COLUMNS
from lnsim.report.breakdowns import parts as by_name
from lnsim.report.quantity import format_metric, seconds
from lnsim.report.result import CONSERVED, PASSED, RUNNING_NODES, Check, RunResult
from lnsim.report.summary import LATENCY_COLUMNS, facts, latencies
from node.inputs.text import printable

COMPARED = re.compile(r"[<>=]")  # an expectation, unlike an invariant, compares a figure
GOOD, BAD, ODD, DIM = "green", "red", "yellow", "bright_black"
MAX_REASONS = 5  # a verdict is one screen


def render(result: RunResult) -> RenderableType:
    parts: list[RenderableType] = [Text(), _headline(result), Text(result.claim, DIM), Text()]
    checks = Table.grid(padding=(0, 2))
    checks.add_column(width=1)
    checks.add_column(overflow="fold")
    checks.add_column(overflow="fold")
    for check in result.expectations:
        checks.add_row(*_row(check))
    are_ours = result.mode != RUNNING_NODES  # whose balances are known
    for check in (each for each in result.invariants if not (each.holds and are_ours)):
        checks.add_row(*_row(check))
    if checks.row_count:
        parts.append(checks)
    parts += [_invariants(result.invariants)] if result.invariants and are_ours else []
    reasons = Counter(result.not_checked.values())
    parts += [Text(f"-  {count} not checked: {printable(why)}", DIM) for why, count in reasons.items()]
    parts += [Text(f"! {violation}", BAD) for violation in result.complaints]
    parts += [Text(f"! {warning}", ODD) for warning in result.warnings]
    parts += _facts(result)
    parts += _table(("latency", *LATENCY_COLUMNS), latencies(result))
    parts += _table(("payments", "when", *COLUMNS), list(by_name(result)))
    parts += _failures(result)
    # Printed with crop=False, the command stays one line in any terminal, so that it can be copied.
    command = Text.assemble(("  reproduce  ", DIM), result.command, no_wrap=True, overflow="ignore")
    return Group(Padding(Group(*parts), (0, 2)), Text(), command, Text())


def _headline(result: RunResult) -> Text:
    word, style = result.verdict, GOOD if result.verdict == PASSED else ODD if result.holds else BAD
    took = f"{result.mode}, seed {result.seed}, {seconds(result.duration_s)}"
    if result.mode == "world":
        took += f" in {seconds(result.wall_s)}"
    return Text.assemble(
        ("● ", style), (result.name, "bold"), " ", (word, f"bold {style}"), (f"   {took}", DIM)
    )


def _row(check: Check) -> tuple[Text, Text, Text]:
    style = GOOD if check.holds else BAD
    return (
        Text("✓" if check.holds else "✗", style),
        Text(check.text, "" if check.holds else "bold"),
        Text(found(check), DIM if check.holds else style),
    )


def _invariants(checks: list[Check]) -> Text:
    held = sum(check.holds for check in checks)
    if held == len(checks):
        lost = (f": nothing was lost {found(check)}".rstrip() for check in checks if check.text == CONSERVED)
        words = "1 invariant holds" if held == 1 else f"{held} invariants hold"
        return Text.assemble(("✓", GOOD), f"  {words}{next(lost, '')}")
    return Text.assemble(
        ("✗", BAD), (f"  {len(checks) - held} of {len(checks)} invariants are broken", "bold")
    )


def _facts(result: RunResult) -> list[RenderableType]:
    table = Table.grid(padding=(0, 2))
    table.add_column(style=DIM, no_wrap=True)
    table.add_column(overflow="fold")
    for label, text in facts(result):
        table.add_row(label, Text(text.replace(" started (", " started\n(")))
    return [Text(), table] if table.row_count else []


def _table(head: tuple[str, ...], rows: list[tuple[str, ...]]) -> list[RenderableType]:
    table = Table(box=None, pad_edge=False, header_style=DIM, padding=(0, 0, 0, 2 if len(head) < 9 else 1))
    table.add_column(head[0], overflow="fold")
    for name in head[1:]:
        table.add_column(name, justify="right", overflow="fold")
    for row in rows:
        table.add_row(*map(Text, row))
    return [Text(), table] if rows else []


def _failures(result: RunResult) -> list[RenderableType]:
    found = list(failures(result.metrics).items())
    lines = [Text(f"{count:>6,.0f}  {printable(reason)}") for reason, count in found[:MAX_REASONS]]
    if len(found) > MAX_REASONS:
        lines.append(Text(f"        and {len(found) - MAX_REASONS} more reasons: --report DIR", DIM))
    return [Text(), Text("failed payments by reason", DIM), *lines] if lines else []


def found(check: Check) -> str:
    """A check's measured value, formatted.

    An expectation's text begins with its metric, which has the unit.
    """
    if check.value is None:
        return "" if check.holds or not COMPARED.search(check.text) else "not measured"
    if isinstance(check.value, str):
        return check.value
    return format_metric(check.text.split()[0] if check.text else "", check.value)
