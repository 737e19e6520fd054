import io
import re
from random import Random

import pytest
import typer
from example_run import example_run
from msgspec.structs import replace
from report_pages import data_of, without_plotly
from rich.console import Console
from typer.testing import CliRunner

from lnsim.commands import report as command
from lnsim.report import compare_page, compare_table, directory
from lnsim.report.compare import SetupDifference, compare, headline, notable, regressions
from lnsim.report.compare_table import sign
from lnsim.report.result import Check, RunResult
from lnsim.scenario.load import dump, load
from node.errors import Refused

BARE = RunResult(
    name="bare", claim="", mode="cluster", seed=1, command="", started="", duration_s=1, wall_s=1
)


def runs_of(values, metric="payments.p50_s"):
    return [replace(BARE, metrics={metric: float(value)}) for value in values]


def by_metric(one, two):
    return {each.metric: each for each in compare([one] * 3, [two] * 3).differences}


def test_a_change_is_judged_by_its_direction():
    found = by_metric(
        example_run(
            metrics={"payments.settled": 100.0, "payments.p50_s": 1.0, "chain.height.max": 5.0, "old": 1.0}
        ),
        example_run(
            metrics={"payments.settled": 200.0, "payments.p50_s": 2.0, "chain.height.max": 9.0, "new": 1.0}
        ),
    )
    assert (found["payments.settled"].change, found["payments.settled"].judgement) == (1.0, "better")
    assert (found["payments.p50_s"].change, found["payments.p50_s"].judgement) == (1.0, "worse")
    assert found["chain.height.max"].judgement == "other"
    assert (sign(found["new"]), sign(found["old"])) == ("new", "gone")


@pytest.mark.parametrize(
    ("one", "two", "words", "judgement"),
    [
        (1.0, 1.02, "+2.0 %", "same"),
        (1.0, 0.5, "-50.0 %", "better"),
        (0.1, 0.5, "5 times", "worse"),
        (0.0, 0.0, "=", "same"),
        (0.0, 0.5, "from 0", "worse"),
    ],
)
def test_a_change_in_words(one, two, words, judgement):
    found = by_metric(
        example_run(metrics={"payments.p50_s": one}), example_run(metrics={"payments.p50_s": two})
    )["payments.p50_s"]
    assert (sign(found), found.judgement) == (words, judgement)


def test_differing_conditions_are_listed():
    other = example_run(
        5, versions={"lnsim": "0.2.0"}, machine={"processors": "8"}, name="smoke", mode="world"
    )
    named = {each.what: (each.one, each.two) for each in compare([example_run()], [other]).conditions}
    assert named["seed"] == ("4711", "5")
    assert named["scenario"] == ("frontend_churn", "smoke")
    assert named["mode"] == ("cluster", "world")
    assert named["version of lnsim"] == ("0.1.0", "0.2.0")
    assert named["version of commit"] == ("4be1f0c", "unknown")
    assert named["machine: processors"] == ("2", "8")
    assert compare([example_run()], [example_run()]).conditions == []


def test_differing_settings_are_listed():
    texts = (
        f"duration_s: 9\ntopology: {{peers: {{a: {{count: {count}}}}}}}\nworkloads: [{{run: mine, start_s: {start_s}}}]"
        for count, start_s in ((3, 0), (5, 1))
    )
    one, two = (example_run(scenario=text) for text in texts)
    assert compare([one], [two]).conditions == [
        SetupDifference("topology.peers.a.count", "3", "5"),
        SetupDifference("workloads[0].start_s", "default", "1.0"),
    ]


def test_a_file_and_its_dump_differ_only_in_what_was_set(tmp_path):
    file = tmp_path / "mine.yaml"
    (tmp_path / "visit.py").write_text("async def user(me): pass")
    file.write_text(
        "duration_s: 2\ntopology: {peers: {shops: {count: 2}}, channels: [{of: [shops, hub]}]}\n"
        "workloads: [{run: python, file: visit.py, payers: [shops], users: 2}]"
    )
    texts = file.read_text(), dump(load(file, ["workloads[0].users=3"]))
    one, two = ([replace(BARE, scenario=text)] for text in texts)
    assert compare(one, two).conditions == [SetupDifference("workloads[0].users", "2", "3")]


