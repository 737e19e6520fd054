"""`lnsim run FILE`: one scenario, in real processes or in one virtual world, and its verdict."""

import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import typer
from msgspec.structs import replace
from rich.console import Console

from lnsim.commands.explore.against import replay
from lnsim.commands.options import (
    FALLS_SHORT,
    Bitcoind,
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
from lnsim.commands.run.show import LineDisplay, QuietDisplay, ScreenDisplay
from lnsim.report import directory as reports
from lnsim.report import verdict
from lnsim.report.outputs import OutputFile, writable
from lnsim.report.quantity import format_metric
from lnsim.report.result import RunResult
from lnsim.report.sample_log import sample_log
from lnsim.run.payment_log import payment_log
from lnsim.scenario.library import ScenarioFile
from lnsim.scenario.metrics import closest, is_metric
from lnsim.scenario.model import Scenario
from lnsim.stories.model import is_story
from node.errors import Refused

ON_BITCOIND = ("topology.chain.bitcoind=true", "modes=[cluster]")

Outputs = Annotated[
    list[str] | None,
    typer.Option(
        metavar="FILE",
        help="Write the result as .csv, .json, .xml (JUnit) or .prom. Repeatable.",
    ),
]
PaymentsFile = Annotated[
    Path | None, typer.Option(metavar="FILE", help="Write a line for each payment, as .csv or .jsonl.")
]
SamplesFile = Annotated[
    Path | None,
    typer.Option(metavar="FILE", help="Write each sample of each gauge as CSV, while the run lasts."),
]
RayAddress = Annotated[
    str, typer.Option(metavar="ADDRESS", help="Run the peers on this Ray cluster: auto, or HOST:PORT.")
]
ListenHost = Annotated[
    str,
    typer.Option(metavar="HOST", help="With --ray: the address at which Ray's nodes reach this machine."),
]


@refusing()
def run(
    file: ScenarioFile,
    *,
    seed: Seed = None,
    world: Annotated[
        bool,
        typer.Option("--world", help="Run as a deterministic simulation, in one process on virtual time."),
    ] = False,
    json: Annotated[
        bool, typer.Option("--json", help="Print the result as JSON instead of the live view.")
    ] = False,
    report: Annotated[
        Path | None, typer.Option(help="Write report.html and result.json into this directory.")
    ] = None,
    out: Outputs = None,
    payments: PaymentsFile = None,
    samples: SamplesFile = None,
    fail_fast: Annotated[
        bool, typer.Option("--fail-fast", help="Stop as soon as an expectation can no longer be met.")
    ] = False,
    set_: Overrides = None,
    target: TargetNode = "",
    chain: ChainUrl = "",
    chain_cookie: ChainCookie = None,
    ray: RayAddress = "",
    web: Annotated[
        bool, typer.Option("--web", help="Serve the web dashboard on loopback during the run.")
    ] = False,
    listen: ListenHost = "",
    bitcoind: Bitcoind = False,
    metric: Annotated[
        list[str] | None,
        typer.Option(help="Also show and record this metric, such as payments.p99.5_s. Repeatable."),
    ] = None,
    prometheus: Prometheus = "",
) -> None:
    """Run a scenario. Exits with 0 if it passes, 1 if it fails, 2 if the file is invalid."""
    overrides = [*(set_ or ()), *(["fail_fast=true"] if fail_fast else [])]
    overrides += ON_BITCOIND if bitcoind else ()
    source = ScenarioSource.read(file, tell=True)
    if is_story(source.text):
        given = (world, report, out, payments, samples, overrides, target, chain, chain_cookie, ray, web)
        _replay(source, json=json, has_options=any((*given, listen, metric, prometheus, seed is not None)))
        return
    scenario = source.load(overrides)
    _check_metrics(scenario, metric or ())
    outputs = [OutputFile.parse(each) for each in out or ()]
    if report is not None:
        writable(report, "--report")
    chosen = chosen_seed(seed, scenario.seed)
    place = {"target": target, "chain": chain, "chain_cookie": chain_cookie, "ray": ray, "listen": listen}
    flags = {"world": world, "fail_fast": fail_fast, "bitcoind": bitcoind}
    again = reproduce("run", file, **flags, **place, set=set_, metric=metric, seed=chosen)
    show = QuietDisplay() if json else ScreenDisplay() if sys.stdout.isatty() else LineDisplay()
    with live_metrics(prometheus) as live, payment_log(payments) as log, sample_log(samples) as on_sample:
        where = RunModeOptions.of(
            world, target, chain, chain_cookie, ray=ray, listen=listen, web=web, live=live
        )
        result = execute(scenario, chosen, where, again, show, log, on_sample)
    is_as_written = not overrides and not scenario.topology.nodes
    result = replace(
        _with_metrics(result, metric or ()), scenario=source.text if is_as_written else shown(scenario)
    )
    if report is not None:
        reports.write(result, report)
    for output in outputs:
        output.write(result)
    _print(result, metric or (), report, json=json)
    if not result.holds:
        raise typer.Exit(FALLS_SHORT)


def _replay(source: ScenarioSource, *, json: bool, has_options: bool) -> None:
    if has_options:
        raise Refused(f"{source.path}: a story takes no option but --json; edit the file instead")
    replay(source.text, source.path, as_json=json)


def _print(result: RunResult, asked: Sequence[str], report: Path | None, *, json: bool) -> None:
    if json:
        typer.echo(reports.to_json(result).decode(), nl=False)
        return
    Console().print(verdict.render(result), crop=False)
    for name in (each for each in asked if each in result.metrics):
        typer.echo(f"{name}: {format_metric(name, result.metrics[name])}")
    if report is not None:
        typer.echo(f"report: {report / reports.PAGE}")


def _with_metrics(result: RunResult, asked: Sequence[str]) -> RunResult:
    found = {name: value for name in asked if (value := result.figure(name)) is not None}
    missing = [f"--metric {name} has no samples in this run" for name in asked if name not in found]
    return replace(result, metrics=result.metrics | found, warnings=[*result.warnings, *missing])


def _check_metrics(scenario: Scenario, asked: Sequence[str]) -> None:
    """Raises Refused."""
    for name in asked:
        if not is_metric(name, scenario):
            meant = closest(name, scenario)
            raise Refused(f"--metric {name}: no run measures it" + (f"; is it {meant}?" if meant else ""))
