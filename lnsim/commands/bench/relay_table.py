"""Relays side by side, a row for each node."""

from collections.abc import Mapping
from typing import Any

from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

COLUMNS = ("settled/s", "failed", "p50", "p99", "CPU each", "alone: p50", "generator")
NOTES = (
    "100 payments in flight; alone: one at a time",
    "CPU each: of the node's processes, for a payment",
    "generator: what making these payments took of this machine",
)


def relays(figures: Mapping[str, Mapping[str, Any]]) -> RenderableType:
    """Of `lnsim.commands.bench.relay`; where the generator was what limited, that is said."""
    table = Table("node", *COLUMNS, box=None, pad_edge=False, header_style="bright_black")
    for column in table.columns[1:]:
        column.justify = "right"
    for name, found in figures.items():
        table.add_row(
            Text(name, "bold"),
            f"{found['settled_per_s']:.0f}",
            f"{found['failed']}",
            _time(found["p50_ms"]),
            _time(found["p99_ms"]),
            f"{found['relay_cpu_ms']:.2f} ms",
            _time(found["alone_p50_ms"]),
            f"{found['generator_share']:.0%}",
        )
    limited = [name for name, found in figures.items() if found["generator_limits"]]
    notes = [Text(), *(Text(note, "bright_black") for note in NOTES)]
    if limited:
        notes.append(Text(f"! the generator limited {', '.join(limited)}: the node may do more", "yellow"))
    return Group(table, *notes)


def _time(milliseconds: float) -> str:
    return f"{milliseconds / 1_000:.2f} s" if milliseconds >= 1_000 else f"{milliseconds:.0f} ms"
