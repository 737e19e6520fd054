"""`lnsim capacity FILE`: the highest payment rate at which a scenario holds."""

import math
import shlex
from pathlib import Path
from typing import Annotated

import msgspec
import typer
from msgspec.structs import replace

from lnsim.commands.capacity.page import COLUMNS, answer, render, row_of
from lnsim.commands.capacity.search import Trial, rate_of, search
from lnsim.commands.options import (
    FALLS_SHORT,
    ChainCookie,
    ChainUrl,
    Overrides,
    Seed,
    TargetNode,
    chosen_seed,
    refusing,
)
from lnsim.commands.run.execute import Where, execute
from lnsim.commands.run.show import Quiet
from lnsim.report import directory as reports
from lnsim.report.outputs import writable
from lnsim.report.result import RunResult
from lnsim.scenario.library import find
from lnsim.scenario.load import dump, load
from lnsim.scenario.model import Scenario

ROW = "{:>9} {:>9} {:>9} {:>9}  {}"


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
) -> None:
    """Find the highest payment rate at which the expectations hold and nothing is dropped.

    Exits with 0 if it finds one, 1 if not, 2 if the file is invalid.
    """
    file = find(file)
    scenario = load(file, set_ or ())
    rate_of(scenario)
    where = Where.of(
        world=world, target=target, chain=chain, chain_cookie=chain_cookie, ray="", listen="", web=False
    )
    if report is not None:
        writable(report, "--report")
    chosen = chosen_seed(seed, scenario.seed)
    subject = f"{scenario.name}, {where.mode} mode, seed {chosen}"
    typer.echo(f"{subject}, {scenario.duration_s:g} s for each rate\n{ROW.format(*COLUMNS)}")
    found = search(scenario, lambda each: _run(each, chosen, where, report), _tell, max_rate or math.inf)
    typer.echo("\n".join(["", *answer(found)]))
    if report is not None:
        reports.write_file(msgspec.json.encode(found), report / "capacity.json")
        reports.write_file(render(found, subject).encode(), report / reports.PAGE)
        typer.echo(f"report: {report / reports.PAGE}")
    if found.sustained is None or found.stopped:
        raise typer.Exit(FALLS_SHORT)


def _run(scenario: Scenario, seed: int, where: Where, report: Path | None) -> RunResult:
    result = execute(scenario, seed, where, "", Quiet())
    if report is not None:
        directory = report / f"{rate_of(scenario):g}"
        file, text = directory / f"{scenario.name}.yaml", dump(scenario)
        mode = {"world": ["--world"], "target": ["--target", "...", "--chain", "..."]}.get(where.mode, [])
        command = shlex.join(["lnsim", "run", str(file), *mode, "--seed", str(seed)])
        reports.write_file(text.encode(), file)
        reports.write(replace(result, scenario=text, command=command), directory)
    return result


def _tell(trial: Trial) -> None:
    typer.echo(ROW.format(*row_of(trial)))
