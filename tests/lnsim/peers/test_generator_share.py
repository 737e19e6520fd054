"""What the load generator takes is measured beside the run, and told where it is what limits."""

import os

import pytest

from lnsim.metrics.recorder import MetricsRecorder
from lnsim.peers.gauges import LoadGeneratorSampler, generator_bottleneck
from lnsim.process.process import ResourceUsage

CORES = os.cpu_count() or 1


class Worker:
    pid = 1

    def __init__(self) -> None:
        self.cpu_s = 5.0  # from before the run

    def usage(self) -> ResourceUsage:
        return ResourceUsage(self.cpu_s)


def shares(*, here: bool) -> dict[str, float]:
    """Of ten seconds in which one worker was busy for nine of them, and another for one."""
    now_s = 0.0
    recorder = MetricsRecorder(lambda: now_s)
    gauge = LoadGeneratorSampler(recorder, lambda: now_s)
    busy, idle = Worker(), Worker()
    gauge.sample([busy, idle], here=here)
    gauge.sample([busy, idle], here=here)  # too soon to tell
    now_s, busy.cpu_s, idle.cpu_s = 10.0, 14.0, 6.0
    gauge.sample([busy, idle], here=here)
    return recorder.metrics()


def test_the_generators_share_is_of_the_whole_machine_and_its_busiest_process_of_one_core():
    metrics = shares(here=True)
    assert metrics["generator.machine_share.mean"] == pytest.approx(1 / CORES, abs=0.1)
    assert metrics["generator.busiest_share.mean"] == pytest.approx(0.9)
    assert 0 <= metrics["machine.busy_share.mean"] <= 1


def test_workers_on_other_machines_take_nothing_of_this_one():
    metrics = shares(here=False)
    assert metrics["generator.machine_share.mean"] < 0.1
    assert metrics["generator.busiest_share.mean"] == pytest.approx(0.9)


@pytest.mark.parametrize(
    ("busiest", "machine", "share", "told"),
    [
        (0.97, 0.6, 0.4, "was busy 97% of the time"),
        (0.5, 0.99, 0.3, "took 30% of it"),
        (0.5, 0.99, 0.1, ""),
        (0.5, 0.6, 0.5, ""),
    ],
)
def test_a_saturated_load_generator_is_reported(busiest, machine, share, told):
    names = ("generator.busiest_share", "machine.busy_share", "generator.machine_share")
    metrics = {f"{name}.mean": value for name, value in zip(names, (busiest, machine, share), strict=True)}
    warning = generator_bottleneck(metrics)
    assert told in warning
    assert bool(warning) == bool(told)
    assert not generator_bottleneck({})
