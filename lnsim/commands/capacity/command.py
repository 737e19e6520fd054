"""`lnsim capacity FILE`: the highest payment rate at which a scenario holds, in words and as a page."""

import math
from html import escape
from pathlib import Path
from typing import Annotated

import msgspec
import typer
from msgspec.structs import replace

from lnsim.commands.capacity.search import CapacityResult, RateTrial, rate_of, rate_settings, search
from lnsim.commands.options import (
    FALLS_SHORT,
    ChainCookie,
    ChainUrl,
    Overrides,
    Prometheus,
    Seed,
    TargetNode,
    chosen_seed,
    refusing,
)
from lnsim.commands.run.execute import RunModeOptions, execute
from lnsim.commands.run.invocation import ScenarioSource, live_metrics, reproduce, shown
from lnsim.commands.run.show import QuietDisplay
from lnsim.report import directory as reports
from lnsim.report.html import cells, missing_plotly, note, page, table
from lnsim.report.outputs import writable
from lnsim.report.quantity import number, seconds
from lnsim.report.result import RunResult
from lnsim.scenario.model import Scenario

ROW = "{:>9} {:>9} {:>9} {:>9}  {}"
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


@refusing()
def capacity(
    file: Annotated[Path, typer.Argument(help="The scenario. The search starts at its rate_per_s.")],
    *,
    seed: Seed = None,
    max_rate: Annotated[
        float | None, typer.Option(min=0.01, help="Offer at most this many payments/s.")
    ] = None,
    report: Annotated[
        Path | None, typer.Option(help="Write report.html, capacity.json and each run's report here.")
    ] = None,
    set_: Overrides = None,
    world: Annotated[
        bool, typer.Option("--world", help="Use virtual time, where CPU is free: finds protocol limits only.")
    ] = False,
    target: TargetNode = "",
    chain: ChainUrl = "",
    chain_cookie: ChainCookie = None,
    prometheus: Prometheus = "",
) -> None:
    """Find the highest payment rate at which the expectations hold and nothing is dropped.

    Exits with 0 if it finds one, 1 if not, 2 if the file is invalid.
    """
    scenario = ScenarioSource.read(file, tell=True).load(set_ or ())
    rate_of(scenario)
    if report is not None:
        writable(report, "--report")
    chosen = chosen_seed(seed, scenario.seed)
    options = {"world": world, "target": target, "chain": chain, "chain_cookie": chain_cookie}

    def run(trial: Scenario) -> RunResult:
        again = reproduce("run", file, **options, set=[*(set_ or ()), *rate_settings(trial)], seed=chosen)
        return _run(trial, chosen, where, again, report)

    with live_metrics(prometheus) as live:
        where = RunModeOptions.of(world, target, chain, chain_cookie, live=live)
        subject = f"{scenario.name}, {where.mode_of(scenario)} mode, seed {chosen}"
        typer.echo(f"{subject}, {scenario.duration_s:g} s for each rate\n{ROW.format(*COLUMNS)}")
        found = search(scenario, run, _tell, max_rate or math.inf)
    again = reproduce("capacity", file, **options, set=set_, max_rate=max_rate, seed=chosen)
    typer.echo("\n".join(["", *answer(found)]))
    if report is not None:
        reports.write_file(msgspec.json.encode(found), report / "capacity.json")
        reports.write_file(_page(found, subject, again).encode(), report / reports.PAGE)
        typer.echo(f"report: {report / reports.PAGE}")
    if found.sustained is None or found.stopped:
        raise typer.Exit(FALLS_SHORT)


def _run(
    scenario: Scenario, seed: int, where: RunModeOptions, command: str, report: Path | None
) -> RunResult:
    result = execute(scenario, seed, where, command, QuietDisplay())
    if report is not None:
        directory, text = report / f"{rate_of(scenario):g}", shown(scenario)
        reports.write_file(text.encode(), directory / f"{scenario.name}.yaml")
        reports.write(replace(result, scenario=text), directory)
    return result


def _tell(trial: RateTrial) -> None:
    typer.echo(ROW.format(*_row(trial)))


def answer(capacity: CapacityResult) -> list[str]:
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


def _row(trial: RateTrial) -> tuple[str, ...]:
    """One for each of COLUMNS."""
    latencies = ("-" if value is None else seconds(value) for value in (trial.p50_s, trial.p99_s))
    rates = (f"{number(value)}/s" for value in (trial.rate_per_s, trial.settled_per_s))
    return (*rates, *latencies, trial.shortfall or "sustained")


def _page(capacity: CapacityResult, subject: str, command: str) -> str:
    trials = sorted(capacity.trials, key=lambda each: each.rate_per_s)
    points = [(each.settled_per_s, each.p50_s, each.p99_s, not each.shortfall) for each in trials]
    headline, *notes = answer(capacity)
    body = [
        f'<header><div class="eyebrow">{escape(subject)}</div><h1>{escape(headline)}</h1></header>',
        *(note(f"{text}.") for text in notes),
        '<h2>Latency against throughput</h2><p class="note">A cross marks a rate that was not sustained.</p>',
        missing_plotly() or '<div id="curve" style="height: 380px"></div>',
        table("Runs", COLUMNS, [cells(_row(each)) for each in trials]),
        f'<h2>Reproduce this search</h2><pre class="command">{escape(command)}</pre>',
        f"<script>const points = {msgspec.json.encode(points).decode()};{PLOT}</script>",
    ]
    return page(headline, body)
