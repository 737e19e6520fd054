"""What a terminal shows of a run: expectations as they stand, and how long it will still take."""

from types import SimpleNamespace

import pytest
from rich.cells import cell_len

from lnsim.commands.run.show import ScreenDisplay
from lnsim.commands.view.view import render
from lnsim.metrics.recorder import MetricsRecorder
from lnsim.report.time_left import TimeLeftEstimator, format_duration
from lnsim.run.expectations import ExpectationChecker
from lnsim.scenario.model import Scenario


class HalfTime(TimeLeftEstimator):
    """A quarter of the run took half a minute."""

    passed_s = 30.0


@pytest.mark.parametrize(("width", "height"), [(70, 20), (80, 24), (120, 30)])
def test_a_screen_says_how_the_run_stands(width, height):
    expect = ("payments.failed == 0", "payments.settled >= 5", "ping.late < 3")
    scenario = Scenario(duration_s=20, name="shops", claim="Shops pay.", expect=expect)
    recorder = MetricsRecorder(lambda: 5.0)
    for name, count in (("attempted", 3), ("settled", 2), ("failed", 1), ("shed", 7)):
        recorder.count(f"payments.{name}", count)
    for name, value in (("f1.sessions", 41), ("f1.rss_mb", 67), ("swarm.phones.connected", 40)):
        recorder.sample(name, value)
    recorder.mark("fault", "kill f2")
    stage = SimpleNamespace(
        scenario=scenario, recorder=recorder, seed=1, hub=True, frontends=("f1", "f2"), is_up="f2".__ne__
    )
    run = SimpleNamespace(
        stage=stage, phase="running", now_s=5.0, judge=ExpectationChecker(scenario, recorder), context=None
    )
    screen = ScreenDisplay()
    screen.say("info", "4 peers connected")
    text = render(screen.scene(run), width, height).plain
    assert len(text.splitlines()) == height
    assert max(map(cell_len, text.splitlines())) == width
    assert " 2 │" in text, "where an expectation stands"
    for words in (
        "5 of 20 s",
        "Shops pay.",
        "✗ payments.failed == 0",
        "· payments.settled >= 5",
        "2 settled  1 failed",
        "7 dropped",
        "67M",
        "f2      killed",
        "sessions: f1 41, f2 0",
        "phones: 40 connected",
        "· 4 peers connected",
        "00:05 ▼ kill f2",
    ):
        assert words in text


def test_time_left_is_formatted_for_people():
    assert [format_duration(seconds) for seconds in (0.4, 59, 600, 7_200)] == [
        "0 s",
        "59 s",
        "10 min",
        "2.0 h",
    ]
    assert TimeLeftEstimator(0.3).told(0.3) == ""
    assert HalfTime().told(0.25) == ", 90 s left"
