"""Reported figures against values computed by hand, for a target whose behaviour is known."""

import pytest
from stand_in import Server, measure, paying, scenario_of

from lnsim.metrics.recorder import MetricsRecorder, TimeSeries
from lnsim.run.caveats import caveats
from lnsim.run.derived_metrics import PaymentRateSampler
from lnsim.scenario.workloads import RateStage, Script


def near(value):
    return pytest.approx(value, rel=0.05)


@pytest.mark.parametrize("keysend", [0, 1], ids=["invoice", "keysend"])
def test_throughput_and_percentiles_across_a_stall(keysend):
    """1,000 payments at 20/s; the server does 100/s and stalls for 4 s.

    The nth payment of the stall waits 4 - n/20 + n/100 s. So p99, the 11th slowest, is 3.6 s.
    """
    load = paying(rate_per_s=20, keysend=keysend)
    result = measure(Server(100, stall=(10, 14)), scenario_of(load, duration_s=50))
    assert result.holds
    assert not result.warnings
    assert result.metrics["payments.settled_per_s"] == near(20)
    assert result.metrics["payments.p50_s"] == near(0.01)
    assert result.metrics["payments.p99_s"] == near(3.6)
    # with invoices the wait is for the invoice, and the 80 payments then queue for up to 0.8 s
    assert result.metrics["payments.service.max_s"] == near(4 if keysend else 0.8)


def test_throughput_under_overload_is_the_service_rate():
    """At 30/s against 20/s the nth payment waits n/60 s, and the last third settles after the end."""
    stages = (
        RateStage(name="first", duration_s=5, rate_per_s=30),
        RateStage(name="last", duration_s=5, rate_per_s=30),
    )
    scenario = scenario_of(
        paying(name="all", rate_per_s=30, stages=stages),
        duration_s=10,
        expect=("payments.settled_per_s < 21 between 2s and 4s",),
    )
    result = measure(Server(20), scenario)
    assert result.holds
    assert result.metrics["payments.settled"] == 300
    assert result.metrics["payments.p99_s"] == near(297 / 60)
    for scope in ("", "all.", "first.", "last."):
        assert result.metrics[f"{scope}payments.offered_per_s"] == near(30)
        assert result.metrics[f"{scope}payments.settled_per_s"] == near(20)


def test_the_counts_add_up_for_each_workload():
    loads = paying(name="calm", rate_per_s=2), paying(name="burst", rate_per_s=50, max_in_flight=3)
    result = measure(Server(20, stall=(8, 500)), scenario_of(*loads, duration_s=10), drain_s=5)
    metrics = result.metrics
    for scope, offered in (("calm.", 20), ("burst.", 500), ("", 520)):
        of = {name.removeprefix(f"{scope}payments."): value for name, value in metrics.items()}
        assert of["offered"] == of["started"] + of["dropped"] == offered
        assert of["started"] == of["settled"] + of["failed"] + of["unknown"] + of["pending"]
        assert (of["started"], of["dropped"]) == (of["attempted"], of["shed"])
    assert (metrics["calm.payments.dropped"], metrics["burst.payments.pending"]) == (0, 3)
    assert metrics["payments.pending_age.max_s"] == near(7)
    assert "never started" in result.warnings[0]
    assert "still pending" in result.warnings[1]
    assert result.series["payments.offered_per_s"].values[:10] == [near(52)] * 10


@pytest.mark.parametrize(
    ("line", "holds"),
    [
        ("payments.success_ratio == 1", False),
        ("payments.dropped_ratio < 70%", True),
        ("payments.dropped_ratio < 10%", False),
        ("burst.payments.shed > 0", True),
        ("calm.payments.dropped == 0", False),
        ("payments.dropped > 0 between 0s and 2s", False),
    ],
)
def test_dropping_fails_a_run_unless_an_expectation_covers_it(line, holds):
    loads = paying(name="calm", rate_per_s=1), paying(name="burst", rate_per_s=40, max_in_flight=3)
    assert measure(Server(20), scenario_of(*loads, duration_s=4, expect=(line,))).holds is holds


class Freezing(Server):
    """Blocks the generator's own event loop for 3 s, at its tenth call."""

    calls = 0

    async def call(self, name, **arguments):
        self.calls += 1
        if self.calls == 10:
            now_s = self.clock.now_s
            self.clock.now_s = lambda: now_s() + 3
        return await super().call(name, **arguments)


