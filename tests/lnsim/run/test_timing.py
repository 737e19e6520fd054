"""When things begin: rates that go in straight lines, met on the whole and never left behind."""

import random

import pytest

from lnsim.run.timing import RateRamp, ScenarioClock, ramped, ramped_arrivals
from lnsim.stages.world.loop import run


def arrivals(*slopes, seed=1):
    draw = None if seed is None else random.Random(seed)

    async def collect():
        clock = ScenarioClock()
        return [clock.now_s() async for _ in ramped_arrivals(clock, slopes, draw)] + [clock.now_s()]

    *times, end_s = run(collect())
    return times, end_s


def test_a_rate_rises_stays_and_falls():
    times, end_s = arrivals(RateRamp(0, 100, 20), RateRamp(100, 100, 10), RateRamp(100, 0, 20))
    assert end_s == pytest.approx(50)
    assert times == sorted(times)
    counts = [sum(low <= at_s < low + 10 for at_s in times) for low in range(0, 50, 10)]
    assert counts == pytest.approx([250, 750, 1_000, 750, 250], rel=0.2)


def test_a_rate_jumps_and_rests():
    times, end_s = arrivals(
        RateRamp(0, 0, 5), RateRamp(0, 50, 0), RateRamp(50, 50, 5), RateRamp(50, 0, 0), RateRamp(0, 0, 5)
    )
    assert end_s == pytest.approx(15)
    assert min(times) >= 5
    assert max(times) <= 10
    assert len(times) == pytest.approx(250, rel=0.2)


@pytest.mark.parametrize(
    ("rate_per_s", "ramp_s", "lasts_s", "integral"), [(1, 5, 40.5, 38), (4, 0, 5, 20), (10, 40, 20, 50)]
)
def test_arrivals_follow_the_integral_of_the_rate(rate_per_s, ramp_s, lasts_s, integral):
    slopes = ramped(rate_per_s, ramp_s, lasts_s)
    counts = [len(arrivals(*slopes, seed=seed)[0]) for seed in range(100)]
    assert sum(counts) / len(counts) == pytest.approx(integral, rel=0.05)
    assert min(counts) > integral / 3
    assert len(arrivals(*slopes, seed=None)[0]) == integral


def test_fixed_arrivals_are_evenly_spaced():
    assert arrivals(RateRamp(2, 2, 2), seed=None)[0] == pytest.approx([0.25, 0.75, 1.25, 1.75])
