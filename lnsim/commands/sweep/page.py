"""The page of a sweep: its table, and each metric plotted against the values with error bars."""

from html import escape
from importlib.resources import files

import msgspec

from lnsim.commands.sweep.summary import LEGEND, Row, Summary, cell
from lnsim.report.html import metric_name, missing_plotly, note, page


def render(summary: Summary, command: str) -> str:
    """The whole page, as self-contained as that of one run."""
    head = "".join(f"<th>{metric_name(name)}</th>" for name in summary.metrics)
    rows = "".join(_row(summary, row) for row in summary.rows)
    plots = "".join(_plot(summary, number) for number in range(len(summary.metrics)))
    script = (files("lnsim.commands.sweep") / "page.js").read_text(encoding="utf-8")
    body = [
        f'<header><div class="eyebrow"><b>{escape(summary.name)}</b> · {escape(summary.mode)} mode · sweep</div>',
        f"<h1>{escape(summary.path)}</h1></header>",
        f'<div class="wide"><table><tr><th>value</th><th>passed</th>{head}</tr>{rows}</table></div><br>',
        *map(note, (LEGEND, *summary.notes)),
        missing_plotly(),
        f'<h2>By value</h2><div class="columns stacked">{plots}</div>',
        f'<h2>Reproduce this sweep</h2><pre class="command">{escape(command)}</pre><script>{script}</script>',
    ]
    return page(f"{summary.name}: {summary.path}", body)


def _row(summary: Summary, row: Row) -> str:
    cells = "".join(
        f'<td>{escape(mean)}<div class="eyebrow">{escape(interval)}</div></td>'
        for mean, interval in map(cell, summary.metrics, row.estimates)
    )
    kind = "better" if row.passed == row.runs else "worse"
    return f'<tr><td>{escape(row.value)}</td><td class="{kind}">{row.passed}/{row.runs}</td>{cells}</tr>'


def _plot(summary: Summary, number: int) -> str:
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
    return f'<section class="panel"><h3>{escape(metric)}</h3><div data-points="{data}"></div></section>'
