"""Chain health: when our view of the chain is too old for new channels or HTLCs."""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from node.backend.chain.chain_health import ChainHealth
from node.chain.sync_health import (
    BLOCK_INTERVAL_S,
    CAUSES,
    MAX_BEHIND,
    MAX_BLOCK_GAP_S,
    STALLED,
    SYNCING,
    UNREACHABLE,
    ChainSyncState,
    diagnose,
)
from node.errors import Refused

YEAR_S = 365 * 86_400


def seen(**facts) -> ChainSyncState:
    return ChainSyncState(**{"block_s": 0.0, "answer_s": 0.0, **facts})


def test_a_false_alarm_comes_once_in_years():
    chance = math.exp(-MAX_BLOCK_GAP_S / BLOCK_INTERVAL_S)
    assert YEAR_S / BLOCK_INTERVAL_S * chance < 0.5


@pytest.mark.parametrize(
    ("sight", "now_s", "cause", "is_height_stale"),
    [
        (seen(), 7_199.0, None, False),
        (seen(), 7_201.0, STALLED, True),
        (seen(failure="gone"), 1.0, UNREACHABLE, False),
        (seen(failure="gone"), 7_199.0, UNREACHABLE, False),
        (seen(failure="gone"), 7_201.0, UNREACHABLE, True),
        (seen(behind=MAX_BEHIND), 1.0, None, False),
        (seen(behind=MAX_BEHIND + 1), 1.0, SYNCING, True),
        (seen(unread=MAX_BEHIND), 1.0, None, False),
        (seen(unread=MAX_BEHIND + 1), 1.0, SYNCING, True),
        (seen(unread=MAX_BEHIND + 1, failure="gone"), 1.0, UNREACHABLE, True),
        (seen(downloading=True), 1.0, SYNCING, True),
    ],
)
def test_each_sync_state_has_its_cause(sight, now_s, cause, is_height_stale):
    trouble = diagnose(sight, now_s, MAX_BLOCK_GAP_S)
    assert (trouble and trouble.cause) == cause
    assert bool(trouble and trouble.is_height_stale) == is_height_stale


def test_a_bitcoind_that_reindexes_does_not_age_the_htlcs_that_we_hold():
    assert diagnose(seen(behind=800_000, unread=2), 1.0, MAX_BLOCK_GAP_S).missed_blocks == 2


def test_where_blocks_come_on_demand_only_silence_of_the_server_counts():
    assert diagnose(seen(), 1e9, None) is None
    away = diagnose(seen(answer_s=1e9 - 10, failure="gone"), 1e9, None)
    assert away is not None
    assert not away.is_height_stale
    assert diagnose(seen(failure="gone"), MAX_BLOCK_GAP_S + 1, None).is_height_stale


SIGHTS = st.builds(
    ChainSyncState,
    block_s=st.floats(0, 1e6),
    answer_s=st.floats(0, 1e6),
    failure=st.none() | st.just("gone"),
    behind=st.integers(0, 100_000),
)


@given(SIGHTS, st.floats(0, 1e6), st.none() | st.floats(1, 1e5))
def test_time_alone_never_clears_a_chain_problem(sight, later_s, max_gap_s):
    now_s = max(sight.block_s, sight.answer_s)
    before, after = diagnose(sight, now_s, max_gap_s), diagnose(sight, now_s + later_s, max_gap_s)
    if before is not None:
        assert after is not None
        assert before.cause in (after.cause, STALLED)
        assert after.missed_blocks >= before.missed_blocks
    for trouble in (before, after):
        assert trouble is None or (trouble.cause in CAUSES and trouble.text)


class Clock:
    time_s = 0.0

    def monotonic(self) -> float:
        return self.time_s


class Alarm:
    failure = None

    def __init__(self, tip_age_s=0.0):
        self.clock = Clock()
        self.health = ChainHealth(self.clock, lambda: self.failure, MAX_BLOCK_GAP_S)
        self.health.start(tip_age_s)


def test_channels_are_refused_at_once_and_payments_once_the_height_may_be_wrong():
    alarm = Alarm()
    alarm.failure = "nothing answers"
    with pytest.raises(Refused, match="no new channels now: the chain can't be followed: nothing answers"):
        alarm.health.check_channels()
    alarm.health.check_htlcs()
    alarm.clock.time_s = MAX_BLOCK_GAP_S + 1
    with pytest.raises(Refused, match="no new payments now"):
        alarm.health.check_htlcs()
    assert alarm.health.missed_blocks == 25
    alarm.failure = None
    alarm.health.note_block()
    alarm.health.check_channels()
    alarm.health.check_htlcs()


def test_a_start_does_not_make_an_old_tip_new():
    assert Alarm(tip_age_s=7_300).health.problem.cause == STALLED
    assert Alarm(tip_age_s=-7_300).health.problem is None, "miners' clocks may be ahead"


def test_the_log_says_what_has_changed_and_only_then(capsys):
    alarm = Alarm()
    alarm.health.on_tick()
    assert capsys.readouterr().out == ""
    alarm.clock.time_s = MAX_BLOCK_GAP_S + 61
    for _ in range(3):
        alarm.health.on_tick()
        alarm.clock.time_s += 60
    said = capsys.readouterr().out
    assert said.count("chain_trouble") == 1
    assert "no block came for 121 minutes" in said
    alarm.health.note_block()
    alarm.health.on_tick()
    assert "chain_well" in capsys.readouterr().out
