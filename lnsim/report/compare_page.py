"""The HTML page that compares two runs: verdicts, conditions, metrics and plots."""

from collections.abc import Iterable, Iterator
from html import escape

from msgspec.structs import replace

from lnsim.metrics.histogram import Histogram
from lnsim.metrics.recorder import TimelineMark
from lnsim.report.compare import MetricDifference, RunComparison, headline, notable
from lnsim.report.compare_table import COLUMNS, evidence, legend, sides, sign
from lnsim.report.html import (
    cells,
    metric_name,
    moment,
    note,
    page,
    plots,
    table,
    verdict_words,
)
from lnsim.report.panels import (
    FIGURES,
    QUESTIONS,
    LegendRow,
    PlotLine,
    PlotPanel,
    answers,
    bars,
    distributed,
    distribution_title,
    spelled,
    spread,
    timed_panel,
)
from lnsim.report.quantity import number
from lnsim.report.result import RunResult

COLOURS = {"first": "blue", "second": "rose"}


def render(comparison: RunComparison) -> str:
    """The whole page, as self-contained as that of one run."""
    one, two = comparison.one, comparison.two
    panels, shapes, happened = over_time(one, two), distributions(one, two), marks(one, two)
    body = [
        _head(comparison),
        _conditions(comparison),
        f"<h2>Key metrics</h2>{_table(notable(comparison))}",
        note(legend(comparison)),
        note("The plots show the first run of each side.") if max(comparison.runs) > 1 else "",
        plots(panels, shapes, happened, stacked=True),
        f"<h2>All metrics</h2><details><summary>{len(comparison.differences)} figures</summary>{_table(comparison.differences)}</details>",
    ]
    duration_s = max(one.duration_s, two.duration_s)
    return page(f"{one.name} and {two.name}", body, [*panels, *shapes], happened, duration_s)


def _head(comparison: RunComparison) -> str:
    names = dict.fromkeys((comparison.one.name, comparison.two.name))
    return (
        f'<header><div class="eyebrow"><b>{escape(" and ".join(names))}</b> · runs: {comparison.runs[0]} against {comparison.runs[1]}</div>'
        f"<h1>{escape(headline(comparison))}</h1></header>"
        f'<div class="runs">{_run("one", "First", comparison.one)}{_run("two", "Second", comparison.two)}</div>'
    )


def _run(kind: str, which: str, result: RunResult) -> str:
    return (
        f'<section class="{kind}"><div class="eyebrow">{which} · {escape(result.mode)} mode · seed {result.seed} · '
        f"{escape(moment(result.started))}</div><h3>{escape(result.name)}</h3>{verdict_words(result)}"
        f'<pre class="command">{escape(result.command)}</pre></section>'
    )


def _conditions(comparison: RunComparison) -> str:
    if not comparison.conditions:
        return note("Scenario, seed, versions and machine were the same.")
    rows = [cells([each.what]) + cells((each.one, each.two), kind="words") for each in comparison.conditions]
    return table("What differs", ("", "first", "second"), rows)


def _table(differences: Iterable[MetricDifference]) -> str:
    rows = [
        f"<td>{metric_name(each.metric)}</td>{cells(sides(each))}"
        + cells((sign(each), *evidence(each)), kind=each.judgement)
        for each in differences
    ]
    return table("", ("metric", *COLUMNS), rows) or note("No figure that is good or bad has changed.")


def over_time(one: RunResult, two: RunResult) -> list[PlotPanel]:
    """A panel for every series that either run has."""
    runs = {"first": one, "second": two}
    panels = []
    for question in QUESTIONS:
        names = {name for run in runs.values() for name, series in run.series.items() if series.values}
        parts = answers(question, names)
        for part, name in parts:
            title = f"{question.title}: {spelled(part)}" if len(parts) > 1 else question.title
            found = ((which, run.series.get(name)) for which, run in runs.items())
            lines = [(which, COLOURS[which], name, it) for which, it in found if it and it.values]
            panels.append(timed_panel(question, title, lines))
    return panels


def distributions(one: RunResult, two: RunResult) -> list[PlotPanel]:
    panels = []
    for name in distributed(one.histograms | two.histograms):
        found = {"first": one.histograms.get(name), "second": two.histograms.get(name)}
        having = {
            which: measured for which, measured in found.items() if measured and measured.histogram.count
        }
        whole = Histogram()
        for measured in having.values():
            whole.merge(measured.histogram)
        unit = next(measured.unit for measured in having.values())
        traces, rows = [], []
        for which, measured in having.items():
            traces.append(PlotLine(which, COLOURS[which], *bars(measured.histogram, whole), fill=True))
            rows.append(
                LegendRow(
                    which,
                    COLOURS[which],
                    (number(measured.histogram.count), *spread(measured.histogram, unit).values()),
                )
            )
        columns = ("count", *FIGURES, "max")
        panels.append(PlotPanel(distribution_title(name), unit, traces, columns, rows, log=True))
    return panels


def marks(one: RunResult, two: RunResult) -> list[TimelineMark]:
    """The marks of both runs: shared ones once, and the others with their run's name."""
    return [
        *(mark for mark in one.marks if mark in two.marks),
        *_own("first", one, two),
        *_own("second", two, one),
    ]


def _own(which: str, run: RunResult, other: RunResult) -> Iterator[TimelineMark]:
    for mark in run.marks:
        if mark not in other.marks:
            yield replace(mark, text=f"{which}: {mark.text}")