def test_runs_that_are_not_independent_repeats_are_named():
    mixed = [BARE, replace(BARE, scenario="duration_s: 2")]
    assert "set-ups mixed" in compare(mixed, [BARE] * 2).conditions[-1].what
    same_seed = [replace(BARE, mode="world")] * 3
    assert "repeat a seed" in compare(same_seed, same_seed).conditions[-1].what


def test_expectations_come_first_then_payments_then_the_largest_changes():
    told = notable(compare([example_run()] * 3, [example_run(7, slower=2.0)] * 3))
    wanted = [check.text for check in example_run().expectations]
    assert [each.metric for each in told[:4]] == wanted
    assert [each.metric for each in told[4:5]] == ["payments.p50_s"]
    changes = [abs(each.change) for each in told[5:]]
    assert changes == sorted(changes, reverse=True)
    assert len({each.metric for each in told}) == len(told)


def judged(ones, twos):
    comparison = compare(ones, twos)
    return {each.metric: each.judgement for each in (*comparison.expected, *comparison.differences)}


# Log-normal noise. A factor with a deviation of 4 % is common to all metrics of a run, as the machine's speed is.
# Each metric adds its own, which makes about 5 % for the median, 11 % for p99 and 16 % for the reconnect time.
COMMON_NOISE = 0.04
OWN_NOISE = {"payments.p50_s": 0.03, "payments.p90_s": 0.05, "payments.p99_s": 0.1, "reconnect.p99_s": 0.15}
UNAFFECTED = {f"f{number}.{name}.mean": 0.08 for number in range(6) for name in ("cpu_share", "rss_mb")}


def noisy_run(draw, slowdown):
    speed = draw.lognormvariate(0, COMMON_NOISE)
    metrics = {name: speed * draw.lognormvariate(0, own) for name, own in (OWN_NOISE | UNAFFECTED).items()}
    metrics |= {name: metrics[name] * slowdown for name in OWN_NOISE if name.startswith("payments.")}
    failed = float(sum(draw.random() < 0.1 for _ in range(10)))
    metrics |= {"payments.failed": failed, "payments.success_ratio": 1 - failed / 600}
    return replace(BARE, metrics=metrics | {"payments.settled_per_s": draw.gauss(600, 600**0.5) / 60})


def trials(count, runs, slowdown):
    draw = Random(1)
    for _ in range(count):
        yield compare(*([noisy_run(draw, factor) for _ in range(runs)] for factor in (1.0, slowdown)))


def test_a_slowdown_of_a_quarter_is_flagged_in_nine_of_ten_trials():
    assert sum(bool(regressions(each)) for each in trials(100, 5, 1.25)) >= 90


def test_identical_set_ups_are_flagged_in_at_most_one_of_twenty_trials():
    flagged = [{"better", "worse"} & {d.judgement for d in each.differences} for each in trials(200, 5, 1.0)]
    assert sum(map(bool, flagged)) <= 10


def test_more_runs_flag_a_slowdown_more_often():
    flagged = [sum(bool(regressions(each)) for each in trials(20, runs, 1.15)) for runs in (1, 3, 5, 10)]
    assert flagged == sorted(flagged)
    assert (flagged[0], flagged[-1]) == (0, 20)


@pytest.mark.parametrize(
    ("ones", "twos"),
    [
        ((1, 1.05, 1.1), (4.5, 6, 12)),
        ((1, 1.01, 1.02, 1.03, 1.04, 1.05), (1.3, 1.31, 1.32, 1.33, 1.34, 500)),
    ],
)
def test_one_far_slower_run_does_not_hide_a_slowdown(ones, twos):
    (found,) = compare(runs_of(ones), runs_of(twos)).differences
    assert found.judgement == "worse"
    assert 0 < found.interval[0] < found.change < found.interval[1]


def test_the_interval_is_students_on_logarithms():
    (found,) = compare(runs_of((1, 2, 4)), runs_of((2, 4, 8))).differences
    factor = 2 ** (2.776 * (2 / 3) ** 0.5)  # t for 4 degrees of freedom, and a deviation of one doubling
    assert found.interval == pytest.approx((2 / factor - 1, 2 * factor - 1), rel=1e-3)


