"""A process's time ignores a jump of the system clock until there is reason to believe it."""

import pytest

from node.runtime.diagnosis.clock import (
    BLOCK_TIME_ERROR_S,
    JUMP_HOLD_S,
    SMALL_JUMP_HOLD_S,
    SteadyClock,
    block_time_alarms,
)

START_S, MONTH_S = 1_760_000_000.0, 31 * 86_400.0
EITHER_WAY = pytest.mark.parametrize("error_s", [MONTH_S, -MONTH_S])


class Host:
    def __init__(self, error_s: float = 0.0) -> None:
        self.elapsed_s, self.error_s = 0.0, error_s
        self.clock = SteadyClock(lambda: self.true_s + self.error_s, lambda: self.elapsed_s)

    @property
    def true_s(self) -> float:
        return START_S + self.elapsed_s

    def state(self) -> tuple[float, list[str]]:
        """How wrong its time is, and its alarms."""
        return self.clock.now() - self.true_s, [alarm.code for alarm in self.clock.alarms()]

    def block(self, age_s: float = 0.0) -> None:
        self.clock.witness(self.true_s - age_s, BLOCK_TIME_ERROR_S)


@EITHER_WAY
def test_a_jump_is_ignored_and_its_alarm_ends_with_it(error_s):
    host = Host()
    host.block(age_s=600)
    host.error_s, host.elapsed_s = error_s, 25.0
    assert host.state() == (0, ["clock_jumped"])
    host.error_s = 0.0
    assert host.state() == (0, [])


def test_a_small_correction_is_followed_at_once():
    host = Host()
    host.error_s = -30.0
    assert host.state() == (-30, [])


@EITHER_WAY
def test_blocks_that_contradict_a_jump_keep_it_out_for_good(error_s):
    host = Host()
    host.error_s = error_s
    for _ in range(48):
        host.elapsed_s += 3_600
        assert host.state() == (0, ["clock_jumped"])
        host.block()


@pytest.mark.parametrize(("error_s", "hold_s"), [(MONTH_S, JUMP_HOLD_S), (-300.0, SMALL_JUMP_HOLD_S)])
def test_a_jump_that_nothing_contradicts_is_adopted_in_the_end(error_s, hold_s):
    host = Host()
    host.error_s = error_s
    assert host.state() == (0, ["clock_jumped"])
    host.elapsed_s = hold_s
    assert host.state() == (error_s, [])


@EITHER_WAY
def test_the_correction_of_a_clock_that_was_wrong_from_the_start_is_followed_at_once(error_s):
    host = Host(error_s)
    host.block(age_s=1_200)
    host.error_s = 0.0
    assert host.state() == (0, [])


def test_a_machine_that_was_paused_for_a_month_has_the_right_time_with_the_next_block():
    host = Host(-MONTH_S)
    host.block(age_s=MONTH_S)
    host.error_s = 0.0
    assert host.state() == (-MONTH_S, ["clock_jumped"])
    host.block()
    assert host.state() == (0, [])


@EITHER_WAY
def test_a_doubted_clock_gives_way_to_the_chain_until_it_is_set(error_s):
    host = Host(error_s)
    host.clock.doubt(START_S - 900, BLOCK_TIME_ERROR_S)
    assert host.state() == (-900, ["clock_jumped"])
    host.block(age_s=5)
    assert host.state() == (-5, ["clock_jumped"])
    host.error_s = 0.0
    assert host.state() == (0, [])


def test_a_right_clock_that_was_doubted_is_believed_once_bitcoind_has_caught_up():
    host = Host()
    host.clock.doubt(START_S - MONTH_S, BLOCK_TIME_ERROR_S)
    host.block(age_s=600)
    assert host.state() == (0, [])


@pytest.mark.parametrize(
    ("age_s", "is_new", "is_wrong"),
    [(-7_200, True, False), (-20_000, False, True), (20_000, False, False), (20_000, True, True)],
)
def test_only_a_new_block_shows_that_the_clock_is_ahead(age_s, is_new, is_wrong):
    assert bool(list(block_time_alarms(START_S, START_S - age_s, is_new=is_new))) is is_wrong
