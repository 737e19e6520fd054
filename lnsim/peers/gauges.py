"""Samples real processes into time series: CPU, memory, message rates and chain height."""

import asyncio
import os
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Final, Protocol, TypeVar

import psutil

from lnsim.metrics.histogram import Histogram
from lnsim.metrics.recorder import MetricsRecorder, MetricsSnapshot
from lnsim.metrics.recorder import UnitHistogram as InHistogram
from lnsim.process.api_client import CallFailed
from lnsim.process.process import ChildProcess, ResourceUsage
from node.schema.status import NodeInfo

PATIENCE_S = 2.0  # for an answer: a stalled process must not delay the others' samples
COUNTED: Final = ("messages_in", "messages_out", "bytes_in", "bytes_out")
MIN_SESSIONS = 100  # with fewer, what a frontend needs for itself hides what it needs for each
WINDOWS = {"p50": 0.5, "p99": 0.99}
WATCHED = "gossip.propagation"  # the one worker histogram that is also reported per second

T = TypeVar("T")


class MeasuredProcess(Protocol):
    """A local or remote process whose resource usage can be read."""

    @property
    def pid(self) -> int | None:
        """None where it is not running."""
        ...

    def usage(self) -> ResourceUsage: ...


class ProcessSampler:
    """Keeps the previous sample, to compute rates."""

    def __init__(self, recorder: MetricsRecorder, clock: Callable[[], float]) -> None:
        self.totals: Counter[str] = Counter()  # of the rate metrics, summed over restarts
        self._recorder = recorder
        self._clock = clock
        self._usage: dict[str, tuple[float, list[ResourceUsage]]] = {}
        self._counts: dict[str, tuple[float, int]] = {}
        self._snapshots: dict[str, MetricsSnapshot] = {}
        self._empty_mb: dict[str, float] = {}  # memory of each process before anybody connected
        self._most: dict[tuple[str, int], int] = {}  # peak sessions, of each instance of a frontend

    def before(self, rows: Mapping[str, Sequence[MeasuredProcess]]) -> None:
        """Take the baseline: all processes are up, and no peer is connected."""
        self._empty_mb = {name: sum(child.usage().rss_mb for child in rows[name]) for name in rows}

    def processes(self, rows: Mapping[str, Sequence[MeasuredProcess]]) -> None:
        """Sample CPU, in cores, and memory for each row of one or more processes.

        A row of which none runs is skipped.
        """
        for name, children in rows.items():
            if all(child.pid is None for child in children):
                continue
            now_s, usages = self._clock(), [child.usage() for child in children]
            then_s, earlier = self._usage.get(name, (now_s, usages))
            self._usage[name] = now_s, usages
            if (passed_s := now_s - then_s) > 0:
                # Each by itself: the sum of those that run would jump when one of them returns.
                pairs = list(zip(usages, earlier, strict=False))
                cpu_s = sum(max(0.0, now.cpu_s - then.cpu_s) for now, then in pairs)
                log_kb = sum(now.log_kb - then.log_kb for now, then in pairs)
                self._recorder.sample(f"{name}.cpu_share", cpu_s / passed_s)
                self._recorder.sample(f"{name}.log_kb_per_s", log_kb / passed_s)
            running = (usage for usage, child in zip(usages, children, strict=True) if child.pid is not None)
            self._recorder.sample(f"{name}.rss_mb", sum(usage.rss_mb for usage in running))

    def backend(self, info: NodeInfo, frontends: Sequence[str]) -> None:
        """From the answer to getinfo."""
        self._rate("backend.commits", info["store"]["commits"])
        linked = {status["id"]: status for status in info["frontends"]}
        for name in frontends:
            status = linked.get(name)
            self._recorder.sample(f"{name}.sessions", status["sessions"] if status else 0)
            if status is None:
                continue
            self._recorder.sample(f"{name}.link_delay_ms", status["delay_ms"])
            for counted in COUNTED:
                self._rate(f"{name}.{counted}", status[counted])

    def memory(self, frontends: Mapping[str, ChildProcess], info: NodeInfo) -> None:
        """Sample each frontend's memory per session, by its peak session count: memory is rarely given back."""
        for status in info["frontends"]:
            name = status["id"]
            child = frontends.get(name)
            if child is None or child.pid is None:
                continue
            life = name, child.restarts
            most = self._most[life] = max(status["sessions"], self._most.get(life, 0))
            if most >= MIN_SESSIONS:
                grown_kib = (child.usage().rss_mb - self._empty_mb[name]) * 1e6 / 1024
                self._recorder.sample(f"{name}.kib_per_session", max(0.0, grown_kib) / most)

    def chain(self, height: int) -> None:
        self._recorder.sample("chain.height", height)

    def workers(self, stats: Mapping[str, Mapping[str, Any]]) -> None:
        """Merge the new measurements from the workers' answers to `stats`, which are keyed by worker name."""
        connected: Counter[str] = Counter()
        ready: Counter[str] = Counter()
        news = Histogram()
        for name, answer in stats.items():
            for group, swarm in answer["swarms"].items():
                connected[group] += swarm["connected"]
                ready[group] += swarm["ready"]
            fresh = self._fresh(name, MetricsSnapshot.from_plain(answer["snapshot"]))
            self._recorder.merge(fresh)
            if WATCHED in fresh.histograms:
                news.merge(fresh.histograms[WATCHED].histogram)
        for group, count in connected.items():
            self._recorder.sample(f"swarm.{group}.connected", count)
            self._recorder.sample(f"swarm.{group}.ready", ready[group])
        if news.count:
            for key, share in WINDOWS.items():
                self._recorder.sample(f"{WATCHED}.{key}_s", news.percentile(share))

    def _fresh(self, worker: str, now: MetricsSnapshot) -> MetricsSnapshot:
        """What this worker measured since we last asked it."""
        then = self._snapshots.get(worker, MetricsSnapshot({}, {}))
        self._snapshots[worker] = now
        histograms = {}
        for name, measured in now.histograms.items():
            before = then.histograms.get(name, InHistogram(measured.unit, Histogram()))
            histograms[name] = InHistogram(measured.unit, measured.histogram.since(before.histogram))
        counters = {name: value - then.counters.get(name, 0) for name, value in now.counters.items()}
        return MetricsSnapshot(counters, histograms)

    def _rate(self, name: str, count: int) -> None:
        """Sample a counter's rate since the last sample. A restarted process counts from zero."""
        now_s = self._clock()
        then_s, before = self._counts.get(name, (now_s, 0))
        self._counts[name] = now_s, count
        done = count - before if count >= before else count
        self.totals[name] += done
        if now_s > then_s:
            self._recorder.sample(f"{name}_per_s", done / (now_s - then_s))