@pytest.mark.parametrize(("ones", "twos"), [((1,), (50,)), ((1,), (1,)), ((1, 2, 3), (1.5, 3, 4))])
def test_too_few_runs_are_not_called_unchanged(ones, twos):
    assert "too few runs to tell" in headline(compare(runs_of(ones), runs_of(twos)))


def test_a_count_that_differs_by_one_is_no_regression():
    assert not regressions(compare(*(runs_of([count] * 3, "payments.failed") for count in (0, 1))))


def test_a_busy_machine_is_named():
    quiet, busy = (
        {"machine.busy_share.mean": share, "payments.p50_s": at_s} for share, at_s in ((0.1, 1.0), (0.9, 5.0))
    )
    comparison = compare([example_run(metrics=quiet)], [example_run(metrics=busy)])
    assert comparison.conditions[-1] == SetupDifference(
        "CPU used by other programs; timings are unreliable", "10%", "90%"
    )


@pytest.mark.parametrize(
    ("found", "words"),
    [
        (1.0, "payments.p95_s < 1 between 5s and 9s no longer holds, though within run-to-run noise."),
        (9.0, "payments.p95_s < 1 between 5s and 9s no longer holds."),
        (0.98, "No significant change."),
    ],
)
def test_an_expectation_that_no_longer_holds_is_told_first(found, words):
    text = "payments.p95_s < 1 between 5s and 9s"
    one, two = (example_run(metrics={}, expectations=[Check(text, at_s < 1, at_s)]) for at_s in (0.99, found))
    assert headline(compare([one] * 3, [two] * 3)) == words


@pytest.mark.parametrize(
    ("metrics", "words"),
    [
        ({"payments.p50_s": 0.4}, "payments.p50_s fell by 60 % (better)."),
        (
            {"payments.p50_s": 0.4, "f1.rss_mb.max": 70.0, "backend.rss_mb.mean": 40.0, "ping.late": 90.0},
            "payments.p50_s fell by 60 % (better); of the others, 1 better and 1 worse.",
        ),
        ({"backend.rss_mb.mean": 40.0}, "Outside the key metrics, 1 better."),
        ({}, "No significant change."),
    ],
)
def test_the_verdict_names_what_was_asked_for(metrics, words):
    before = {"payments.p50_s": 1.0, "f1.rss_mb.max": 60.0, "backend.rss_mb.mean": 50.0, "ping.late": 3.0}
    one = example_run(metrics=before, expectations=[])
    assert headline(compare([one] * 3, [replace(one, metrics=before | metrics)] * 3)) == words


def test_the_page_has_both_runs_over_each_other():
    page = without_plotly(compare_page.render(compare([example_run()] * 3, [example_run(7, slower=2.0)] * 3)))
    panels = data_of(page)["panels"]
    assert {trace["name"] for trace in panels[0]["traces"]} == {"first", "second"}
    assert "Payments per second: settled" in page
    assert 'class="worse"' in page
    assert "--seed 4711" in page
    assert "--seed 7" in page


def test_a_series_of_one_run_only_stands_alone():
    two = example_run(series={}, histograms={}, marks=[], metrics={})
    data = data_of(without_plotly(compare_page.render(compare([example_run()], [two]))))
    assert [trace["name"] for trace in data["panels"][0]["traces"]] == ["first"]
    assert data["marks"][0]["text"] == "first: kill f1"


def test_the_table_fits_a_terminal():
    console = Console(width=80)
    with console.capture() as capture:
        console.print(compare_table.render(compare([example_run()] * 3, [example_run(7, slower=2.0)] * 3)))
    lines = capture.get().splitlines()
    assert max(map(len, lines)) <= 80
    assert any("payments.p50_s" in line and "%" in line for line in lines)
    assert len(lines) < 50


@pytest.fixture
def cli():
    app = typer.Typer()
    app.command()(command.compare)
    return lambda *arguments: CliRunner().invoke(app, [str(each) for each in arguments])


def test_the_command_compares_directories_and_files(cli, tmp_path):
    directory.write(example_run(), tmp_path / "a")
    directory.write(example_run(7), tmp_path / "b")
    answer = cli(tmp_path / "a", tmp_path / "b" / "result.json", "--report", tmp_path / "c")
    assert answer.exit_code == 0, answer.output
    assert "payments.p50_s" in answer.output
    assert (tmp_path / "c" / "compare.html").read_text().startswith("<!doctype html>")


