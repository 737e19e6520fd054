"""The observation clock, and the uptime of a peer's history in any period."""

import math
import random

import pytest

from node.accounting import observation, outages
from node.accounting.observation import ObservationClock, Span
from node.accounting.outages import GRACE_S, MAX_OUTAGES, PeerHistory, Uptime

START_S, DAY_S = 1_760_000_000.0, 86_400
ALWAYS = [Span(0, math.inf)]


class Host:
    def __init__(self):
        self.elapsed_s = self.error_s = 0.0
        self.clock = ObservationClock(lambda: START_S + self.elapsed_s + self.error_s, lambda: self.elapsed_s)
        self.clock.start()

    def run(self, for_s):
        self.elapsed_s += for_s
        return self.clock.read()


def test_our_downtime_is_in_no_period():
    host = Host()
    host.run(100)
    host.clock.pause()
    assert host.run(DAY_S) == 100
    host.clock.start()
    assert host.run(50) == 150
    assert host.clock.spans(START_S + 40, START_S + DAY_S + 120) == [Span(40, 120)]
    assert host.clock.spans(START_S + 200, START_S + 300) == []
    assert host.clock.spans(START_S + 200, math.inf) == [Span(100, math.inf)]


@pytest.mark.parametrize("error_s", [365 * DAY_S, -START_S + 60])
def test_a_wrong_wall_clock_changes_no_duration(error_s):
    host = Host()
    host.run(100)
    host.error_s = error_s
    host.clock.read()
    assert host.run(30) == 130
    host.error_s = 0
    host.clock.read()
    assert host.run(70) == 200
    assert host.clock.spans(0, math.inf) == ALWAYS
    assert host.clock.spans(START_S + 50, START_S + 180) == [Span(50, 100), Span(130, 180)]


def test_the_runs_are_limited(monkeypatch):
    monkeypatch.setattr(observation, "MAX_RUNS", 5)
    host = Host()
    for _ in range(20):
        host.run(10)
        host.clock.pause()
        host.run(90)
        host.clock.start()
    assert len(host.clock.runs) == 5
    assert (host.clock.first_time_s, host.clock.spans(0, START_S + 1_905)) == (START_S, [Span(0, 195)])


def test_a_flapping_peer_has_a_limited_history_with_exact_sums():
    draw, history, now_s, offline = random.Random(1), PeerHistory(connected_time_s=START_S), 0, []
    for _ in range(1_000):
        now_s += draw.randrange(1, 5_000)
        history = outages.disconnected(history, now_s, START_S + now_s, is_our_fault=False)
        offline.append(draw.randrange(500))
        now_s += offline[-1]
        history = outages.connected(history, now_s, START_S + now_s)
    assert len(history.outages) == MAX_OUTAGES
    uptime = outages.uptime(history, ALWAYS, now_s)
    assert (uptime.online_s, uptime.disconnections) == (pytest.approx(now_s - sum(offline)), 1_000)
    assert [outage.offline_s for outage in history.outages[-3:]] == offline[-3:], "the newest stay apart"


@pytest.mark.parametrize(
    ("is_our_fault", "offline_s", "uptime"),
    [
        (True, GRACE_S, Uptime(2_000, 2_000, 0)),
        (True, GRACE_S + 1, Uptime(2_000, 2_000 - GRACE_S - 1, 1)),
        (False, 5, Uptime(2_000, 1_995, 1)),
    ],
)
def test_an_outage_is_excused_if_we_caused_it_and_the_peer_is_soon_back(is_our_fault, offline_s, uptime):
    history = outages.disconnected(PeerHistory(connected_time_s=1), 100, 101, is_our_fault=is_our_fault)
    assert outages.uptime(history, ALWAYS, 104).online_s == 100, "until then it is downtime"
    assert outages.uptime(outages.connected(history, 100 + offline_s, 0), ALWAYS, 2_000) == uptime