def test_a_generator_that_falls_behind_says_so():
    result = measure(Freezing(1_000), scenario_of(paying(rate_per_s=10), duration_s=10))
    assert result.metrics["payments.offered"] == 100
    assert result.metrics["generator.lag.max_s"] == near(2.9)
    assert result.metrics["payments.p90_s"] == near(2.0)
    assert result.warnings[0].startswith("the load generator limits this run")


def test_a_late_sample_is_divided_by_the_time_that_passed():
    class Clock:
        at_s = 0.0

        def now_s(self):
            return self.at_s

    clock = Clock()
    recorder = MetricsRecorder(clock.now_s)
    rates = PaymentRateSampler(recorder, clock)
    recorder.count("payments.settled", 40)
    clock.at_s = 4.0
    rates.sample()
    assert recorder.figure("payments.settled_per_s.max") == 10


def test_warm_up_is_counted_apart():
    scenario = scenario_of(paying(name="all", rate_per_s=10), duration_s=10, warmup_s=4)
    metrics = measure(Server(100, stall=(0, 2)), scenario).metrics
    assert (metrics["warmup.payments.offered"], metrics["payments.offered"]) == (40, 60)
    assert metrics["warmup.payments.max_s"] == near(2)
    assert metrics["payments.max_s"] == near(0.01)
    assert metrics["all.payments.settled_per_s"] == metrics["payments.settled_per_s"] == near(10)


@pytest.mark.parametrize("load", [{"rate_per_s": 10}, {"users": 3}], ids=str)
def test_a_count_is_offered_exactly_or_the_shortfall_is_reported(load):
    enough, short = (
        measure(Server(10), scenario_of(paying(count=count, arrivals="poisson", **load), duration_s=10))
        for count in (25, 500)
    )
    assert (enough.metrics["payments.settled"], enough.warnings) == (25, [])
    assert "never offered" in short.warnings[0]


@pytest.mark.parametrize(
    "line",
    ["payments.failed == 0", "payments.dropped == 0", "payments.p99_s < 1", "payments.service.max_s < 1"],
)
def test_an_expectation_without_samples_fails(line):
    lines = (f"{line} between 0s and 2s", f"{line} between 2s and 4s")
    result = measure(Server(100), scenario_of(paying(rate_per_s=5, start_s=2), duration_s=4, expect=lines))
    assert [check.holds for check in result.expectations] == [False, True]


def scripted(tmp_path, body, *expect):
    (file := tmp_path / "till.py").write_text(f"async def user(me):\n    began_s = me.now_s\n    {body}\n")
    scenario = scenario_of(Script(file=str(file), payers=("shops",)), duration_s=4, expect=expect)
    return measure(Server(10, stall=(3, 9)), scenario)


PAY, MEASURE = "await me.pay('shops', 5_000)", "me.measure('checkout', me.now_s - began_s)"


def test_a_user_who_waits_at_the_end_gets_the_outcome_and_pays_no_more(tmp_path):
    result = scripted(tmp_path, f"{PAY}; {MEASURE}; await me.sleep(0.3)")
    assert result.metrics["till.checkout.max_s"] == near(5.9)
    assert result.metrics["till.checkout.count"] == result.metrics["till.payments.offered"]
    assert not result.warnings


def test_a_slow_turn_that_the_end_cuts_off_is_reported(tmp_path):
    result = scripted(tmp_path, f"{PAY}; await me.sleep(0.33); {PAY}; {PAY}; {PAY}; {MEASURE}")
    assert result.metrics["till.interrupted_turns.max_s"] > 5
    assert "interrupted a user" in result.warnings[0]


def test_only_counters_that_the_script_names_start_at_zero(tmp_path):
    body = f"{PAY}; {MEASURE}; me.now_s < 0 and me.count('gave_up')"
    lines = ("till.gave_up == 0", "till.gaveup == 0", "till.checkout < 1", "till.p99_s < 1")
    result = scripted(tmp_path, body, *lines)
    assert [check.value for check in result.expectations] == [0, None, None, None]


@pytest.mark.parametrize(
    ("sessions", "is_told"), [((4, 0), True), ((90, 10), True), ((3, 1), False), ((1, 0), False)]
)
def test_peers_that_crowd_on_one_frontend_are_reported(sessions, is_told):
    series = {f"f{number}.sessions": TimeSeries([1.0], [count]) for number, count in enumerate(sessions, 1)}
    assert bool(list(caveats(scenario_of(duration_s=1), {}, series))) is is_told
