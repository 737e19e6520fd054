"""Long computations as generators, so that the event loop can run them in slices.

Each yields an estimate of the microseconds that it has spent since it last yielded. Estimates are counts of edges and
steps, never clock readings, so a simulation slices the same way every time.
"""

from collections.abc import Generator, Iterable, Iterator
from itertools import islice
from typing import TypeVar, cast

T = TypeVar("T")

Work = Generator[int, None, T]


def finish(work: Work[T]) -> T:
    """Run it to its end without a pause."""
    try:
        while True:
            next(work)
    except StopIteration as end:
        return cast(T, end.value)


def batches(items: Iterable[T], size: int) -> Iterator[list[T]]:
    rest = iter(items)
    while batch := list(islice(rest, size)):
        yield batch
