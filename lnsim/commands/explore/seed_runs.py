"""Runs seeds that are not scenarios, in this process or in several, until the time is up."""

import time
from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from itertools import chain, islice, takewhile
from typing import TypeVar

from lnsim.process.spawn import WorkerDied, in_pool

Outcome = TypeVar("Outcome")


def run_seeds(
    run: Callable[[int], Outcome],
    failed: Callable[[int, tuple[str, ...]], Outcome],
    seeds: Iterator[int],
    jobs: int,
    until_s: float | None,
) -> Generator[Outcome, None, None]:
    """`failed` makes the outcome of a seed whose process died, from the seed and its violations."""
    end_s = time.perf_counter() + (float("inf") if until_s is None else until_s)
    in_time = chain(islice(seeds, jobs), takewhile(lambda _: time.perf_counter() <= end_s, seeds))
    if jobs == 1:
        yield from map(run, in_time)
        return
    with closing(in_pool(run, in_time, jobs)) as results:
        for seed, result in results:
            if isinstance(result, WorkerDied):
                yield failed(seed, (f"its process ended with status {result.status}",))
            else:
                yield result
