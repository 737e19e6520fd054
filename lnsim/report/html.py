"""The HTML report of a run: one self-contained file that needs no network."""

import re
from collections.abc import Iterable, Mapping, Sequence
from functools import cache
from html import escape
from importlib.resources import files
from importlib.util import find_spec

import msgspec

from lnsim.metrics.recorder import TimelineMark, failures
from lnsim.report.breakdowns import COLUMNS, OF_CHANNELS, OF_NODES, by_channel, by_node, parts
from lnsim.report.panels import LegendRow, PlotPanel, distributions, over_time
from lnsim.report.quantity import format_metric, seconds
from lnsim.report.result import PASSED, Check, RunResult
from lnsim.report.summary import LATENCY_COLUMNS, facts, latencies
from lnsim.report.verdict import COMPARED, found

MAX_LANES = 12  # of marks with names; more are told by their bands alone
# The page can't ask for anything, even if a scenario's words got past the escaping.
POLICY = "default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; img-src data: blob:"
HEADLINES = {
    "payments.offered_per_s": "payments offered",
    "payments.settled_per_s": "payments settled",
    "payments.dropped": "payments dropped",
    "payments.success_ratio": "success rate, if started",
    "payments.p50_s": "latency, p50",
    "payments.p99_s": "latency, p99",
    "reconnect.p99_s": "reconnect time, p99",
    "gossip.propagation.p99_s": "gossip propagation, p99",
    "sync.p99_s": "graph sync, p99",
    "handshake.p99_s": "handshake, p99",
    "frontend.rss_mb.max": "peak frontend memory",
    "generator.machine_share.mean": "load generator CPU",
}
MAX_HEADLINES = 6
MAX_ROWS = 50  # of a table of forwards


def render(result: RunResult) -> str:
    """The whole page. Without plotly it has the tables and says what is missing."""
    panels, shapes = over_time(result), distributions(result)
    reasons = [
        cells([why], kind="words") + f"<td>{count:,.0f}</td>"
        for why, count in failures(result.metrics).items()
    ]
    body = [
        _head(result),
        _checks(result),
        _violations_section(result.complaints),
        _warnings(result.warnings),
        table("Summary", (), [cells([label]) + cells([text], kind="words") for label, text in facts(result)]),
        table("Latency", ("", *LATENCY_COLUMNS), [cells(row) for row in latencies(result)]),
        table("By workload and stage", ("payments", "when", *COLUMNS), [cells(row) for row in parts(result)]),
        table("Failed payments by reason", (), reasons),
        _forwards(result.metrics),
        plots(panels, shapes, result.marks),
        _all_metrics(result.metrics),
        _scenario(result.scenario),
        _origin(result),
    ]
    word = "passed" if result.holds else "failed"
    return page(f"{result.name} {word}", body, [*panels, *shapes], result.marks, result.duration_s)


def page(
    title: str,
    body: Iterable[str],
    panels: Sequence[PlotPanel] = (),
    marks: Sequence[TimelineMark] = (),
    duration_s: float = 0.0,
) -> str:
    """The plots in `body` name their `panels` by number."""
    data = _figure_data(panels, marks, duration_s)
    return (
        '<!doctype html>\n<html lang="en"><head><meta charset="utf-8">'
        f'<meta http-equiv="Content-Security-Policy" content="{POLICY}">'
        '<meta name="viewport" content="width=device-width, initial-scale=1">'
        f'<title>{escape(title)}</title><link rel="icon" href="data:,"><style>{_part("page.css")}</style></head>\n'
        f"<body><main>{''.join(body)}<footer>Written by lnsim.</footer></main>\n"
        f'<script type="application/json" id="data">{data}</script>\n'
        f"<script>{_plotly()}</script>\n<script>{_part('page.js')}</script></body></html>\n"
    )


def _figure_data(panels: Sequence[PlotPanel], marks: Sequence[TimelineMark], duration_s: float) -> str:
    """What the page's script draws, as JSON that can't end the element it stands in."""
    last_s = max(
        (x for panel in panels if not panel.log for trace in panel.traces for x in trace.x), default=0.0
    )
    data = {"panels": panels, "marks": marks, "duration_s": max(duration_s, last_s), "max_lanes": MAX_LANES}
    text = msgspec.json.encode(data).decode()
    return text.replace("<", "\\u003c").replace(">", "\\u003e").replace("&", "\\u0026")


