"""Chooses the plots of a run's report, with their series and the statistics beside them."""

import math
import re
from collections.abc import Iterable, Sequence
from itertools import pairwise

from msgspec import Struct

from lnsim.metrics.histogram import Histogram
from lnsim.metrics.recorder import TimeSeries, UnitHistogram
from lnsim.report.quantity import format_metric, number, seconds
from lnsim.report.result import RunResult

MAX_BARS, MIN_BARS = 40, 8  # of a distribution: finer than that is noise, coarser has no shape
MIN_SHOWN = 1e-6  # less is the rounding of a virtual clock
FIGURES = {"p50": 0.5, "p90": 0.9, "p99": 0.99}


class PlotLine(Struct, frozen=True):
    """One line of a plot. `colour` names a role; the page's style gives roles their colours, light and dark."""

    name: str
    colour: str
    x: list[float]
    y: list[float | None]
    fill: bool = False


class LegendRow(Struct, frozen=True):
    """A row of the table beside a plot: for one line, or (without colour) for the whole plot."""

    name: str
    colour: str
    cells: tuple[str, ...]


class PlotPanel(Struct, frozen=True):
    """One plot. `unit` ends the numbers on its axis; a `log` panel is a distribution and has no time axis."""

    title: str
    unit: str
    traces: list[PlotLine]
    columns: tuple[str, ...]
    rows: list[LegendRow]
    log: bool = False
    from_zero: bool = True
    axis: str = ""  # the title of its y axis


class PanelSpec(Struct, frozen=True):
    """The definition of a panel: the series whose names match `pattern`, with `{part}` naming each line."""

    title: str
    pattern: str
    axis: str
    unit: str = ""
    fill: tuple[str, ...] = ()
    from_zero: bool = True


QUESTIONS = (
    PanelSpec(
        "Payments per second",
        r"payments\.(?P<part>offered|settled|failed|dropped)_per_s",
        "payments",
        "/s",
        ("settled", "failed"),
    ),
    PanelSpec("Payment latency", r"payments\.(?P<part>p50|p99)_s", "latency", "s"),
    PanelSpec("Payments in flight", r"payments\.(?P<part>in_flight)", "payments", "", ("in_flight",)),
    PanelSpec("Sessions per frontend", r"(?P<part>f\d+)\.sessions", "sessions"),
    PanelSpec("Light peers connected", r"swarm\.(?P<part>.+)\.connected", "peers"),
    PanelSpec("Messages in, per frontend", r"(?P<part>f\d+)\.messages_in_per_s", "messages", "/s"),
    PanelSpec("Messages out, per frontend", r"(?P<part>f\d+)\.messages_out_per_s", "messages", "/s"),
    PanelSpec("Bytes out, per frontend", r"(?P<part>f\d+)\.bytes_out_per_s", "traffic", "B/s"),
    PanelSpec("Link round-trip time", r"(?P<part>f\d+)\.link_delay_ms", "round trip", "ms"),
    PanelSpec(
        "Gossip propagation", r"gossip\.(?:propagation\.)?(?P<part>propagation|p50|p99)_s", "delay", "s"
    ),
    PanelSpec("CPU per process, in cores", r"(?P<part>[^.]+)\.cpu_share", "cores"),
    PanelSpec("Memory per process", r"(?P<part>[^.]+)\.rss_mb", "resident memory", "MB"),
    PanelSpec("Database commits", r"(?P<part>backend)\.commits_per_s", "commits", "/s", ("backend",)),
    PanelSpec("Block height", r"(?P<part>chain)\.height", "block", from_zero=False),
)
ROLES = {
    "offered": "slate",
    "settled": "good",
    "failed": "bad",
    "dropped": "ochre",
    "p50": "blue",
    "p99": "violet",
    "propagation": "blue",
    "in_flight": "blue",
    "backend": "backend",
    "chain": "chain",
    "workers": "workers",
}
FRONTENDS = ("blue", "violet", "teal", "ochre", "rose", "slate")
TITLES = {
    "payments": "Payment settlement",
    "payments.service": "Payment service time",
    "payments.time_to_fail": "Time until a payment fails",
    "generator.lag": "Load generator lag",
    "reconnect": "Reconnect",
    "handshake": "Handshake",
    "gossip.propagation": "Gossip propagation",
    "sync": "Full graph sync",
    "ping": "Ping round trip",
}


def over_time(result: RunResult) -> list[PlotPanel]:
    """Panels on one time axis; those without data are left out."""
    series, panels = {name: each for name, each in result.series.items() if each.values}, []
    for question in QUESTIONS:
        lines = [(spelled(part), role(part), name, series[name]) for part, name in answers(question, series)]
        panels.append(timed_panel(question, question.title, lines))
    return [panel for panel in panels if panel.traces]


def distributions(result: RunResult) -> list[PlotPanel]:
    return [
        _distribution(name, result.histograms[name].unit, result.histograms[name].histogram)
        for name in distributed(result.histograms)
    ]


