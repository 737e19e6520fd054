"""A run's figures at a glance, for the terminal and the page: counts, rates, latencies and the busiest process."""

import re
from collections.abc import Iterator, Mapping

from lnsim.report.breakdowns import earnings, tally
from lnsim.report.quantity import format_metric, number, seconds
from lnsim.report.result import RunResult

LATENCY_COLUMNS = ("count", "mean", "p50", "p90", "p95", "p99", "max")
MAX_LATENCIES = 10  # a summary is one screen
LABELS = {
    "payments": "payments",
    "payments.service": "  service time",
    "payments.time_to_fail": "  time to fail",
}
NOT_LATENCIES = re.compile(r"(.+\.)?payments(\..+)?|generator\.lag|rude\..+")
CPU = re.compile(r"(?!frontend\.)(.+)\.cpu_share\.mean")
NAMES = {"workers": "workers (the simulated peers together)"}


def facts(result: RunResult) -> Iterator[tuple[str, str]]:
    """Labelled lines."""
    metrics = result.metrics
    lines = (
        ("counts", tally(result)),
        ("rates", _rates(result)),
        ("earnings", earnings(metrics)),
        ("busiest", _busiest(result)),
        ("generator", _generator(metrics)),
    )
    return ((label, text) for label, text in lines if text)


def latencies(result: RunResult) -> list[tuple[str, ...]]:
    """A name and a cell for each of LATENCY_COLUMNS. Payments are those after the warm-up."""
    measured = [name.removesuffix(".p50_s") for name in result.metrics if name.endswith(".p50_s")]
    names = [name for name in LABELS if name in measured]
    names += [name for name in measured if not NOT_LATENCIES.fullmatch(name)]
    rows = []
    for name in names[:MAX_LATENCIES]:
        times = (result.figure(f"{name}.{column}_s") for column in LATENCY_COLUMNS[1:])
        count = number(result.metrics.get(f"{name}.count", 0))
        label = LABELS.get(name, name) if "payments" in names else name
        rows.append((label, count, *("-" if each is None else seconds(each) for each in times)))
    return rows


def _rates(result: RunResult) -> str:
    if not result.metrics.get("payments.offered"):
        return ""
    words = {"offered_per_s": "offered", "settled_per_s": "settled", "success_ratio": "succeeded"}
    found = ((name, result.metrics.get(f"payments.{name}")) for name in words)
    text = ", ".join(
        f"{format_metric(name, value)} {words[name]}" for name, value in found if value is not None
    )
    window = result.scopes.get("")
    return f"{text}, after a warm-up of {seconds(window.from_s)}" if window and window.from_s else text


def _busiest(result: RunResult) -> str:
    if result.mode == "world":
        return "no process is measured in world mode, and its times are virtual"
    cores = {found[1]: value for name, value in result.metrics.items() if (found := CPU.fullmatch(name))}
    if not cores:
        return ""
    name = max(cores, key=cores.__getitem__)
    peak = result.metrics.get(f"{name}.cpu_share.max", cores[name])
    memory = result.metrics.get(f"{name}.rss_mb.max")
    text = f"{NAMES.get(name, name)}: {cores[name]:.2f} cores, {peak:.2f} at most"
    return text if memory is None else f"{text}, {format_metric('rss_mb', memory)}"


def _generator(metrics: Mapping[str, float]) -> str:
    share = metrics.get("generator.machine_share.mean")
    return "" if share is None else f"the load generator took {share:.0%} of this machine"
