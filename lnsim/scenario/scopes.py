"""The metric scopes of payments: one for each named workload, and one for each of its stages."""

from collections.abc import Iterator
from pathlib import Path

from lnsim.metrics.recorder import TimeWindow
from lnsim.scenario import workloads as wl
from lnsim.scenario.model import Scenario

ALL = ""  # of the run; each other scope begins the names of its metrics: burst.payments.settled
WARMUP = "warmup."  # payments that are due before warmup_s, which are in no other scope


def scopes(scenario: Scenario) -> dict[str, TimeWindow]:
    """The time window in which each scope's payments start, by the prefix of its metrics."""
    found = {ALL: TimeWindow(0.0, scenario.duration_s)}
    for workload in scenario.workloads:
        if isinstance(workload, wl.Payments | wl.Script) and (name := name_of(workload)):
            found[f"{name}."] = TimeWindow(workload.start_s, end_s(workload, scenario))
        if isinstance(workload, wl.Payments):
            found |= {f"{stage.name}.": window for stage, window in timed(workload) if stage.name}
    if not (warmup_s := scenario.warmup_s):
        return found
    measured = {
        name: TimeWindow(max(it.from_s, warmup_s), max(it.until_s, warmup_s)) for name, it in found.items()
    }
    return {WARMUP: TimeWindow(0.0, warmup_s), **measured}


def name_of(workload: wl.Payments | wl.Script) -> str:
    """What its own metrics begin with; empty where it has none."""
    return workload.name or (Path(workload.file).stem if isinstance(workload, wl.Script) else "")


def timed(workload: wl.Payments) -> Iterator[tuple[wl.RateStage, TimeWindow]]:
    """Its stages, each with its time."""
    from_s = workload.start_s
    for stage in workload.stages:
        yield stage, TimeWindow(from_s, from_s + stage.duration_s)
        from_s += stage.duration_s


def end_s(workload: wl.Lasting, scenario: Scenario) -> float:
    """When a workload stops beginning new things."""
    if isinstance(workload, wl.Payments) and workload.stages:
        return workload.start_s + sum(stage.duration_s for stage in workload.stages)
    if workload.duration_s is None:
        return scenario.duration_s
    return min(scenario.duration_s, workload.start_s + workload.duration_s)
