"""Runs one scenario as a deterministic simulation, on virtual time."""

import asyncio
import contextlib
import gc
import math
import time
from collections.abc import Iterator
from pathlib import Path

from msgspec.structs import replace

from lnsim.commands.run.show import ProgressDisplay, QuietDisplay
from lnsim.metrics.recorder import MetricsRecorder
from lnsim.report.result import RunResult
from lnsim.run.runner import STOPPED, RunInvocation, ScenarioRun
from lnsim.run.timing import ScenarioClock
from lnsim.scenario.model import Scenario
from lnsim.stages.world.loop import SimulationStuck, VirtualLoop, patience, run
from lnsim.stages.world.memo import memoizing
from lnsim.stages.world.stage import WorldStage
from node.config.model import LogConfig
from node.runtime import logs

# Allowed after the scenario's end: a force close takes hundreds of blocks, each with time to act on it.
MAX_SETTLING_S = 4 * 3_600.0
VIOLATION_POLL_S = 0.5
COLLECTIONS = (50_000, 20, 100)  # gc's thresholds: a sixth of the time is saved


def run_world(
    scenario: Scenario,
    seed: int,
    origin: RunInvocation,
    show: ProgressDisplay,
    trace_file: Path | None = None,
    most_s: float = math.inf,
    *,
    may_be_stopped: bool = False,
    settling_s: float = MAX_SETTLING_S,
    ends_at_violation: bool = False,
) -> RunResult:
    """The same scenario and seed give an identical run. `trace_file` gets a line for each interaction.

    A run fails if it has not ended `settling_s` after its scenario, or if it takes more than `most_s` of CPU
    time. If it `may_be_stopped`, Ctrl-C ends the run and not its caller. With `ends_at_violation`, the result
    has only the first violations.
    """
    began_s, begun = (
        time.perf_counter(),
        list[ScenarioRun](),
    )  # to report a run that did not end

    async def play() -> RunResult:
        clock = ScenarioClock()
        stage = WorldStage(scenario, seed, MetricsRecorder(clock.now_s), show.say, trace_file)
        begun.append(ScenarioRun(stage, clock, origin, show.say))
        return await _shown(begun[0], stage, show, most_s, ends_at_violation=ends_at_violation)

    with _rare_collections(), memoizing():
        try:
            result = run(play(), scenario.duration_s + settling_s)
        except SimulationStuck as stuck:
            result = begun[0].aborted_result(str(stuck))
        except KeyboardInterrupt:
            if not (may_be_stopped and begun):
                raise
            result = begun[0].aborted_result(STOPPED)
    return replace(result, wall_s=time.perf_counter() - began_s)


@contextlib.contextmanager
def _rare_collections() -> Iterator[None]:
    """A world makes few cycles and many long-lived values, which the collector would look at again and again."""
    thresholds = gc.get_threshold()
    caller_has_frozen = gc.get_freeze_count() > 0  # `unfreeze` would undo that too
    if caller_has_frozen:
        gc.collect()
    else:
        gc.freeze()
    gc.set_threshold(*COLLECTIONS)
    try:
        yield
    finally:
        gc.set_threshold(*thresholds)
        if not caller_has_frozen:
            gc.unfreeze()


async def _until_violation(scenario_run: ScenarioRun) -> RunResult:
    """A broken node makes the final checks wait out their timeouts, which costs more than the whole scenario."""
    violations: list[str] = []

    async def watch(limit: asyncio.Timeout) -> None:
        while not violations:
            await asyncio.sleep(VIOLATION_POLL_S)
            violations.extend(scenario_run.violations_so_far)
        if scenario_run.phase != "stopping":
            limit.reschedule(0.0)

    try:
        async with asyncio.timeout(None) as limit:
            watching = asyncio.create_task(watch(limit), name="first violation")
            try:
                return await scenario_run.run()
            finally:
                watching.cancel()
    except TimeoutError:
        if not violations:
            raise
        return replace(scenario_run.aborted_result(""), complaints=violations)


async def _shown(
    told: ScenarioRun, stage: WorldStage, show: ProgressDisplay, most_s: float, *, ends_at_violation: bool
) -> RunResult:
    loop = asyncio.get_running_loop()
    assert isinstance(loop, VirtualLoop)
    stage.overheard.is_silent = isinstance(show, QuietDisplay)
    showing = asyncio.create_task(show.run(told), name="show")
    try:
        logging = logs.for_a_while(LogConfig(level="warning", format="text"), stage.overheard)
        with logging, patience(loop, most_s):
            result = await (_until_violation(told) if ends_at_violation else told.run())
    finally:
        showing.cancel()
        await asyncio.gather(showing, return_exceptions=True)
        stage.world.close()
    trace = stage.world.trace
    show.say("info", f"trace {trace.digest}: {trace.lines} lines of {loop.time():.1f} s")
    return result
