"""Exempts a process's startup objects from garbage collection, whose full passes stall the event loop."""

import gc
from collections.abc import Iterator
from contextlib import contextmanager

from node.inputs.startup import YOUNG_OBJECTS
from node.inputs.startup import collect_less as collect_less  # noqa: PLC0414 - released here

POSTPONED_COLLECTIONS = 100  # of the middle generation: ten million allocations


def freeze_gc() -> None:
    """Exclude all current objects from later collections. Call it once the process is ready.

    Each full collection takes a tenth of a second in a backend with a thousand channels, and more with a
    graph.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(YOUNG_OBJECTS)


@contextmanager
def without_full_collections() -> Iterator[None]:
    """While a large result exists: a full collection would walk it all, and find nothing. It may be nested."""
    young, middle, old = gc.get_threshold()
    gc.set_threshold(young, middle, old + POSTPONED_COLLECTIONS)
    try:
        yield
    finally:
        young, middle, old = gc.get_threshold()
        gc.set_threshold(young, middle, old - POSTPONED_COLLECTIONS)


def thaw_gc() -> None:
    """Free what a former leader in this process has left."""
    gc.unfreeze()
    gc.collect()