@pytest.mark.parametrize(
    ("twos", "options", "status", "words"),
    [
        (runs_of((1.3, 1.31, 1.32)), (), 1, "regression: payments.p50_s"),
        (runs_of((1.3, 1.31, 1.32)), ("--tolerance", 40), 0, "worse"),
        (runs_of((0.5, 0.51, 0.52)), (), 0, "better"),
        (runs_of((1.01, 1.0, 1.03)), (), 0, "No significant change"),
        (runs_of((9,)), (), 2, "too few runs to tell (3 and 1)"),
        ([replace(BARE, complaints=["the backend died"])] * 3, (), 1, "regression: the backend died"),
    ],
)
def test_a_regression_fails_ci(cli, tmp_path, twos, options, status, words):
    for side, runs in (("a", runs_of((1, 1.01, 1.02))), ("b", twos)):
        for number, run in enumerate(runs):
            directory.write_file(directory.to_json(run), tmp_path / side / str(number) / directory.RESULT)
    answer = cli(tmp_path / "a", tmp_path / "b", "--fail-on-regression", *options)
    assert (answer.exit_code, words in answer.output) == (status, True), answer.output
    assert cli(tmp_path / "a", tmp_path / "b").exit_code == 0


def test_the_command_ends_with_two_for_a_wrong_file(cli, tmp_path):
    directory.write(example_run(), tmp_path / "a")
    answer = cli(tmp_path / "a", tmp_path / "missing")
    assert answer.exit_code == 2
    assert "missing: No such file or directory; write one with" in answer.output
    assert "Traceback" not in answer.output


EARNED = "forwards.hub.fees_msat"


def seeded(values, metric=EARNED, first_seed=1):
    return [replace(run, seed=seed) for seed, run in enumerate(runs_of(values, metric), first_seed)]


def test_runs_with_the_same_seed_are_compared_in_pairs():
    before, after = seeded([1_000, 9_000, 40_000]), seeded([3_500, 31_400, 140_300])
    paired = compare(before, after[::-1])
    assert (paired.pairs, headline(paired)) == (3, f"{EARNED} rose to 3.5 times as much (better).")
    assert compare([*before, *seeded([5], first_seed=9)], after).differences == paired.differences
    (unpaired,) = compare(before, seeded([3_500, 31_400, 140_300], first_seed=7)).differences
    assert unpaired.judgement == "unsure"


def test_pairs_keep_the_error_rates_where_a_seed_explains_nothing():
    def flagged(slowdown):
        draw = Random(1)
        for _ in range(100):
            sides = ([replace(noisy_run(draw, x), seed=seed) for seed in range(5)] for x in (1.0, slowdown))
            yield bool({"better", "worse"} & {each.judgement for each in compare(*sides).differences})

    assert sum(flagged(1.25)) >= 90
    assert sum(flagged(1.0)) <= 5


def test_a_metric_that_is_asked_for_is_tested_whatever_its_direction():
    volume = "forwards.hub.volume_msat"
    before, after = seeded([1_000, 9_000, 40_000], volume), seeded([500, 4_510, 19_900], volume)
    assert headline(compare(before, after, [volume])) == f"{volume} fell by 50 % (changed)."
    assert not regressions(compare(before, after, [volume]))
    (tail,) = (
        each
        for each in compare([example_run()], [example_run()], ["payments.p99.5_s"]).differences
        if "99.5" in each.metric
    )
    assert tail.one == tail.two > 0
    with pytest.raises(Refused, match=f"--metric forwards.hub.volume: no run has it; similar: {volume}"):
        compare(before, after, ["forwards.hub.volume"])


def test_a_narrow_terminal_cuts_off_no_verdict():
    comparison = compare(seeded([10**6, 9 * 10**6, 10**8]), seeded([3_500_000, 31_400_000, 350_300_000]))
    console = Console(file=io.StringIO(), width=80)
    console.print(compare_table.render(comparison))
    assert re.search(rf"{EARNED}\s+[\d,]+ msat +[\d,]+ msat +3.5 times .* better", console.file.getvalue())
