"""Payments by workload and stage: one line for each that has a name."""

from collections.abc import Iterator

from lnsim.report.quantity import seconds, told
from lnsim.report.result import RunResult

COLUMNS = {
    "offered": "offered",
    "dropped": "dropped",
    "started": "attempted",
    "settled": "settled_per_s",
    "succeed": "success_ratio",
    "p50": "p50_s",
    "p99": "p99_s",
}


def tally(result: RunResult) -> str:
    """What became of all the payments offered; empty where there were none."""
    offered, started, dropped, settled, failed, unknown, pending = (
        f"{result.metrics.get(f'payments.{name}', 0):,.0f}"
        for name in ("offered", "started", "dropped", "settled", "failed", "unknown", "pending")
    )
    if not result.metrics.get("payments.offered"):
        return ""
    return (
        f"{offered} payments offered: {dropped} dropped, {started} started "
        f"({settled} settled, {failed} failed, {unknown} unknown, {pending} pending)"
    )


def parts(result: RunResult) -> Iterator[tuple[str, ...]]:
    """Name, when, and a cell for each of COLUMNS."""
    for scope, window in result.scopes.items():
        if not scope:
            continue
        figures = {name: result.metrics.get(f"{scope}payments.{name}") for name in COLUMNS.values()}
        cells = ("-" if value is None else told(name, value) for name, value in figures.items())
        when = f"{seconds(window.from_s)} to {seconds(window.until_s)}"
        yield (scope.rstrip("."), when, *cells)