async def answer_or_none(call: Awaitable[T]) -> T | None:
    """The answer, or None after an error or a timeout, since processes may be killed."""
    try:
        async with asyncio.timeout(PATIENCE_S):
            return await call
    except (CallFailed, TimeoutError):
        return None


# The load generator's own CPU use, and whether it is the bottleneck.

BUSY_SHARE = 0.9  # of a core: a single-threaded process is saturated
FULL_SHARE = 0.95  # of the machine
NOTABLE_SHARE = 0.2  # of a full machine: what the node would gain without us
MIN_INTERVAL_S = 0.1  # CPU time is counted in hundredths of a second


class LoadGeneratorSampler:
    """Samples `generator.machine_share`, `generator.busiest_share` and `machine.busy_share`."""

    def __init__(self, recorder: MetricsRecorder, clock: Callable[[], float]) -> None:
        self._recorder = recorder
        self._clock = clock
        self._own = psutil.Process()
        self._seen_s: float | None = None
        self._cpu_s: dict[int, float] = {}
        self._idle_s = 0.0

    def sample(self, workers: Sequence[MeasuredProcess], *, here: bool = True) -> None:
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

    def _read(self, workers: Sequence[MeasuredProcess]) -> dict[int, float]:
        """CPU seconds so far, of this process and of each worker."""
        times = self._own.cpu_times()
        spent = {number: worker.usage().cpu_s for number, worker in enumerate(workers)}
        return {OURS: times.user + times.system, **spent}


OURS = -1  # this process, beside the workers' numbers


def _idle_s() -> float:
    """The machine's idle CPU seconds so far. Steal time is not included."""
    times = psutil.cpu_times()
    return float(times.idle + getattr(times, "iowait", 0.0))


def generator_bottleneck(metrics: Mapping[str, float]) -> str:
    """Why the run measures its load generator more than the node; empty if it does not."""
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
