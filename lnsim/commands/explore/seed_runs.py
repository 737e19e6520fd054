"""Runs seeds in this process or in several, until the time is up."""

import time
from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from itertools import chain, islice, takewhile
from typing import TypeVar

T = TypeVar("T")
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
    with closing(run_each(run, failed, in_time, jobs)) as results:
        yield from (outcome for _, outcome in results)


def run_each(
    run: Callable[[T], Outcome], failed: Callable[[T, tuple[str, ...]], Outcome], due: Iterator[T], jobs: int
) -> Generator[tuple[T, Outcome], None, None]:
    """Each with its outcome, as it ends. Closing the generator stops those that still run."""
    if jobs == 1:
        yield from ((each, run(each)) for each in due)
        return
    from lnsim.process.spawn import WorkerDied, in_pool  # noqa: PLC0415 - every command imports this module

    with closing(in_pool(run, due, jobs)) as results:
        for each, result in results:
            if isinstance(result, WorkerDied):
                yield each, failed(each, (f"its process ended with status {result.status}",))
            else:
                yield each, result
