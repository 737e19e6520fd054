"""What is asked of processes becomes series; who was started anew counts from zero, and nothing counts twice."""

import asyncio

import pytest

from lnsim.metrics.recorder import MetricsRecorder
from lnsim.peers import gauges as cluster_gauges
from lnsim.peers.gauges import ProcessSampler, answer_or_none
from lnsim.process.api_client import CallFailed
from lnsim.process.process import ResourceUsage


class Alive:
    """A process that has not ended."""

    pid, restarts, rss_mb, log_kb, cpu_s = 1, 0, 60.0, 0.0, 0.0

    def usage(self) -> ResourceUsage:
        return ResourceUsage(self.cpu_s, self.rss_mb, self.log_kb)


class Bench:
    def __init__(self):
        self.now_s = 0.0
        self.recorder = MetricsRecorder(self.now)
        self.gauges = ProcessSampler(self.recorder, self.now)

    def now(self) -> float:
        return self.now_s

    def values(self, name: str) -> list[float]:
        return self.recorder.series()[name].values


@pytest.fixture
def bench():
    return Bench()


def info(commits: int, *frontends: dict) -> dict:
    return {"store": {"commits": commits}, "frontends": frontends}


def frontend(name: str, messages: int, sessions: int = 1) -> dict:
    counts = dict.fromkeys(("messages_in", "messages_out", "bytes_in", "bytes_out"), messages)
    return {"id": name, "sessions": sessions, "delay_ms": 1.5, **counts}


def test_counts_become_rates_by_the_time_that_passed(bench):
    for now_s, commits in ((0, 100), (1, 110), (3, 150)):
        bench.now_s = now_s
        bench.gauges.backend(info(commits, frontend("f1", commits)), ["f1"])
    assert bench.values("backend.commits_per_s") == [10, 20]
    assert bench.values("f1.messages_in_per_s") == [10, 20]
    assert bench.values("f1.link_delay_ms") == [1.5, 1.5, 1.5]


def test_a_process_started_anew_counts_from_zero(bench):
    for now_s, commits in enumerate((100, 110, 7)):
        bench.now_s = float(now_s)
        bench.gauges.backend(info(commits), [])
    assert bench.values("backend.commits_per_s") == [10, 7]


def test_a_failover_invents_no_cpu_time_and_loses_none(bench):
    leader, standby = Alive(), Alive()
    for bench.now_s, leader.pid, leader.cpu_s, standby.cpu_s in (
        (0, 1, 9, 2),
        (1, None, 9.25, 2.5),
        (2, 3, 9.5, 2.75),
    ):
        bench.gauges.processes({"backend": [leader, standby]})
    assert bench.values("backend.cpu_share") == [0.75, 0.5]
    assert bench.values("backend.rss_mb") == [120, 60, 120]


def test_a_log_that_grows_has_its_rate(bench):
    child = Alive()
    for now_s, child.log_kb in ((0, 5.0), (1, 5.0), (3, 105.0)):
        bench.now_s = float(now_s)
        bench.gauges.processes({"backend": [child]})
    assert bench.values("backend.log_kb_per_s") == [0, 50]


def test_a_frontend_without_link_has_no_sessions_and_no_rates(bench):
    bench.gauges.backend(info(0, frontend("f1", 0, sessions=3)), ["f1", "f2"])
    assert bench.values("f1.sessions") == [3]
    assert bench.values("f2.sessions") == [0]
    assert "f2.link_delay_ms" not in bench.recorder.series()


def test_what_workers_measure_goes_in_once_and_second_by_second(bench):
    theirs = MetricsRecorder(bench.now)

    def look(connected: int) -> None:
        crowd = {"connected": connected, "ready": connected - 1}
        answer = {"swarms": {"crowd": crowd}, "snapshot": theirs.snapshot().to_plain()}
        bench.gauges.workers({"worker1": answer, "worker2": {"swarms": {}, "snapshot": empty}})

    empty = MetricsRecorder(bench.now).snapshot().to_plain()
    theirs.count("pings", 3)
    theirs.observe("gossip.propagation", 0.1)
    look(5)
    theirs.count("pings", 4)
    theirs.observe("gossip.propagation", 0.4)
    look(6)
    look(6)
    metrics = bench.recorder.metrics()
    assert metrics["pings"] == 7
    assert metrics["gossip.propagation.count"] == 2
    assert bench.values("swarm.crowd.connected") == [5, 6, 6]
    assert bench.values("swarm.crowd.ready") == [4, 5, 5]
    assert bench.values("gossip.propagation.p50_s") == pytest.approx([0.1, 0.4], rel=0.03)


def test_a_session_costs_what_the_frontend_grew_by_for_the_most_it_held(bench):
    child = Alive()
    bench.gauges.before({"f1": [child]})
    child.rss_mb += 200 * 10 * 1024 / 1e6
    for sessions in (50, 200, 20):  # too few to tell; all; memory stays when they go
        bench.gauges.memory({"f1": child}, info(0, frontend("f1", 0, sessions)))
    child.restarts += 1
    bench.gauges.memory({"f1": child}, info(0, frontend("f1", 0, 20)))
    assert bench.values("f1.kib_per_session") == pytest.approx([10, 10])


async def test_a_process_that_does_not_answer_has_no_sample(monkeypatch):
    async def fails() -> int:
        raise CallFailed("gone")

    async def works() -> int:
        return 3

    monkeypatch.setattr(cluster_gauges, "PATIENCE_S", 0.01)
    assert await answer_or_none(works()) == 3
    assert await answer_or_none(fails()) is None
    assert await answer_or_none(asyncio.Event().wait()) is None
