"""What the end of a run says: rates, latencies, failures and the busiest process, in one number format."""

import io
import re

import pytest
from example_run import example_run
from msgspec.structs import replace
from rich.console import Console
from stand_in import Server, measure, paying, scenario_of

from lnsim.report import verdict
from lnsim.report.html import render
from lnsim.report.quantity import format_metric
from lnsim.run.caveats import caveats
from lnsim.scenario.metrics import uncounted
from lnsim.scenario.scopes import scopes


def printed(result, width=80):
    console = Console(file=io.StringIO(), width=width)
    console.print(verdict.render(result), crop=False)
    return console.file.getvalue()


def test_the_latency_is_that_after_the_warm_up():
    scenario = scenario_of(paying(rate_per_s=10), duration_s=6, warmup_s=2)
    result = replace(measure(Server(100, stall=(3, 5)), scenario), scopes=scopes(scenario))
    text = printed(result)
    assert re.search(r"10/s offered, .*/s settled, 100 % succeeded, after a warm-up of\s+2 s", text), text
    assert re.search(rf"payments +40 .* {format_metric('p95_s', result.metrics['payments.p95_s'])} ", text), (
        text
    )
    assert re.search(r"measured +2 s to 6 s", text), text


def test_the_busiest_process_is_named():
    cpu = {"backend.cpu_share.mean": 0.4, "f2.cpu_share.mean": 0.7, "f2.cpu_share.max": 0.9}
    result = example_run(metrics=cpu | {"frontend.cpu_share.mean": 0.8})
    assert all("f2: 0.70 cores, 0.90 at most" in each for each in (printed(result), render(result)))


def test_a_run_in_which_nothing_settled_says_so_first():
    metrics = {"payments.attempted": 9, "payments.settled": 0, "failures.no route\x1b": 9}
    scenario = scenario_of(paying(rate_per_s=1, name="burst"), duration_s=5)
    assert list(caveats(scenario, metrics, {})) == [
        "none of the 9 payments settled; most often: no route\\x1b"
    ]
    result = example_run(metrics=metrics)
    assert all("assed, but no payment settled" in each for each in (printed(result), render(result)))
    assert "\x1b" not in printed(result)
    metrics |= {"payments.settled": 1, "burst.payments.attempted": 4}
    assert list(caveats(scenario, metrics, {})) == ["none of the 4 payments of burst settled"]


def test_a_counter_that_counted_nothing_is_zero():
    counters = ("payments.multipart", "payments.time_to_fail.count", "swarm.lost", "failures.timeout")
    expect = (
        *(f"{name} == 0" for name in counters),
        "payments.sent_msat == 0 between 2s and 3s",
        "ping.p50_s < 1",
    )
    result = measure(
        Server(100), scenario_of(paying(rate_per_s=2, duration_s=1), duration_s=3, expect=expect)
    )
    assert [check.value for check in result.expectations] == [0, 0, 0, 0, 0, None]
    zeros = uncounted(result.metrics)
    assert "payments.multipart" in zeros
    assert not {"payments.settled", "swarm.lost", "payments.success_ratio"} & zeros.keys()


@pytest.mark.parametrize("duration_s", [0.5, 1, 3, 3.3])
def test_the_plots_have_every_payment(duration_s):
    result = measure(Server(11), scenario_of(paying(rate_per_s=10), duration_s=duration_s))
    series = result.series["payments.settled_per_s"]
    assert sum(series.values) == pytest.approx(result.metrics["payments.settled"], abs=0.1)
    assert series.times[-1] >= duration_s


def test_the_command_is_one_line_in_a_narrow_terminal():
    command = "lnsim run " + "--set duration_s=1 " * 9 + "--seed 1"
    assert command in printed(example_run(command=command), width=60)


@pytest.mark.parametrize(
    ("metric", "value", "words"),
    [
        ("forwards.hub.fees_msat", 17_583, "17,583 msat"),
        ("payments.success_ratio", 0.012_34, "1.23 %"),
        ("payments.success_ratio", 0.999_999, ">99.99 %"),
        ("payments.settled_per_s", 999.7, "1,000/s"),
        ("payments.p99_s", 0.999_7, "1 s"),
    ],
)
def test_no_figure_has_two_readings(metric, value, words):
    assert format_metric(metric, value) == words