def table(title: str, head: Iterable[str], rows: Sequence[str]) -> str:
    """`rows` are cells as HTML; nothing without any."""
    lines = "".join(f"<tr>{row}</tr>" for row in (cells(head, "th"), *rows) if row)
    return f'{title and f"<h2>{title}</h2>"}<div class="wide"><table>{lines}</table></div>' if rows else ""


def cells(texts: Iterable[str], tag: str = "td", kind: str = "") -> str:
    opening = f'{tag} class="{kind}"' if kind else tag
    return "".join(f"<{opening}>{escape(text)}</{tag}>" for text in texts)


def note(text: str) -> str:
    return f'<p class="note">{escape(text)}</p>'


def plots(
    panels: list[PlotPanel], shapes: list[PlotPanel], marks: list[TimelineMark], *, stacked: bool = False
) -> str:
    """Those over time, then the distributions. `stacked`: in columns, each with its table below it."""
    drawn = [_panel(panel, number) for number, panel in enumerate([*panels, *shapes])]
    timed, shaped = "".join(drawn[: len(panels)]), "".join(drawn[len(panels) :])
    columns = '<div class="columns stacked">' if stacked else '<div class="columns">'
    timed = f"{columns}{timed}</div>" if stacked else timed
    parts = (
        missing_plotly(),
        f"<h2>Over time</h2>{_marks(marks)}{timed}" if panels else "",
        f"<h2>Latency distributions</h2>{columns}{shaped}</div>" if shapes else "",
    )
    return "".join(parts)


def _panel(panel: PlotPanel, number: int) -> str:
    return (
        f'<section class="panel"><h3>{escape(panel.title)}</h3><div class="plot" data-panel="{number}"></div>'
        f"<table><tr><th></th>{cells(panel.columns, 'th')}</tr>{''.join(map(_row, panel.rows))}</table></section>"
    )


def _marks(marks: list[TimelineMark]) -> str:
    if not marks:
        return ""
    faults = sum(mark.kind == "fault" for mark in marks)
    words = f"{faults} {'fault' if faults == 1 else 'faults'}, {len(marks) - faults} other"
    return f'<section class="panel"><h3>Events</h3><div class="plot lanes"></div><table><tr><th>{words}</th></tr></table></section>'


def metric_name(name: str) -> str:
    """A metric's name as HTML code that may wrap at its dots and underscores."""
    broken = re.sub(r"([._])", r"\1<wbr>", escape(name))
    return f"<code>{broken}</code>"


def moment(started: str) -> str:
    """ISO 8601 as people write it, without seconds."""
    return f"{started[:10]} {started[11:16]}{' UTC' if started.endswith(('+00:00', 'Z')) else started[19:]}"


def missing_plotly() -> str:
    if _plotly():
        return ""
    return '<p class="note">Without plots: plotly is missing here. <code>pip install "lnsim[sim]"</code> brings it.</p>'


@cache
def _part(name: str) -> str:
    return (files("lnsim.report") / name).read_text(encoding="utf-8")


def _plotly() -> str:
    if find_spec("plotly") is None:
        return ""
    from plotly.offline import get_plotlyjs  # noqa: PLC0415 - only a page needs it, and may do without

    return str(get_plotlyjs())


def verdict_words(result: RunResult) -> str:
    checks = (*result.expectations, *result.invariants)
    held = sum(check.holds for check in checks)
    kind = "good" if result.verdict == PASSED else "odd" if result.holds else "bad"
    others = f", {len(result.not_checked)} not checked" if result.not_checked else ""
    return (
        f'<div class="verdict {kind}"><strong>{result.verdict.capitalize()}.</strong>'
        f"<span>{held} of {len(checks)} checks passed{others}</span></div>"
    )


def _head(result: RunResult) -> str:
    when = f"{escape(moment(result.started))} · {seconds(result.duration_s)}"
    return (
        f'<header><div class="eyebrow"><b>{escape(result.name)}</b> · {escape(result.mode)} mode · seed {result.seed} · {when}</div>'
        f"<h1>{escape(result.claim or result.name)}</h1>"
        f"{verdict_words(result)}</header>{_headlines(result.metrics)}"
    )


