"""`lnsim compare RUN1 RUN2`: two sets of runs, tested for significant changes."""

from pathlib import Path
from typing import Annotated

import typer
from rich.console import Console

from lnsim.commands.options import FALLS_SHORT, fail, refusing
from lnsim.report import compare_page, compare_table, directory
from lnsim.report.compare import ADVISED_RUNS, MAX_NOTABLE, RunComparison, regressions
from lnsim.report.compare import compare as compare_results

MIN_GATE_RUNS = 3  # a side: with fewer, the test misses even large regressions
PAGE = "compare.html"


@refusing()
def compare(
    run1: Annotated[Path, typer.Argument(help="A --report directory, or a directory of several.")],
    run2: Annotated[Path, typer.Argument(help="The run or runs to compare it with.")],
    *,
    report: Annotated[Path | None, typer.Option(help="Write an HTML comparison into this directory.")] = None,
    metric: Annotated[
        list[str] | None,
        typer.Option(
            help="Make this a key metric, in place of the usual ones. Any percentile works. Repeatable."
        ),
    ] = None,
    fail_on_regression: Annotated[
        bool,
        typer.Option(
            "--fail-on-regression",
            help="Exit with 1 if the second side is significantly worse, with 2 if there are too few runs.",
        ),
    ] = False,
    tolerance: Annotated[
        float,
        typer.Option(
            min=0, metavar="PERCENT", help="With --fail-on-regression: accept a worsening of up to this size."
        ),
    ] = 0.0,
) -> None:
    """Test two sets of runs for significant changes. Runs with the same seed are compared in pairs."""
    if tolerance and not fail_on_regression:
        raise typer.BadParameter("has no effect alone; add --fail-on-regression", param_hint="--tolerance")
    comparison = compare_results(directory.read_all(run1), directory.read_all(run2), metric or ())
    if report is not None:
        directory.write_file(compare_page.render(comparison).encode(), report / PAGE)
    Console().print(compare_table.render(comparison))
    if report is not None:
        typer.echo(f"report: {report / PAGE}")
    if fail_on_regression:
        _gate(comparison, tolerance / 100)


def _gate(comparison: RunComparison, tolerance: float) -> None:
    if found := regressions(comparison, tolerance):
        more = f" and {len(found) - MAX_NOTABLE} more" if len(found) > MAX_NOTABLE else ""
        fail(f"regression: {', '.join(found[:MAX_NOTABLE])}{more}", FALLS_SHORT)
    if min(comparison.runs) < MIN_GATE_RUNS:
        first, second = comparison.runs
        fail(
            f"--fail-on-regression: too few runs to tell ({first} and {second}); "
            f"it needs {MIN_GATE_RUNS} a side, and {ADVISED_RUNS} are advised"
        )