def distributed(histograms: dict[str, UnitHistogram]) -> list[str]:
    """The names of the non-empty histograms, the well-known ones first."""
    shown = [name for name, measured in histograms.items() if measured.histogram.maximum > MIN_SHOWN]
    order = list(TITLES)
    return sorted(shown, key=lambda name: (order.index(name) if name in TITLES else len(order), name))


def role(part: str) -> str:
    """The same process has the same colour in every plot."""
    if part in ROLES:
        return ROLES[part]
    digits = re.search(r"\d+$", part)
    number_ = int(digits[0]) - 1 if digits else sum(part.encode())
    return FRONTENDS[number_ % len(FRONTENDS)]


def spelled(part: str) -> str:
    return part.replace("_", " ")


def line(name: str, colour: str, series: TimeSeries, *, fill: bool = False) -> PlotLine:
    """A line with a gap where nothing was measured for long, since drawing across it would mislead."""
    steps = sorted(after - before for before, after in pairwise(series.times))
    longest_s = max(3 * steps[len(steps) // 2], 2.5) if steps else math.inf
    x: list[float] = []
    y: list[float | None] = []
    for at_s, value in zip(series.times, series.values, strict=True):
        if x and at_s - x[-1] > longest_s:
            x.append(x[-1])
            y.append(None)
        x.append(at_s)
        y.append(value)
    return PlotLine(name, colour, [round(each, 3) for each in x], y, fill)


def timed_panel(
    question: PanelSpec, title: str, lines: Sequence[tuple[str, str, str, TimeSeries]]
) -> PlotPanel:
    """Each line is its name, its colour, its metric and its series."""
    filled = set(map(spelled, question.fill))
    traces = [line(name, colour, series, fill=name in filled) for name, colour, _, series in lines]
    rows = [LegendRow(name, colour, figures(metric, series.values)) for name, colour, metric, series in lines]
    columns = ("min", "mean", "max")
    return PlotPanel(
        title, question.unit, traces, columns, rows, from_zero=question.from_zero, axis=question.axis
    )


def answers(question: PanelSpec, names: Iterable[str]) -> list[tuple[str, str]]:
    """The (label, series name) of each line, in the order of ROLES and then by number: f2 before f10."""
    found = [(match["part"], name) for name in names if (match := re.fullmatch(question.pattern, name))]
    order = list(ROLES)

    def key(item: tuple[str, str]) -> tuple[int, int, str]:
        part = item[0]
        return order.index(part) if part in order else -1, len(part), part

    return sorted(found, key=key)


def figures(metric: str, values: Sequence[float]) -> tuple[str, ...]:
    """Minimum, mean and maximum.

    CPU use may exceed one core, so it is shown as a number and not a percentage.
    """
    known = (min(values), sum(values) / len(values), max(values))
    if metric.endswith("cpu_share"):
        return tuple(f"{figure:.2f}" for figure in known)
    return tuple(format_metric(metric, figure) for figure in known)


def _distribution(name: str, unit: str, histogram: Histogram) -> PlotPanel:
    x, y = bars(histogram)
    rows = [LegendRow(key, "", (value,)) for key, value in spread(histogram, unit).items()]
    title = distribution_title(name)
    trace = PlotLine(title, "blue", x, y, fill=True)
    return PlotPanel(title, unit, [trace], (f"{histogram.count:,} samples",), rows, log=True)


def spread(histogram: Histogram, unit: str) -> dict[str, str]:
    """Its percentiles and its maximum, in words."""
    tell = seconds if unit == "s" else number
    percentiles = {key: tell(histogram.percentile(share)) for key, share in FIGURES.items()}
    return percentiles | {"max": tell(histogram.maximum)}


def distribution_title(name: str) -> str:
    return TITLES.get(name, name.replace(".", ", ").replace("_", " ").capitalize())


def bars(histogram: Histogram, among: Histogram | None = None) -> tuple[list[float], list[float | None]]:
    """A distribution as steps: the percentage of samples from each x on.

    `among` sets the bar edges to share.
    """
    whole = among or histogram
    ends = whole.bars()
    first = next(low for low, high, _ in ends if high > 0)
    wanted = min(max(2 * math.isqrt(whole.count), MIN_BARS), MAX_BARS)
    # a bar covers at least two histogram buckets, or the plot would look like a comb
    width = max((ends[-1][1] / first) ** (1 / wanted), 1.044)
    counts: dict[int, float] = {}
    for low, high, count in histogram.bars():
        for bar, share in _shared(max(low, first) / first, max(high, first) / first, width):
            counts[bar] = counts.get(bar, 0) + count * share
    edges = range(max(counts) + 2)
    x = [float(f"{first * width**bar:.6g}") for bar in edges]
    return x, [round(100 * counts.get(bar, 0) / histogram.count, 4) for bar in edges]


def _shared(low: float, high: float, width: float) -> list[tuple[int, float]]:
    """To which bars a bucket belongs, and how much of it: it is narrower than a bar, so at most two."""
    start, end = math.log(low) / math.log(width), math.log(high) / math.log(width)
    bar = int(start)
    if end <= bar + 1:
        return [(bar, 1.0)]
    share = (bar + 1 - start) / (end - start)
    return [(bar, share), (bar + 1, 1 - share)]
