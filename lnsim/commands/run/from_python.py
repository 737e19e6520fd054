"""The implementation of `lnsim.run(scenario)`."""

import asyncio
import shlex
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from os import PathLike
from pathlib import Path

from msgspec.structs import replace

from lnsim.commands.options import (
    chosen_seed,
)
from lnsim.commands.run.execute import RunModeOptions, execute
from lnsim.commands.run.invocation import ScenarioSource, redacted, shown
from lnsim.commands.run.show import QuietDisplay
from lnsim.report import directory as reports
from lnsim.report.outputs import writable
from lnsim.report.result import RunResult
from lnsim.run.runner import STOPPED
from lnsim.scenario.load import as_text
from node.inputs.yaml_files import parse_yaml


def run(
    given: str | PathLike[str] | Mapping[str, object],
    seed: int | None,
    world: bool,
    overrides: Mapping[str, object],
    report: str | PathLike[str] | None,
) -> RunResult:
    """Raises Refused, and KeyboardInterrupt once everything is stopped."""
    source = (
        ScenarioSource(Path("scenario.yaml"), as_text(given))
        if isinstance(given, Mapping)
        else ScenarioSource.read(Path(given))
    )
    settings = [f"{field}={as_text(value)}" for field, value in overrides.items()]
    scenario = source.load(settings)
    if report is not None:
        writable(Path(report), "report")
    seed = chosen_seed(seed, scenario.seed)
    if isinstance(given, Mapping):  # there is no file to name
        again = f"lnsim.run({parse_yaml(shown(scenario), 'scenario')!r}, seed={seed}, world={world})"
    else:
        options = [*(["--world"] if world else []), *(f"--set={redacted(each)}" for each in settings)]
        again = shlex.join(["lnsim", "run", str(Path(given)), *options, "--seed", str(seed)])
    arguments = scenario, seed, RunModeOptions(world=world), again, QuietDisplay()
    if _is_in_event_loop():  # as in a notebook, and the run needs a loop of its own
        with ThreadPoolExecutor(1) as thread:
            result = thread.submit(execute, *arguments).result()
    else:
        result = execute(*arguments)
    if STOPPED in result.complaints:  # or Ctrl-C would only lead to the caller's next run
        raise KeyboardInterrupt
    result = replace(result, scenario=shown(scenario))
    if report is not None:
        reports.write(result, Path(report))
    return result


def _is_in_event_loop() -> bool:
    try:
        return asyncio.get_running_loop().is_running()
    except RuntimeError:
        return False
