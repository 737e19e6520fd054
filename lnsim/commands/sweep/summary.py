"""A parameter sweep's results: a row per value, with each metric's mean and confidence interval."""

from collections.abc import Iterator, Mapping, Sequence
from html import escape
from importlib.resources import files

import msgspec
from msgspec import Struct
from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from lnsim.report.compare import SIGNIFICANT, check_metrics, compare
from lnsim.report.compare_table import sign
from lnsim.report.html import metric_name, missing_plotly, note, page
from lnsim.report.quantity import format_metric, unit_of
from lnsim.report.result import RunResult
from lnsim.report.statistics import MAX_OTHERS_SHARE, MIN_RUNS, MeanEstimate, estimate, others_share
from lnsim.report.verdict import DIM
from lnsim.scenario.expectation import parse
from node.errors import Refused

USUAL = (
    "payments.settled_per_s",
    "payments.success_ratio",
    "payments.p50_s",
    "payments.p99_s",
    "backend.cpu_share.mean",
)
MAX_METRICS = 6  # that are shown unasked
LEGEND = (
    "Each figure is the mean of the runs (geometric if all are positive), with its 95% confidence interval."
)


class VariantRow(Struct, frozen=True):
    value: str
    runs: int
    passed: int
    estimates: list[MeanEstimate | None]  # by metric; None if no run has it


class ParameterSweepSummary(Struct, frozen=True):
    name: str
    mode: str
    path: str
    metrics: list[str]
    rows: list[VariantRow]
    notes: list[str]  # caveats about the figures
    changes: list[str] = []  # of each value against the first


def summarise(
    path: str, results: Mapping[str, Sequence[RunResult]], asked: Sequence[str]
) -> ParameterSweepSummary:
    """`results` are by value. Raises Refused for a metric that no run has."""
    every = [run for runs in results.values() for run in runs]
    metrics = chosen_metrics(every, asked)
    rows = [
        VariantRow(
            value, len(runs), sum(run.holds for run in runs), [_estimate(metric, runs) for metric in metrics]
        )
        for value, runs in results.items()
    ]
    notes = [f"{value}: {note}" for value, runs in results.items() for note in _notes(runs, metrics)]
    if every[0].mode == "world":
        notes.append("World mode: times are virtual, and say nothing about performance.")
    if any(others_share(run) > MAX_OTHERS_SHARE for run in every):
        notes.append(
            f"Other programs used more than {MAX_OTHERS_SHARE:.0%} of the CPU: timings are unreliable."
        )
    return ParameterSweepSummary(
        every[0].name, every[0].mode, path, metrics, rows, notes, list(_changes(results, metrics))
    )


def _changes(results: Mapping[str, Sequence[RunResult]], metrics: Sequence[str]) -> Iterator[str]:
    """The runs of a round are a pair, so this can be significant where the table's intervals overlap."""
    (first, before), *others = results.items()
    for value, runs in others if len(before) >= MIN_RUNS else ():
        known = [name for name in metrics if any(run.figure(name) is not None for run in (*before, *runs))]
        found = [each for each in compare(before, runs, known).differences if each.metric in known]
        changed = [
            f"{each.metric} {sign(each)} ({each.judgement})"
            for each in found
            if each.judgement in SIGNIFICANT
        ]
        unsure = [f"{each.metric} {sign(each)}" for each in found if each.judgement == "unsure"]
        parts = (("significant", changed), ("too few runs to tell", unsure))
        words = "; ".join(f"{verdict}: {', '.join(names)}" for verdict, names in parts if names)
        yield f"{value} against {first}, paired by seed: {words or 'no significant change'}"


def chosen_metrics(runs: Sequence[RunResult], asked: Sequence[str]) -> list[str]:
    """Raises Refused for a metric that no run has."""
    known = sorted({name for run in runs for name in run.metrics})
    try:
        check_metrics(runs, asked)
    except Refused as error:
        raise Refused(f"{error}. The finished runs are kept") from error
    if asked:
        return list(dict.fromkeys(asked))
    expected = [parse(check.text).metric for check in runs[0].expectations]
    return [name for name in dict.fromkeys([*USUAL, *expected]) if name in known][:MAX_METRICS]


