"""Expectations are judged as early as they can be known, and a run that has lost one may end."""

import pytest

from lnsim.commands.run.show import QuietDisplay
from lnsim.commands.world_run import run_world
from lnsim.metrics.recorder import MetricsRecorder
from lnsim.run.expectations import ExpectationChecker
from lnsim.run.payment_runner import Outcome, PaymentMetrics
from lnsim.run.runner import RunInvocation
from lnsim.scenario.model import ChannelsSpec, PeersSpec, Scenario, Topology
from lnsim.scenario.workloads import Payments, RateStage

PEERS = Topology(peers={"shops": PeersSpec(count=3, channels=ChannelsSpec())})
BURST = Payments(name="burst", payers=("shops",), payees=("shops",), rate_per_s=8.0, start_s=2, duration_s=4)


class Bench:
    """A judge of one expectation, and payments that are made by hand."""

    def __init__(self, line):
        self.now_s = 0.0
        self.recorder = MetricsRecorder(lambda: self.now_s)
        scenario = Scenario(duration_s=20, topology=PEERS, workloads=(BURST,), expect=(line,))
        self.judge = ExpectationChecker(scenario, self.recorder)
        self.judge.begin()

    def begin(self, at_s):
        tale = PaymentMetrics(self.recorder, ("", "burst."), at_s)
        tale.count("attempted")
        return tale

    def settle(self, at_s, took_s):
        tale = self.begin(at_s)
        tale.ended(Outcome("settled", 1, latency_s=took_s))

    def lost(self, now_s):
        self.now_s = now_s
        return bool(list(self.judge.newly_failed(now_s)))


@pytest.mark.parametrize(
    ("line", "is_lost"),
    [
        ("payments.failed == 0", True),
        ("payments.failed < 1", True),
        ("payments.failed <= 1", False),
        ("payments.failed >= 2", False),  # may still come
        ("payments.success_ratio >= 1", True),
        ("payments.success_ratio >= 0.9", False),  # may still be mended
        ("payments.max_s < 2", True),
        ("payments.p99_s < 2", False),
    ],
)
def test_an_expectation_that_cannot_recover_fails_at_once(line, is_lost):
    bench = Bench(line)
    bench.settle(1.0, 3.0)
    assert not Bench(line).lost(1.0)
    bench.begin(1.5).ended(Outcome("failed", 1, reason="no route"))
    assert bench.lost(2.0) is is_lost
    assert not bench.lost(3.0)  # it is told once


def test_a_window_is_judged_when_all_that_began_in_it_has_ended():
    bench = Bench("payments.p95_s < 2 between 5s and 10s")
    bench.settle(4.9, 9.0)
    bench.settle(6.0, 1.0)
    slow = bench.begin(9.0)
    assert not bench.lost(10.0)
    slow.ended(Outcome("settled", 1, latency_s=4.0))
    assert bench.lost(13.0)


def test_a_workload_is_judged_when_it_is_over():
    bench = Bench("burst.payments.settled_per_s >= 1")
    bench.settle(3.0, 0.1)
    assert not bench.lost(5.0)
    assert bench.lost(6.0)


def run(*expect, **changes):
    scenario = Scenario(duration_s=9, topology=PEERS, expect=expect, **{"workloads": (BURST,), **changes})
    return run_world(scenario, 3, RunInvocation("world", "", ""), QuietDisplay())


@pytest.mark.exploration
def test_metrics_are_kept_per_workload_and_window():
    result = run("burst.payments.p95_s < 5", "payments.settled == 0 between 0s and 2s")
    assert result.holds, result
    assert result.metrics["burst.payments.settled"] == result.metrics["payments.settled"] > 10
    assert 0 < result.metrics["burst.payments.p95_s"] < 5
    assert (
        result.metrics["burst.payments.settled_per_s"]
        == result.metrics["burst.payments.settled_in_window"] / 4
    )


@pytest.mark.exploration
def test_stages_have_metrics_of_their_own():
    stages = (
        RateStage(name="rise", duration_s=3, rate_per_s=12),
        RateStage(name="peak", duration_s=3, rate_per_s=12),
        RateStage(name="fall", duration_s=3, rate_per_s=0),
    )
    paying = Payments(payers=("shops",), payees=("shops",), stages=stages)
    result = run("peak.payments.success_ratio == 1", workloads=(paying,))
    assert result.holds, result
    begun = {stage.name: result.metrics[f"{stage.name}.payments.attempted"] for stage in stages}
    assert sum(begun.values()) == result.metrics["payments.attempted"]
    assert begun["rise"] < begun["peak"] > begun["fall"]
    marks = [(mark.text, round(mark.at_s, 6)) for mark in result.marks]
    assert marks == [("rise: 0 to 12/s", 0), ("peak: 12 to 12/s", 3), ("fall: 12 to 0/s", 6)]


@pytest.mark.exploration
def test_a_run_ends_with_its_first_lost_expectation_if_that_is_wanted():
    result = run("payments.max_s < 0.001", fail_fast=True)
    assert not result.holds
    assert 2 < result.duration_s < 5
    assert "invariants unchecked: payments.max_s < 0.001" in result.warnings[0]
    assert result.marks[-1].text == "can't hold any more: payments.max_s < 0.001"
    assert run("payments.max_s < 0.001").duration_s == 9
