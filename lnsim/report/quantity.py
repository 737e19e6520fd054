"""Formats metrics for people. A metric's name gives its unit, and whether higher is better."""

import re
from decimal import Decimal
from enum import Enum

LATENCY = re.compile(r"(^|[._])(p[\d.]+|max|mean|min)_s$|[._]propagation_s|payments\.p[\d.]+_s|\.delay_s$")
BETTER_LESS = re.compile(
    r"rss_mb|cpu_share|link_delay_ms|failed|dropped|shed|pending|refused_wrongly|\.late\b|late_pongs|complaint|"
    r"timeouts?\b|lost|bytes_per_peer|kib_per_peer|fee_msat"
)
BETTER_MORE = re.compile(
    r"success_ratio|settled|completed|commits_per_s|seeds_per_s|speed_?up|\.connected|\.ready\b"
)


UNITS = {
    "per_s": "per second", "_ms": "milliseconds", "_s": "seconds", "_mb": "MB", "_msat": "msat", "_sat": "sat",
    "cpu_share": "cores", "ratio": "share", "share": "share", "bytes": "bytes",
}  # fmt: skip


class BetterDirection(Enum):
    UP = 1  # more is better
    DOWN = -1
    NEITHER = 0


def direction(metric: str) -> BetterDirection:
    if metric.startswith("forwards."):  # names of nodes are in it, and one node's gain is another's loss
        return BetterDirection.UP if metric == "forwards.hub.fees_msat" else BetterDirection.NEITHER
    if BETTER_LESS.search(metric):
        return BetterDirection.DOWN
    if BETTER_MORE.search(metric):
        return BetterDirection.UP
    return BetterDirection.DOWN if LATENCY.search(metric) else BetterDirection.NEITHER


def format_metric(metric: str, value: float) -> str:
    """A value with its unit, in as few digits as are meaningful."""
    name = re.sub(r"\.(max|mean|min|last)$", "", metric)
    if name.endswith("per_s"):
        return f"{_bytes(value) if 'bytes' in name else number(value)}/s"
    if name.endswith("_ms"):
        return seconds(value / 1_000)
    if name.endswith("_s"):
        return seconds(value)
    if name.endswith("_mb"):
        return f"{number(value)} MB"
    if name.endswith(("ratio", "share")):
        return _percent(value)
    if name.endswith(("_msat", "_sat")):
        return f"{value:,.0f} {name.rpartition('_')[2]}"
    if name.endswith("bytes"):
        return _bytes(value)
    return number(value)


def unit_of(metric: str) -> str:
    """Of its plain values, for the title of an axis."""
    name = re.sub(r"\.(max|mean|min|last)$", "", metric)
    return next((unit for ending, unit in UNITS.items() if name.endswith(ending)), "count")


def number(value: float) -> str:
    """A comma groups thousands. No figure looks like 17.583, which many read as thousands too."""
    if value == int(value) and abs(value) < 1e15:
        return f"{int(value):,}"
    if abs(value) >= 100:
        return f"{value:,.0f}"
    return f"{value:.3g}" if abs(value) >= 1 else f"{Decimal(f'{value:.3g}'):f}"


def _percent(share: float) -> str:
    """A percentage that never rounds to 0 or 100."""
    text = f"{share * 100:.2f}".rstrip("0").removesuffix(".")
    if text in ("0", "100") and share not in (0, 1):
        return "<0.01 %" if text == "0" else ">99.99 %" if share < 1 else "100 %"
    return f"{text} %"


def seconds(value: float) -> str:
    size = abs(value)
    if size == 0:
        return "0 s"
    if size < 0.9995e-3:
        return f"{value * 1e6:.3g} µs"
    if size < 0.9995:
        return f"{value * 1e3:.3g} ms"
    if size < 600:
        return f"{value:.3g} s"
    return f"{number(value / 60)} min"


def _bytes(value: float) -> str:
    for unit in ("B", "kB", "MB", "GB"):
        if abs(value) < 999.5:
            return f"{value:.3g} {unit}"
        value /= 1_000
    return f"{value:,.3g} TB"
