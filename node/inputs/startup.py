"""Interpreter settings that shorten the start of our own processes."""

import atexit
import gc
import sys
from importlib import import_module

# Allocations between two collections. With Python's 700, a batch of HTLCs is scanned several times before it
# ends.
YOUNG_OBJECTS = 10_000


def collect_less() -> None:
    """Call it first in a process. Collections during its imports and at its exit cost a short command a quarter."""
    gc.set_threshold(YOUNG_OBJECTS)
    atexit.register(gc.freeze)


def prepare_process() -> None:
    """Call it before a command's imports, and never in a program that embeds the node."""
    collect_less()
    _import_structlog_without_rich()


def _import_structlog_without_rich() -> None:
    """It loads rich, if it can, for tracebacks with local variables. No log of ours may have those."""
    if "rich" in sys.modules:
        return
    sys.modules["rich"] = None  # type: ignore[assignment]  # the documented way to make an import fail
    try:
        import_module("structlog")
    finally:
        del sys.modules["rich"]
