"""What a terminal shows of a run: expectations as they stand, and how long it will still take."""

from types import SimpleNamespace

from lnsim.commands.run.screen import render
from lnsim.metrics.recorder import Recorder
from lnsim.report.time_left import TimeLeft, spoken
from lnsim.run.judge import Judge
from lnsim.scenario.model import Scenario


class HalfTime(TimeLeft):
    """A quarter of the run took half a minute."""

    passed_s = 30.0


def test_a_screen_says_what_is_lost_and_how_long_it_takes():
    scenario = Scenario(
        duration_s=20, name="shops", expect=("payments.failed == 0", "payments.settled >= 5", "ping.late < 3")
    )
    recorder = Recorder(lambda: 5.0)
    for name, count in (("attempted", 3), ("settled", 2), ("failed", 1)):
        recorder.count(f"payments.{name}", count)
    stage = SimpleNamespace(scenario=scenario, recorder=recorder, seed=1, frontends=(), is_up=lambda _: True)
    run = SimpleNamespace(stage=stage, phase="running", now_s=5.0, judge=Judge(scenario, recorder))
    lines = render(run, [], 120, 30, HalfTime()).plain.splitlines()
    assert "5 of 20 s" in lines[0]
    assert "running, 90 s left" in lines[0]
    assert any("✗ payments.failed == 0" in line for line in lines)
    assert any("· payments.settled >= 5" in line for line in lines)


def test_time_is_told_as_people_say_it():
    assert [spoken(seconds) for seconds in (0.4, 59, 600, 7_200)] == ["0 s", "59 s", "10 min", "2.0 h"]
    assert TimeLeft(0.3).told(0.3) == ""
