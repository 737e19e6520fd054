"""What the load generator itself takes of the machine, and whether that is what limits."""

import os
from collections.abc import Callable, Mapping, Sequence

import psutil

from lnsim.metrics.recorder import Recorder
from lnsim.peers.gauges import Measured

BUSY_SHARE = 0.9  # of a core: a process of one loop that has no more to give
FULL_SHARE = 0.95  # of the machine
NOTABLE_SHARE = 0.2  # of a full machine: what the node would gain without us
MIN_INTERVAL_S = 0.1  # CPU time is counted in hundredths of a second


class GeneratorGauge:
    """Mutable; remembers the last look. Samples `generator.machine_share`, `generator.busiest_share`, `machine.busy_share`."""

    def __init__(self, recorder: Recorder, clock: Callable[[], float]) -> None:
        self._recorder = recorder
        self._clock = clock
        self._own = psutil.Process()
        self._seen_s: float | None = None
        self._cpu_s: dict[int, float] = {}
        self._idle_s = 0.0

    def sample(self, workers: Sequence[Measured], *, here: bool = True) -> None:
        """`here`: whether the workers are on this machine; elsewhere they take nothing of it."""
        now_s = self._clock()
        passed_s = 0.0 if self._seen_s is None else now_s - self._seen_s
        if self._seen_s is not None and passed_s < MIN_INTERVAL_S:
            return
        cpu_s, idle_s = self._read(workers), _idle_s()
        if self._seen_s is not None:
            spent_s = {number: spent - self._cpu_s.get(number, 0.0) for number, spent in cpu_s.items()}
            local_s = sum(spent_s.values()) if here else spent_s[OURS]
            machine_s = passed_s * (os.cpu_count() or 1)
            sample = self._recorder.sample
            sample("generator.machine_share", min(1.0, local_s / machine_s))
            sample("generator.busiest_share", min(1.0, max(spent_s.values()) / passed_s))
            sample("machine.busy_share", min(1.0, max(0.0, 1 - (idle_s - self._idle_s) / machine_s)))
        self._seen_s, self._cpu_s, self._idle_s = now_s, cpu_s, idle_s

    def _read(self, workers: Sequence[Measured]) -> dict[int, float]:
        """CPU seconds so far, of this process and of each worker."""
        times = self._own.cpu_times()
        spent = {number: worker.usage().cpu_s for number, worker in enumerate(workers)}
        return {OURS: times.user + times.system, **spent}


OURS = -1  # this process, beside the workers' numbers


def _idle_s() -> float:
    """CPU seconds that nobody wanted so far. What a host withholds from its guest is not among them."""
    times = psutil.cpu_times()
    return float(times.idle + getattr(times, "iowait", 0.0))


def limit(metrics: Mapping[str, float]) -> str:
    """Why a run says more about its generator than about the node; empty where it does not."""
    share = metrics.get("generator.machine_share.mean", 0.0)
    busiest = metrics.get("generator.busiest_share.mean", 0.0)
    if busiest >= BUSY_SHARE:
        return (
            f"the load generator limits this run: one of its processes was busy {busiest:.0%} of the time; "
            "the node may do more (`prepared: true` makes payments cheaper for who makes them)"
        )
    if metrics.get("machine.busy_share.mean", 0.0) >= FULL_SHARE and share >= NOTABLE_SHARE:
        return f"this machine was full, and the load generator took {share:.0%} of it; on its own the node does more"
    return ""
