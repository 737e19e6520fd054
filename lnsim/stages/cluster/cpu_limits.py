"""Holds the node's processes to a scenario's CPU limits, and measures whether they got what the limits allow."""

import time
from collections.abc import Callable, Mapping
from functools import partial

from msgspec import Struct

from lnsim.metrics.recorder import MetricsRecorder
from lnsim.process.api_client import CallFailed
from lnsim.process.cgroups import CpuCgroup, ParentCgroup, Throttling, run_queue_s
from lnsim.process.footprint import cpu_s
from lnsim.process.process import ChildProcess
from lnsim.scenario.clusters import cpu_limits
from lnsim.scenario.model import ClusterSpec
from node.errors import Refused

FIELD = "topology.cluster.hosts"


class CpuReading(Struct, frozen=True):
    """The counters of one process at one moment."""

    at_s: float
    pid: int
    used_s: float
    queued_s: float
    throttling: Throttling


class QuotaUse(Struct, frozen=True):
    """What a process made of its quota between two readings."""

    quota_share: float  # used
    throttled_share: float  # of the periods
    starved_share: float  # of the quota: unused while the process waited for a core


def quota_use(before: CpuReading, after: CpuReading, cores: float, period_s: float) -> QuotaUse:
    passed_s = after.at_s - before.at_s
    used = (after.used_s - before.used_s) / passed_s / cores
    throttled_s = after.throttling.seconds - before.throttling.seconds
    waited_s = after.queued_s - before.queued_s - throttled_s  # the kernel counts throttling as waiting
    return QuotaUse(
        quota_share=used,
        throttled_share=min(
            1.0, (after.throttling.periods - before.throttling.periods) * period_s / passed_s
        ),
        starved_share=max(0.0, min(waited_s / passed_s, 1 - used)),
    )


class CpuLimits:
    """A cgroup for each limited process, from `apply` until `lift`."""

    def __init__(self, cluster: ClusterSpec, report_violation: Callable[[str], None]) -> None:
        """Raises Refused where cgroups cannot be used, which it finds out by making and removing each."""
        limits = cpu_limits(cluster)
        self._report_violation = report_violation
        self._groups: dict[str, CpuCgroup] = {}
        self._limited: dict[str, ChildProcess] = {}
        self._sampled: dict[str, CpuReading] = {}
        if not limits:
            return
        try:
            parent = ParentCgroup.find()
            parent.remove_abandoned()
            for name, cores in limits.items():
                group = self._groups[name] = CpuCgroup(parent, name, cores, cluster.hosts.period_s)
                group.create()
                group.remove()
        except Refused as error:
            raise Refused(f"{FIELD}: {error}") from error

    def apply(self, children: Mapping[str, ChildProcess]) -> None:
        """Limit the processes from now on, also after their restarts. Raises CallFailed."""
        for name, group in self._groups.items():
            try:
                group.create()
            except Refused as error:
                raise CallFailed(f"{FIELD}: {error}") from error
            child = self._limited[name] = children[name]
            child.on_spawn = partial(self._add, name)
            if child.pid is not None:
                self._add(name, child.pid)
        self._sampled = self.read()

    def add(self, name: str, pid: int) -> None:
        """Limit a new process in place of the one that had this name, if that was limited."""
        if name in self._limited:
            self._add(name, pid)

    def lift(self) -> list[str]:
        """Remove the groups, and return the paths of those that could not be removed yet."""
        for child in self._limited.values():
            child.on_spawn = None
        self._limited.clear()
        # in reverse, since the first one turns the controller off again
        return [str(group.path) for group in reversed(self._groups.values()) if not group.remove()]

    def read(self) -> dict[str, CpuReading]:
        """The counters of the limited processes that are running."""
        found = {}
        for name, child in self._limited.items():
            if (pid := child.pid) is None:
                continue
            try:
                used_s = cpu_s(pid)
            except CallFailed:  # it has just been killed
                continue
            throttling = self._groups[name].throttling()
            found[name] = CpuReading(time.monotonic(), pid, used_s, run_queue_s(pid), throttling)
        return found

    def between(
        self, before: Mapping[str, CpuReading], after: Mapping[str, CpuReading]
    ) -> dict[str, QuotaUse]:
        """By process, unless it was restarted meanwhile."""
        return {
            name: quota_use(before[name], after[name], group.cores, group.period_s)
            for name, group in self._groups.items()
            if name in before and name in after and before[name].pid == after[name].pid
        }

    def sample(self, recorder: MetricsRecorder) -> None:
        before, self._sampled = self._sampled, self.read()
        for name, use in self.between(before, self._sampled).items():
            for figure in QuotaUse.__struct_fields__:
                recorder.sample(f"{name}.{figure}", getattr(use, figure))

    def _add(self, name: str, pid: int) -> None:
        try:
            self._groups[name].add(pid)
        except OSError as error:
            self._report_violation(
                f"{name} runs without its CPU limit: {self._groups[name].path}: {error.strerror}"
            )
