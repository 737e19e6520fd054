"""Runs one deterministic simulation for `search`, and returns its invariant violations."""

import datetime as dt
import traceback
from collections.abc import Callable
from pathlib import Path

from lnsim.commands.run.show import QuietDisplay
from lnsim.commands.world_run import MAX_SETTLING_S, run_world
from lnsim.report.result import RunResult
from lnsim.run.runner import RunInvocation
from lnsim.scenario import workloads as wl
from lnsim.scenario.model import Scenario

MAX_RUN_S = 240.0  # of the processor's time: most take seconds, closes by force under slow disks a minute
# of the world, where no channel ends by force: a hang is then told after seconds, not minutes
MAX_CALMING_S = 900.0
WORLD_START = dt.datetime(2026, 1, 1, tzinfo=dt.UTC)


def first_violations(scenario: Scenario, seed: int) -> tuple[str, ...]:
    return find_violations(scenario, seed, ends_at_violation=True)


def find_violations(scenario: Scenario, seed: int, *, ends_at_violation: bool = False) -> tuple[str, ...]:
    """The violated invariants, in words. Expectations are not checked: they belong to planned runs."""
    origin = RunInvocation("world", "", WORLD_START.isoformat())
    return told(
        lambda: run_world(
            scenario,
            seed,
            origin,
            QuietDisplay(),
            most_s=MAX_RUN_S,
            settling_s=_settling_s(scenario),
            ends_at_violation=ends_at_violation,
        )
    )


def _settling_s(scenario: Scenario) -> float:
    if any(
        isinstance(each, wl.ByForce | wl.DataLoss | wl.PeerHabit | wl.EdgeCases | wl.Negotiated)
        for each in scenario.workloads
    ):
        return MAX_SETTLING_S
    lasting_s = (getattr(each, field, 0.0) for each in scenario.workloads for field in ("hold_s", "for_s"))
    return MAX_CALMING_S + 2 * max(lasting_s, default=0.0)


def told(run: Callable[[], RunResult]) -> tuple[str, ...]:
    """Simulated peers are asked in our own process: a fault of the node that they run may end all of it."""
    try:
        return tuple(run().complaints)
    except Exception as error:  # noqa: BLE001 - whatever it is, it was found
        where = traceback.extract_tb(error.__traceback__)[-1]
        return (f"{error!r} in {where.name}, {Path(where.filename).name}:{where.lineno}",)
