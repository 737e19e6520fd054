"""The verdict in the terminal: what held, what did not and what it was instead, and the line that reproduces it."""

import re

from rich.console import Group, RenderableType
from rich.padding import Padding
from rich.table import Table
from rich.text import Text

from lnsim.metrics.recorder import failures
from lnsim.report.parts import COLUMNS, earnings, tally
from lnsim.report.parts import parts as by_name
from lnsim.report.quantity import seconds, told
from lnsim.report.result import Check, RunResult

COMPARED = re.compile(r"[<>=]")  # an expectation, unlike an invariant, compares a figure
GOOD, BAD, ODD, DIM = "green", "red", "yellow", "bright_black"
MAX_REASONS = 5  # a verdict is one screen
GENERATOR = "generator.machine_share.mean"


def render(result: RunResult) -> RenderableType:
    parts: list[RenderableType] = [Text(), _headline(result), Text(result.claim, DIM), Text()]
    checks = Table.grid(padding=(0, 2))
    checks.add_column(width=1)
    checks.add_column(overflow="fold")
    checks.add_column(overflow="fold")
    for check in result.expectations:
        checks.add_row(*_row(check))
    for check in (each for each in result.invariants if not each.holds):
        checks.add_row(*_row(check))
    if checks.row_count:
        parts.append(checks)
    parts += [_invariants(result.invariants)] if result.invariants else []
    parts += [Text(f"! {complaint}", BAD) for complaint in result.complaints]
    parts += [Text(f"! {warning}", ODD) for warning in result.warnings]
    parts += [Text(f"   {counts}", DIM)] if (counts := tally(result)) else []
    parts += [Text(f"   {earned}", DIM)] if (earned := earnings(result.metrics)) else []
    parts += _parts(result)
    parts += _failures(result)
    parts += _generator(result)
    parts += [Text(), Text.assemble(("reproduce  ", DIM), result.command), Text()]
    return Padding(Group(*parts), (0, 2))


def _headline(result: RunResult) -> Text:
    word, style = ("passed", GOOD) if result.holds else ("failed", BAD)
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
    if held == len(checks) == 1:  # that no process is left
        return Text("   the run ended early, so the invariants were not checked", DIM)
    if held == len(checks):
        return Text.assemble(("✓", GOOD), f"  {held} invariants hold: nothing was lost")
    return Text.assemble(
        ("✗", BAD), (f"  {len(checks) - held} of {len(checks)} invariants are broken", "bold")
    )


def _parts(result: RunResult) -> list[RenderableType]:
    rows = list(by_name(result))
    if not rows:
        return []
    table = Table("payments", "when", *COLUMNS, box=None, pad_edge=False, header_style=DIM)
    for row in rows:
        table.add_row(*row)
    return [Text(), table]


def _failures(result: RunResult) -> list[RenderableType]:
    found = list(failures(result.metrics).items())
    lines = [Text(f"{count:>6,.0f}  {reason}", DIM) for reason, count in found[:MAX_REASONS]]
    if len(found) > MAX_REASONS:
        lines.append(Text(f"        and {len(found) - MAX_REASONS} more reasons: --report DIR", DIM))
    return [Text(), Text("failed payments by reason", DIM), *lines] if lines else []


def _generator(result: RunResult) -> list[Text]:
    """What the measuring itself took, wherever that is known."""
    share = result.metrics.get(GENERATOR)
    return [] if share is None else [Text(f"   the load generator took {share:.0%} of this machine", DIM)]


def found(check: Check) -> str:
    """What the run had where the check looked. An expectation's text begins with its metric, which has the unit."""
    if check.value is None:
        return "" if check.holds or not COMPARED.search(check.text) else "not measured"
    if isinstance(check.value, str):
        return check.value
    return told(check.text.split()[0] if check.text else "", check.value)
