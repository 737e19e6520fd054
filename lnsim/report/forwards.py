"""Forwards as tables: by node, and by channel of the node under test."""

from collections.abc import Iterator, Mapping

from lnsim.report.quantity import number
from lnsim.scenario.metrics import FORWARDS
from lnsim.scenario.workloads import HUB

OF_NODES = ("node", "forwards", "volume, sat", "fees, sat", "failed")
OF_CHANNELS = ("channel", "forwards out", "volume out, sat", "fees, sat", "volume in, sat")


def earnings(metrics: Mapping[str, float]) -> str:
    """One sentence about the node under test; empty where it forwarded nothing."""
    prefix = f"{FORWARDS}{HUB}."
    if not metrics.get(f"{prefix}count"):
        return ""
    count, volume, fees = _cells(metrics, prefix)
    return f"{HUB} forwarded {count} HTLCs of {volume} sat, and earned {fees} sat"


def by_node(metrics: Mapping[str, float]) -> Iterator[tuple[str, ...]]:
    """Cells for OF_NODES, the highest earner first."""
    for name, prefix in _parts(metrics, FORWARDS):
        yield name, *_cells(metrics, prefix), number(metrics.get(f"{prefix}failed", 0))


def by_channel(metrics: Mapping[str, float]) -> Iterator[tuple[str, ...]]:
    """Cells for OF_CHANNELS, the highest earner first."""
    for name, prefix in _parts(metrics, f"{FORWARDS}{HUB}."):
        yield name, *_cells(metrics, prefix), f"{metrics.get(f'{prefix}incoming_msat', 0) / 1_000:,.0f}"


def _parts(metrics: Mapping[str, float], prefix: str) -> list[tuple[str, str]]:
    below = (name.removeprefix(prefix).split(".") for name in metrics if name.startswith(prefix))
    found = [(words[0], f"{prefix}{words[0]}.") for words in below if words[1:] == ["fees_msat"]]
    return sorted(found, key=lambda each: -metrics[f"{each[1]}fees_msat"])


def _cells(metrics: Mapping[str, float], prefix: str) -> tuple[str, str, str]:
    count, volume_msat, fees_msat = (
        metrics.get(prefix + figure, 0) for figure in ("count", "volume_msat", "fees_msat")
    )
    return number(count), f"{volume_msat / 1_000:,.0f}", f"{fees_msat / 1_000:,.3f}"
