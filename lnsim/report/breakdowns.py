"""Rows that the verdict and the page share: payments by workload and stage, forwards by node and by channel."""

from collections.abc import Iterator, Mapping

from lnsim.report.quantity import format_metric, number, seconds
from lnsim.report.result import RunResult
from lnsim.scenario.metrics import FORWARDS
from lnsim.scenario.scopes import WARMUP
from lnsim.scenario.workloads import HUB

COLUMNS = {
    "offered": "offered",
    "dropped": "dropped",
    "started": "attempted",
    "settled": "settled_per_s",
    "succeed": "success_ratio",
    "p50": "p50_s",
    "p99": "p99_s",
}
OF_NODES = ("node", "forwards", "volume", "fees", "failed")
OF_CHANNELS = ("channel", "forwards out", "volume out", "fees", "volume in")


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
        if not scope and WARMUP not in result.scopes:
            continue
        figures = {name: result.metrics.get(f"{scope}payments.{name}") for name in COLUMNS.values()}
        cells = ("-" if value is None else format_metric(name, value) for name, value in figures.items())
        when = f"{seconds(window.from_s)} to {seconds(window.until_s)}"
        yield (scope.rstrip(".") or "measured", when, *cells)


def earnings(metrics: Mapping[str, float]) -> str:
    """One sentence about the node under test; empty where it forwarded nothing."""
    prefix = f"{FORWARDS}{HUB}."
    if not metrics.get(f"{prefix}count"):
        return ""
    count, volume, fees = _cells(metrics, prefix)
    return f"{HUB} forwarded {count} HTLCs of {volume}, and earned {fees}"


def by_node(metrics: Mapping[str, float]) -> Iterator[tuple[str, ...]]:
    """Cells for OF_NODES, the highest earner first."""
    for name, prefix in _parts(metrics, FORWARDS):
        yield name, *_cells(metrics, prefix), number(metrics.get(f"{prefix}failed", 0))


def by_channel(metrics: Mapping[str, float]) -> Iterator[tuple[str, ...]]:
    """Cells for OF_CHANNELS, the highest earner first."""
    for name, prefix in _parts(metrics, f"{FORWARDS}{HUB}."):
        yield (
            name,
            *_cells(metrics, prefix),
            format_metric("_sat", metrics.get(f"{prefix}incoming_msat", 0) / 1_000),
        )


def _parts(metrics: Mapping[str, float], prefix: str) -> list[tuple[str, str]]:
    below = (name.removeprefix(prefix).split(".") for name in metrics if name.startswith(prefix))
    found = [(words[0], f"{prefix}{words[0]}.") for words in below if words[1:] == ["fees_msat"]]
    return sorted(found, key=lambda each: -metrics[f"{each[1]}fees_msat"])


def _cells(metrics: Mapping[str, float], prefix: str) -> tuple[str, str, str]:
    count, volume_msat, fees_msat = (
        metrics.get(prefix + figure, 0) for figure in ("count", "volume_msat", "fees_msat")
    )
    return number(count), format_metric("_sat", volume_msat / 1_000), format_metric("_msat", fees_msat)