def cell(metric: str, found: MeanEstimate | None) -> tuple[str, str]:
    """The mean, and its interval."""
    if found is None:
        return "-", ""
    interval = (
        "" if found.interval is None else " to ".join(format_metric(metric, end) for end in found.interval)
    )
    return format_metric(metric, found.mean), interval


def render(summary: ParameterSweepSummary) -> RenderableType:
    table = Table(box=None, pad_edge=False, header_style=DIM, collapse_padding=True)
    table.add_column(summary.path.rpartition(".")[2], overflow="fold")
    for name in ("passed", *summary.metrics):
        table.add_column(name.replace(".", ".\n"), justify="right", overflow="fold")
    for row in summary.rows:
        cells = map(cell, summary.metrics, row.estimates)
        table.add_row(
            Text(row.value, "bold"),
            Text(f"{row.passed}/{row.runs}", "green" if row.passed == row.runs else "red"),
            *(Text.assemble(mean, (_stacked(interval), DIM)) for mean, interval in cells),
        )
    notes = (Text(note, "yellow") for note in summary.notes)
    return Group(Text(), table, Text(), *map(Text, summary.changes), Text(LEGEND, DIM), *notes)


def _stacked(interval: str) -> str:
    """Each end on a line of its own, so that five metrics fit a terminal."""
    return "\n[" + interval.replace(" to ", ",\n") + "]" if interval else ""


def _estimate(metric: str, runs: Sequence[RunResult]) -> MeanEstimate | None:
    values = [value for run in runs if (value := run.figure(metric)) is not None]
    return estimate(metric, values) if values else None


def _notes(runs: Sequence[RunResult], metrics: Sequence[str]) -> Iterator[str]:
    if len(runs) == 1:
        yield "one run gives no interval; raise --repeat"
    checks = (check for run in runs for check in (*run.expectations, *run.invariants))
    yield from dict.fromkeys(f"failed: {check.text}" for check in checks if not check.holds)
    yield from next((run.complaints for run in runs if run.complaints), ())
    yield from next((run.warnings for run in runs if run.warnings), ())
    for metric in metrics:
        if 0 < (having := sum(run.figure(metric) is not None for run in runs)) < len(runs):
            yield f"only {having} of {len(runs)} runs have {metric}"


def render_page(summary: ParameterSweepSummary, command: str) -> str:
    """The table, and each metric plotted against the values with error bars."""
    head = "".join(f"<th>{metric_name(name)}</th>" for name in summary.metrics)
    rows = "".join(_row(summary, row) for row in summary.rows)
    plots = "".join(_plot(summary, number) for number in range(len(summary.metrics)))
    script = (files("lnsim.commands.sweep") / "page.js").read_text(encoding="utf-8")
    body = [
        f'<header><div class="eyebrow"><b>{escape(summary.name)}</b> · {escape(summary.mode)} mode · sweep</div>',
        f"<h1>{escape(summary.path)}</h1></header>",
        f'<div class="wide"><table><tr><th>value</th><th>passed</th>{head}</tr>{rows}</table></div><br>',
        *map(note, (*summary.changes, LEGEND, *summary.notes)),
        missing_plotly(),
        f'<h2>By value</h2><div class="columns stacked">{plots}</div>',
        f'<h2>Reproduce this sweep</h2><pre class="command">{escape(command)}</pre><script>{script}</script>',
    ]
    return page(f"{summary.name}: {summary.path}", body)


def _row(summary: ParameterSweepSummary, row: VariantRow) -> str:
    cells = "".join(
        f'<td>{escape(mean)}<div class="eyebrow">{escape(interval)}</div></td>'
        for mean, interval in map(cell, summary.metrics, row.estimates)
    )
    kind = "better" if row.passed == row.runs else "worse"
    return f'<tr><td>{escape(row.value)}</td><td class="{kind}">{row.passed}/{row.runs}</td>{cells}</tr>'


def _plot(summary: ParameterSweepSummary, number: int) -> str:
    metric = summary.metrics[number]
    points = [
        {
            "value": escape(row.value, quote=False),
            "found": row.estimates[number],
            "words": cell(metric, row.estimates[number]),
        }
        for row in summary.rows
    ]
    data = escape(msgspec.json.encode(points).decode())
    axes = f'data-axis="{escape(summary.path)}" data-unit="{unit_of(metric)}"'
    return (
        f'<section class="panel"><h3>{escape(metric)}</h3><div data-points="{data}" {axes}></div></section>'
    )
