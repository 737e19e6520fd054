"""Exempts a process's startup objects from garbage collection, whose full passes stall the event loop."""

import atexit
import gc

# Allocations between two collections. With Python's 700, a batch of HTLCs is scanned several times before it
# ends.
YOUNG_OBJECTS = 10_000


def collect_less() -> None:
    """Call it first in a process. Collections during its imports and at its exit cost a short command a quarter."""
    gc.set_threshold(YOUNG_OBJECTS)
    atexit.register(gc.freeze)


def freeze_gc() -> None:
    """Exclude all current objects from later collections. Call it once the process is ready.

    Each full collection takes a tenth of a second in a backend with a thousand channels, and more with a
    graph.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(YOUNG_OBJECTS)
