"""Shrinks a failing scenario or story step by step, within a number of runs and a time."""

import time
from collections.abc import Callable, Iterable, Iterator
from typing import Generic, TypeVar

T = TypeVar("T")
MAX_SHRINK_S = 600.0


class Shrinker(Generic[T]):
    """Run each candidate that it yields, and set `smallest` to one that still fails."""

    def __init__(
        self,
        failing: T,
        smaller: Callable[[T], Iterable[T]],
        max_runs: int,
        within_s: float,
        clock: Callable[[], float] = time.perf_counter,
    ) -> None:
        self.smallest = failing
        self.tried: list[T] = []
        self._smaller = smaller
        self._max_runs = max_runs
        self._clock = clock
        self._end_s = clock() + within_s

    def __iter__(self) -> Iterator[T]:
        while len(self.tried) < self._max_runs and self._clock() < self._end_s:
            known = (self.smallest, *self.tried)
            candidate = next((each for each in self._smaller(self.smallest) if each not in known), None)
            if candidate is None:
                return
            self.tried.append(candidate)
            yield candidate
