"""`lnsim capacity` finds the service rate of a target for which it is known, and names what ran out."""

import asyncio
import json

import pytest
import typer
from msgspec.structs import replace
from stand_in import Server, measure, paying, scenario_of
from typer.testing import CliRunner

from lnsim.commands.capacity import command
from lnsim.commands.capacity.command import answer
from lnsim.commands.capacity.search import at_rate, bottleneck, search
from lnsim.scenario.workloads import RateStage
from node.errors import Refused

elapse = asyncio.sleep  # virtual time: nobody waits


def capacity_of(per_s, from_per_s, *expect, stall=(0, 0), **more):
    scenario = scenario_of(paying(rate_per_s=from_per_s), duration_s=20, expect=expect)
    return search(scenario, lambda each: measure(Server(per_s, stall), each), lambda _trial: None, **more)


@pytest.mark.parametrize(("from_per_s", "expect"), [(5, ("payments.p99_s < 1",)), (100, ())])
def test_capacity_is_the_service_rate(from_per_s, expect):
    found = capacity_of(37, from_per_s, *expect)
    assert found.sustained.rate_per_s == pytest.approx(37, rel=0.05)
    assert found.sustained.rate_per_s < found.exceeded.rate_per_s <= 1.03 * found.sustained.rate_per_s


def test_capacity_under_a_stall_is_what_the_expectation_allows():
    """After a stall of 2 s at r/s, the backlog takes 2r / (40 - r) s to clear, and a payment that comes t s after the
    stall began waits 2 - t(1 - r/40) s. A fifth of the 20 s waits over 1 s if 4(1 - r/40) = 1: at 30/s.
    """
    found = capacity_of(40, 10, "payments.p80_s < 1", stall=(5, 7))
    assert found.sustained.rate_per_s == pytest.approx(30, rel=0.05)


class Distant(Server):
    """Answers after a second, however many ask."""

    async def call(self, name, **arguments):
        await elapse(1)
        return await super().call(name, **arguments)


def test_payments_that_are_in_flight_by_chance_are_no_backlog():
    scenario = scenario_of(paying(rate_per_s=1, arrivals="poisson"), duration_s=6, warmup_s=2)
    for rate_per_s in range(5, 30):
        found = search(
            at_rate(scenario, rate_per_s),
            lambda each: measure(Distant(1e6), each),
            lambda _: None,
            rate_per_s,
        )
        assert found.exceeded is None


def test_a_search_without_both_bounds_says_so():
    assert answer(capacity_of(100, 5, max_per_s=12))[0].startswith("Sustains at least 12 payments/s")
    assert answer(capacity_of(100, 5, "payments.p99_s < 1ms"))[0] == "No rate was sustained"


def test_a_broken_run_stops_the_search():
    def run(scenario):
        result = measure(Server(100), scenario)
        return replace(
            result, complaints=["1 msat is missing"] if scenario.workloads[0].rate_per_s > 5 else []
        )

    found = search(scenario_of(paying(rate_per_s=5), duration_s=4), run, lambda _trial: None)
    assert (found.stopped, found.exceeded) == ("at 10/s: 1 msat is missing", None)


def test_workloads_keep_their_proportions():
    scenario = scenario_of(paying(rate_per_s=1), paying(rate_per_s=3), duration_s=4)
    assert [each.rate_per_s for each in at_rate(scenario, 20).workloads] == [5, 15]


@pytest.mark.parametrize(
    "load", [{"users": 2, "arrivals": "poisson"}, {"stages": (RateStage(duration_s=1, rate_per_s=1),)}]
)
def test_a_scenario_without_one_rate_is_refused(load):
    with pytest.raises(Refused, match="rate_per_s"):
        at_rate(scenario_of(paying(**load), duration_s=4), 10)


@pytest.mark.parametrize(
    ("metrics", "words"),
    [
        ({"backend.cpu_share.mean": 0.97, "machine.busy_share.mean": 1}, "backend CPU"),
        ({"backend.cpu_share.mean": 0.4, "f2.cpu_share.mean": 0.95}, "frontend f2 CPU"),
        ({"backend.quota_share.mean": 0.98, "machine.busy_share.mean": 1}, "backend CPU quota"),
        ({"f1.throttled_share.mean": 0.7, "machine.busy_share.mean": 1}, "frontend f1 CPU quota"),
        ({"generator.busiest_share.mean": 0.99}, "the load generator"),
        ({"machine.busy_share.mean": 0.99}, "this machine's CPU"),
        ({"payments.in_flight.max": 1_000}, "probably HTLC slots"),
        ({"payments.failed": 30, "payments.started": 100}, "probably liquidity"),
        ({"payments.dropped": 3}, "max_in_flight"),
        ({"backend.commits_per_s.mean": 20}, "probably the disk"),
        ({}, "the target"),
    ],
)
def test_the_bottleneck_is_named(metrics, words):
    assert bottleneck(scenario_of(paying(rate_per_s=1), duration_s=4), metrics).startswith(words)


@pytest.mark.exploration
def test_the_command_writes_its_answer_and_each_run(tmp_path):
    (file := tmp_path / "shops.yaml").write_text(
        "duration_s: 2\ntopology: {peers: {shops: {count: 2, channels: {}}}}\n"
        "workloads: [{run: payments, payers: [shops], payees: [shops], rate_per_s: 4, arrivals: fixed}]\n"
    )
    app = typer.Typer()
    app.command()(command.capacity)
    done = CliRunner().invoke(app, [str(file), "--world", "--seed=1", "--max-rate=4", f"--report={tmp_path}"])
    assert done.exit_code == 0, done.output
    assert json.loads((tmp_path / "capacity.json").read_text())["sustained"]["rate_per_s"] == 4
    assert "Sustains at least 4 payments/s" in (tmp_path / "report.html").read_text()
    assert (tmp_path / "4" / "result.json").exists()
