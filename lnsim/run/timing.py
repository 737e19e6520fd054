"""The schedules of workloads: start, end, rate and repetition, on the running loop's clock."""

import asyncio
import math
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable

from msgspec import Struct


class ScenarioClock:
    """Seconds since the scenario began."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._began_s = self._loop.time()

    def restart(self) -> None:
        self._began_s = self._loop.time()

    def now_s(self) -> float:
        return self._loop.time() - self._began_s

    async def until(self, at_s: float) -> None:
        await asyncio.sleep(max(0.0, at_s - self.now_s()))


class RateRamp(Struct, frozen=True):
    """A rate that changes linearly."""

    from_per_s: float
    to_per_s: float
    lasts_s: float

    def events(self, at_s: float) -> float:
        """The expected number of events from `at_s` to the end of the ramp."""
        return (self._per_s(at_s) + self.to_per_s) / 2 * (self.lasts_s - at_s)

    def until(self, at_s: float, events: float) -> float:
        """The time by which `events` are expected since `at_s`. They must be fewer than those that remain."""
        now_per_s, grows = self._per_s(at_s), (self.to_per_s - self.from_per_s) / self.lasts_s
        # solve the area under the line for its width; with a falling rate, rounding can make the radicand
        # negative
        return at_s + 2 * events / (now_per_s + math.sqrt(max(0.0, now_per_s**2 + 2 * grows * events)))

    def _per_s(self, at_s: float) -> float:
        share = at_s / self.lasts_s if self.lasts_s else 1.0
        return self.from_per_s + share * (self.to_per_s - self.from_per_s)


def ramped(rate_per_s: float, ramp_s: float, lasts_s: float) -> list[RateRamp]:
    """A rate that rises from nothing for `ramp_s` and then stays; the end may cut the ramp short."""
    if lasts_s < ramp_s:
        return [RateRamp(0.0, rate_per_s * lasts_s / ramp_s, lasts_s)]
    return [RateRamp(0.0, rate_per_s, ramp_s), RateRamp(rate_per_s, rate_per_s, lasts_s - ramp_s)]


def ticks(
    clock: ScenarioClock, rate_per_s: float, ramp_s: float, end_s: float, draw: random.Random
) -> AsyncIterator[float]:
    """Poisson arrivals from now until `end_s`."""
    return ramped_arrivals(clock, ramped(rate_per_s, ramp_s, max(0.0, end_s - clock.now_s())), draw)


async def ramped_arrivals(
    clock: ScenarioClock, slopes: Iterable[RateRamp], draw: random.Random | None, start_s: float | None = None
) -> AsyncIterator[float]:
    """Poisson arrivals at these rates, or evenly spaced ones without `draw`.

    Yields each arrival's intended time, once that has come; after a stall the overdue ones come at once. Each slope is
    asked for when it begins.
    """
    began_s = clock.now_s() if start_s is None else start_s
    # even arrivals are in the middle of their intervals, so that none falls on the edge of a stage
    events = 0.5 if draw is None else draw.expovariate(1.0)
    for slope in slopes:
        at_s = 0.0
        while events < slope.events(at_s):
            at_s = slope.until(at_s, events)
            await clock.until(began_s + at_s)
            yield began_s + at_s
            events = 1.0 if draw is None else draw.expovariate(1.0)
        events -= slope.events(at_s)
        began_s += slope.lasts_s
        if slope.lasts_s:
            await clock.until(began_s)


async def at_intervals(
    clock: ScenarioClock,
    start_s: float,
    end_s: float,
    interval_s: float,
    draw: random.Random,
    *,
    jitter: float,
    wait_first: bool,
) -> AsyncIterator[float]:
    """Fixed arrivals. The first is at `start_s` or an interval later. Intervals vary by up to `jitter`."""
    intervals = 1 + draw.uniform(-jitter, jitter) if wait_first else 0.0
    while (due_s := start_s + intervals * interval_s) < end_s:
        await clock.until(due_s)
        yield due_s
        intervals += 1 + draw.uniform(-jitter, jitter)


async def repeat(
    clock: ScenarioClock,
    start_s: float,
    every_s: float | None,
    end_s: float,
    act: Callable[[], Awaitable[None]],
) -> None:
    """Act at the start, and again each `every_s` (never two at once) until `end_s`."""
    turn = 0
    while True:
        at_s = start_s + turn * (every_s or 0.0)
        if at_s >= end_s:
            return
        await clock.until(at_s)
        await act()
        if every_s is None:
            return
        turn = max(turn + 1, int((clock.now_s() - start_s) / every_s))
