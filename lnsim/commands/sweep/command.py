"""`lnsim sweep FILE --vary PATH=A,B,C`: repeated, interleaved runs, and one table of them."""

from collections.abc import Callable, Sequence
from pathlib import Path
from statistics import fmean
from typing import Annotated

import typer
from msgspec import Struct
from msgspec.structs import replace
from rich.console import Console

from lnsim.commands.options import (
    FALLS_SHORT,
    INTERRUPTED,
    ChainCookie,
    ChainUrl,
    Prometheus,
    TargetNode,
    chosen_seed,
    fail,
    refusing,
)
from lnsim.commands.run.execute import RunModeOptions, execute
from lnsim.commands.run.invocation import live_metrics, reproduce, shown
from lnsim.commands.run.show import QuietDisplay
from lnsim.commands.sweep import store, summary
from lnsim.commands.sweep.plan import ParameterSweepPlan, ScenarioVariant, plan
from lnsim.report.directory import write_file
from lnsim.report.outputs import writable
from lnsim.report.result import RunResult
from lnsim.report.time_left import format_duration
from lnsim.run.runner import STOPPED
from lnsim.scenario.library import ScenarioFile
from lnsim.stages.target.target import check as check_target

MAX_REPEAT = 100
PAGE = "sweep.html"
SHARED = "topology.cluster.channels"  # simulated peers have these settings too


class _ParameterSweep(Struct, frozen=True):
    plan: ParameterSweepPlan
    directory: Path
    where: RunModeOptions
    seed: int
    run_again: Callable[[str, int], str]  # the command for one setting and seed


@refusing()
def sweep(
    file: ScenarioFile,
    *,
    vary: Annotated[
        list[str], typer.Option(metavar="PATH=A,B,C", help="The scenario field to vary, and its values.")
    ],
    repeat: Annotated[int, typer.Option(min=1, max=MAX_REPEAT, help="Runs of each value.")] = 5,
    report: Annotated[
        Path | None, typer.Option(help="Keep the runs and sweep.html in this directory. Default: NAME-sweep.")
    ] = None,
    metric: Annotated[
        list[str] | None, typer.Option(help="Show this metric instead of the usual ones. Repeatable.")
    ] = None,
    seed: Annotated[
        int | None, typer.Option(help="RNG seed of the first round. Default: the file's, or a random one.")
    ] = None,
    world: Annotated[
        bool, typer.Option("--world", help="Run as deterministic simulations, on virtual time.")
    ] = False,
    set_: Annotated[
        list[str] | None, typer.Option("--set", help="Override a field in every run: PATH=VALUE. Repeatable.")
    ] = None,
    target: TargetNode = "",
    chain: ChainUrl = "",
    chain_cookie: ChainCookie = None,
    prometheus: Prometheus = "",
) -> None:
    """Run a scenario with several values of one field. The same command resumes an interrupted sweep."""
    if len(vary) > 1:
        fail("--vary: a sweep varies one field; fix the others with --set")
    overrides = set_ or []
    options = {"world": world, "target": target, "chain": chain, "chain_cookie": chain_cookie}

    def run_again(setting: str, seed: int) -> str:
        return reproduce("run", file, **options, set=[*overrides, setting], seed=seed)

    try:
        with live_metrics(prometheus) as live:
            where = RunModeOptions.of(world, target, chain, chain_cookie, live=live)
            planned = plan(file, vary[0], overrides)
            first = planned.variants[0].scenario
            _check_mode(planned, where)
            directory = report or Path(f"{first.name}-sweep")
            writable(directory, "--report")
            mode = where.mode_of(first) if where.target is None else f"target {where.target.node_id}"
            seed = store.begin(directory, planned, mode, first.seed if seed is None else seed, chosen_seed())
            results = _run_all(
                _ParameterSweep(planned, directory, where, seed, run_again), repeat, metric or ()
            )
        found = summary.summarise(planned.path, results, metric or ())
        again = reproduce(
            "sweep", file, **options, set=set_, vary=vary, metric=metric, repeat=repeat, seed=seed
        )
        write_file(summary.render_page(found, again).encode(), directory / PAGE)
    except KeyboardInterrupt:
        fail("stopped; the finished runs are kept, and the same command resumes", INTERRUPTED)
    Console().print(summary.render(found))
    typer.echo(f"reproduce: {again}\nreport: {directory / PAGE}")
    if any(row.passed < row.runs for row in found.rows):
        raise typer.Exit(FALLS_SHORT)


def _check_mode(planned: ParameterSweepPlan, where: RunModeOptions) -> None:
    """Raises Refused."""
    first = planned.variants[0].scenario
    if where.target is not None:
        if planned.path.startswith("topology.cluster.") and not planned.path.startswith(SHARED):
            fail(f"--vary {planned.path}: a target is not started here; vary its load or peers")
        for variant in planned.variants:
            check_target(variant.scenario, has_chain=where.chain is not None)
    elif where.mode not in first.modes:
        fail(f"{first.name}: runs in {' and '.join(first.modes)} mode only (modes)")


def _run_all(job: _ParameterSweep, repeat: int, metrics: Sequence[str]) -> dict[str, list[RunResult]]:
    order = job.plan.order(repeat)
    kept = [store.finished(job.directory, variant, turn) for turn, variant in order]
    left = kept.count(None)
    typer.echo(
        f"seed {job.seed}: {len(order) - left} of {len(order)} runs are already in {job.directory}", err=True
    )
    results: dict[str, list[RunResult]] = {variant.value: [] for variant in job.plan.variants}
    done: list[RunResult] = []
    for (turn, variant), before in zip(order, kept, strict=True):
        result = before
        if result is None:
            wait = f", about {format_duration(left * fmean(run.wall_s for run in done))} left" if done else ""
            typer.echo(
                f"run {len(done) + 1}/{len(order)}: {job.plan.path}={variant.value}, round {turn}{wait}",
                err=True,
            )
            result = _run_one(job, variant, turn)
            left -= 1
        results[variant.value].append(result)
        done.append(result)
        if len(done) == len(results):  # a misspelt metric costs one round, not the whole sweep
            summary.chosen_metrics(done, metrics)
    return results


def _run_one(job: _ParameterSweep, variant: ScenarioVariant, turn: int) -> RunResult:
    """All values of a round share a seed, so that they see the same traffic as far as they can."""
    seed = job.seed + turn - 1
    setting = f"{job.plan.path}={variant.value}"
    result = execute(variant.scenario, seed, job.where, job.run_again(setting, seed), QuietDisplay())
    if STOPPED in result.complaints:  # the run took the Ctrl-C, and is no sample
        raise KeyboardInterrupt
    result = replace(result, scenario=shown(variant.scenario))
    store.keep(job.directory, variant, turn, result)
    return result
