from itertools import permutations

import pytest
import typer
from example_run import example_run
from rich.console import Console
from test_page import data_of, without_plotly
from typer.testing import CliRunner

from lnsim.report import command, compare_page, compare_table, directory
from lnsim.report.compare import Condition, Difference, compare, headline, notable
from lnsim.report.compare_table import sign
from lnsim.report.result import Check


def by_metric(one, two):
    return {each.metric: each for each in compare([one], [two]).differences}


def test_a_change_is_judged_by_its_direction():
    found = by_metric(
        example_run(
            metrics={"payments.settled": 100.0, "payments.p50_s": 1.0, "chain.height.max": 5.0, "old": 1.0}
        ),
        example_run(
            metrics={"payments.settled": 200.0, "payments.p50_s": 2.0, "chain.height.max": 9.0, "new": 1.0}
        ),
    )
    assert found["payments.settled"] == Difference("payments.settled", 100.0, 200.0, 1.0, "better")
    assert found["payments.p50_s"] == Difference("payments.p50_s", 1.0, 2.0, 1.0, "worse")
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


def test_what_was_not_the_same_is_named():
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


def test_what_was_set_otherwise_is_named():
    texts = (
        f"duration_s: 9\ntopology: {{peers: {{a: {{count: {count}}}}}}}\nworkloads: [{{run: mine, start_s: {start_s}}}]"
        for count, start_s in ((3, 0), (5, 1))
    )
    one, two = (example_run(scenario=text) for text in texts)
    assert compare([one], [two]).conditions == [
        Condition("topology.peers.a.count", "3", "5"),
        Condition("workloads[0].start_s", "-", "1.0"),
    ]


def test_expectations_come_first_then_payments_then_the_largest_changes():
    told = notable(compare([example_run()], [example_run(7, slower=2.0)]))
    wanted = [check.text for check in example_run().expectations]
    assert [each.metric for each in told[:4]] == wanted
    assert [each.metric for each in told[4:5]] == ["payments.p50_s"]
    changes = [abs(each.change) for each in told[5:]]
    assert changes == sorted(changes, reverse=True)
    assert len({each.metric for each in told}) == len(told)


def judged(ones, twos):
    comparison = compare(ones, twos)
    return {each.metric: each.judgement for each in (*comparison.expected, *comparison.differences)}


def test_what_repeated_runs_vary_is_never_worse():
    runs = [example_run(seed) for seed in range(6)]
    for one, two in permutations(runs, 2):
        assert "worse" not in judged([one], [two]).values()
    assert "worse" not in judged(runs[:3], runs[3:]).values()


def test_several_runs_show_what_one_can_not():
    runs, slower = ([example_run(seed, slower=slow) for seed in range(4)] for slow in (1.0, 1.3))
    assert judged(runs[:1], slower[:1])["payments.p50_s"] == "same"
    assert judged(runs, slower)["payments.p50_s"] == "worse"


def test_times_on_a_machine_that_others_use_are_not_judged():
    quiet, busy = (
        {"machine.busy_share.mean": share, "payments.p50_s": at_s} for share, at_s in ((0.1, 1.0), (0.9, 5.0))
    )
    comparison = compare([example_run(metrics=quiet)], [example_run(metrics=busy)])
    assert comparison.differences[-1].judgement == "other"
    assert comparison.conditions[-1] == Condition(
        "CPU used by other programs; timings are unreliable", "10%", "90%"
    )


@pytest.mark.parametrize(
    ("found", "words"),
    [
        (1.1, "payments.p95_s < 1 between 5s and 9s no longer holds, though within run-to-run noise."),
        (9.0, "payments.p95_s < 1 between 5s and 9s no longer holds."),
        (0.8, "Nothing changed beyond run-to-run noise."),
    ],
)
def test_an_expectation_that_no_longer_holds_is_told_first(found, words):
    text = "payments.p95_s < 1 between 5s and 9s"
    one, two = (example_run(metrics={}, expectations=[Check(text, at_s < 1, at_s)]) for at_s in (0.9, found))
    assert headline(compare([one], [two])) == words


@pytest.mark.parametrize(
    ("metrics", "words"),
    [
        ({"payments.p50_s": 0.4}, "payments.p50_s fell by 60 % (better)."),
        (
            {"payments.p50_s": 0.4, "f1.rss_mb.max": 70.0, "backend.rss_mb.mean": 40.0, "ping.late": 90.0},
            "payments.p50_s fell by 60 % (better); of the others, 1 better and 1 worse.",
        ),
        ({"backend.rss_mb.mean": 40.0}, "Of the key metrics, 1 better."),
        ({}, "Nothing changed beyond run-to-run noise."),
    ],
)
def test_the_verdict_names_what_was_asked_for(metrics, words):
    before = {"payments.p50_s": 1.0, "f1.rss_mb.max": 60.0, "backend.rss_mb.mean": 50.0, "ping.late": 3.0}
    one = example_run(metrics=before, expectations=[])
    assert headline(compare([one], [example_run(metrics=before | metrics, expectations=[])])) == words


def test_the_page_has_both_runs_over_each_other():
    page = without_plotly(compare_page.render(compare([example_run()], [example_run(7, slower=2.0)])))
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
        console.print(compare_table.render(compare([example_run()], [example_run(7, slower=2.0)])))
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


def test_the_command_ends_with_two_for_a_wrong_file(cli, tmp_path):
    directory.write(example_run(), tmp_path / "a")
    answer = cli(tmp_path / "a", tmp_path / "missing")
    assert answer.exit_code == 2
    assert "missing: No such file or directory; write one with" in answer.output
    assert "Traceback" not in answer.output
