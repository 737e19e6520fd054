"""The answer of a capacity search, in words and as a page that plots latency against throughput."""

from html import escape

import msgspec

from lnsim.commands.capacity.search import Capacity, Trial
from lnsim.report.html import cells, missing_plotly, note, page, table
from lnsim.report.quantity import number, seconds

COLUMNS = ("rate", "settled", "p50", "p99", "outcome")
PLOT = """
addEventListener("load", () => {
  if (typeof Plotly === "undefined") return;
  const ink = (role) => getComputedStyle(document.documentElement).getPropertyValue("--" + role).trim();
  const axis = (text, more) => ({ title: { text }, gridcolor: ink("grid"), zerolinecolor: ink("rule"), ...more });
  const line = (name, column, role) => ({
    name, x: points.map((each) => each[0]), y: points.map((each) => each[column]), mode: "lines+markers",
    line: { color: ink(role) }, marker: { size: 9, symbol: points.map((each) => each[3] ? "circle" : "x") },
  });
  Plotly.newPlot("curve", [line("p99", 2, "violet"), line("p50", 1, "blue")], {
    paper_bgcolor: "rgba(0,0,0,0)", plot_bgcolor: "rgba(0,0,0,0)", font: { color: ink("soft") }, margin: { t: 10, r: 10 },
    xaxis: axis("payments settled per second", { rangemode: "tozero" }),
    yaxis: axis("latency", { rangemode: "tozero", tickformat: "~s", ticksuffix: "s" }),
  }, { displayModeBar: false, responsive: true });
});
"""


def answer(capacity: Capacity) -> list[str]:
    """The headline, and what to know about it."""
    low, high = capacity.sustained, capacity.exceeded
    if low is None:
        lines = ["No rate was sustained"]
    else:
        bound = "" if high is not None and not capacity.stopped else "at least "
        lines = [
            f"Sustains {bound}{number(low.rate_per_s)} payments/s ({number(low.settled_per_s)}/s settled)"
        ]
    if capacity.stopped:
        lines.append(f"The search stopped: {capacity.stopped}")
    if high is not None:
        lines += [f"At {number(high.rate_per_s)}/s, {high.shortfall}", f"Bottleneck: {high.bottleneck}"]
    warnings = (
        f"Warning at {number(each.rate_per_s)}/s: {text}"
        for each in (low, high)
        if each
        for text in each.warnings
    )
    return [*lines, *warnings]


def row_of(trial: Trial) -> tuple[str, ...]:
    """One for each of COLUMNS."""
    latencies = ("-" if value is None else seconds(value) for value in (trial.p50_s, trial.p99_s))
    rates = (f"{number(value)}/s" for value in (trial.rate_per_s, trial.settled_per_s))
    return (*rates, *latencies, trial.shortfall or "sustained")


def render(capacity: Capacity, subject: str) -> str:
    trials = sorted(capacity.trials, key=lambda each: each.rate_per_s)
    points = [(each.settled_per_s, each.p50_s, each.p99_s, not each.shortfall) for each in trials]
    headline, *notes = answer(capacity)
    body = [
        f'<header><div class="eyebrow">{escape(subject)}</div><h1>{escape(headline)}</h1></header>',
        *(note(f"{text}.") for text in notes),
        '<h2>Latency against throughput</h2><p class="note">A cross marks a rate that was not sustained.</p>',
        missing_plotly() or '<div id="curve" style="height: 380px"></div>',
        table("Runs", COLUMNS, [cells(row_of(each)) for each in trials]),
        f"<script>const points = {msgspec.json.encode(points).decode()};{PLOT}</script>",
    ]
    return page(headline, body)
