"""The page of two runs: verdicts, conditions, figures and plots side by side."""

from collections.abc import Iterable
from html import escape

from lnsim.report.compare import Comparison, Difference, headline, notable
from lnsim.report.compare_table import COLUMNS, LEGEND, evidence, sides, sign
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
from lnsim.report.overlay import distributions, marks, over_time
from lnsim.report.result import RunResult


def render(comparison: Comparison) -> str:
    """The whole page, as self-contained as that of one run."""
    one, two = comparison.one, comparison.two
    panels, shapes, happened = over_time(one, two), distributions(one, two), marks(one, two)
    body = [
        _head(comparison),
        _conditions(comparison),
        f"<h2>Key metrics</h2>{_table(notable(comparison))}",
        note(LEGEND),
        note("The plots show the first run of each side.") if max(comparison.runs) > 1 else "",
        plots(panels, shapes, happened, stacked=True),
        f"<h2>All metrics</h2><details><summary>{len(comparison.differences)} figures</summary>{_table(comparison.differences)}</details>",
    ]
    duration_s = max(one.duration_s, two.duration_s)
    return page(f"{one.name} and {two.name}", body, [*panels, *shapes], happened, duration_s)


def _head(comparison: Comparison) -> str:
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


def _conditions(comparison: Comparison) -> str:
    if not comparison.conditions:
        return note("Scenario, seed, versions and machine were the same.")
    rows = [cells([each.what]) + cells((each.one, each.two), kind="words") for each in comparison.conditions]
    return table("What differs", ("", "first", "second"), rows)


def _table(differences: Iterable[Difference]) -> str:
    rows = [
        f"<td>{metric_name(each.metric)}</td>{cells(sides(each))}"
        + cells((sign(each), *evidence(each)), kind=each.judgement)
        for each in differences
    ]
    return table("", ("metric", *COLUMNS), rows) or note("No figure that is good or bad has changed.")