def _headlines(metrics: Mapping[str, float]) -> str:
    known = [name for name in HEADLINES if name in metrics][:MAX_HEADLINES]
    if not known:
        return ""
    figures = (
        f"<div><dt>{HEADLINES[name]}</dt><dd>{escape(format_metric(name, metrics[name]))}</dd></div>"
        for name in known
    )
    return f'<dl class="figures">{"".join(figures)}</dl>'


def _checks(result: RunResult) -> str:
    parts = [
        f'<section><h3>{title}</h3><ul class="plain">{"".join(map(_check, checks))}</ul></section>'
        for title, checks in (("Expectations", result.expectations), ("Invariants", result.invariants))
        if checks
    ]
    if skipped := "".join(
        f'<li><span class="sign">-</span><span>{escape(text)}<br><small>{escape(reason)}</small></span></li>'
        for text, reason in result.not_checked.items()
    ):
        parts.append(f'<section><h3>Not checked</h3><ul class="plain">{skipped}</ul></section>')
    return f'<div class="checks">{"".join(parts)}</div>' if parts else ""


def _check(check: Check) -> str:
    kind, sign = ("good", "✓") if check.holds else ("bad", "✗")
    text = escape(check.text)
    if COMPARED.search(check.text):
        text = f"<code>{text}</code>"
    return f'<li class="{kind}"><span class="sign">{sign}</span><span>{text}</span><span class="value">{escape(found(check))}</span></li>'


def _forwards(metrics: Mapping[str, float]) -> str:
    nodes = list(by_node(metrics))
    if all(count == "0" for _, count, *_ in nodes):
        return ""
    return _first_rows("Forwards by node", OF_NODES, nodes) + _first_rows(
        "Forwards by channel of the hub", OF_CHANNELS, list(by_channel(metrics))
    )


def _first_rows(title: str, head: Iterable[str], rows: Sequence[Iterable[str]]) -> str:
    more = note(f'The other {len(rows) - MAX_ROWS} are under "All metrics".') if len(rows) > MAX_ROWS else ""
    return table(title, head, [cells(row) for row in rows[:MAX_ROWS]]) + more


def _violations_section(violations: Iterable[str]) -> str:
    items = "".join(f"<li>{escape(violation)}</li>" for violation in violations)
    return f'<div class="complaints"><h3>Errors</h3><ul class="plain">{items}</ul></div>' if items else ""


def _warnings(warnings: Iterable[str]) -> str:
    items = "".join(f"<li>{escape(warning)}</li>" for warning in warnings)
    return (
        f'<div class="complaints odd"><h3>Warnings</h3><ul class="plain">{items}</ul></div>' if items else ""
    )


def _all_metrics(metrics: Mapping[str, float]) -> str:
    if not metrics:
        return ""
    lines = (
        f"<div>{metric_name(name)}<span>{escape(format_metric(name, value))}</span></div>"
        for name, value in sorted(metrics.items())
    )
    return f'<h2>All metrics</h2><details><summary>{len(metrics)} metrics that an expectation can use</summary><div class="metrics">{"".join(lines)}</div></details>'


def _scenario(text: str) -> str:
    if not text:
        return ""
    return f'<h2>The scenario</h2><details><summary>{len(text.splitlines())} lines</summary><pre class="command">{escape(text)}</pre></details>'


def _origin(result: RunResult) -> str:
    run = {
        "seed": str(result.seed),
        "mode": result.mode,
        "started": moment(result.started),
        "ran for": seconds(result.duration_s),
        "wall time": seconds(result.wall_s),
    }
    lists = "".join(map(_facts, (run, result.versions, result.machine)))
    return (
        f'<h2>Reproduce this run</h2><pre class="command">{escape(result.command)}</pre>'
        f'<div class="facts">{lists}</div>'
    )


def _facts(facts: Mapping[str, str]) -> str:
    lines = (f"<div><dt>{escape(key)}</dt><dd>{escape(value)}</dd></div>" for key, value in facts.items())
    return f"<dl>{''.join(lines)}</dl>" if facts else ""


def _row(row: LegendRow) -> str:
    colour = escape(row.colour)
    swatch = f'<span class="swatch" style="background-color:var(--{colour})"></span>' if colour else ""
    return f"<tr><td>{swatch}{escape(row.name)}</td>{cells(row.cells)}</tr>"
