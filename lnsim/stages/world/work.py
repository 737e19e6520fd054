"""A deterministic measure of what a process of a world computes: lines of Python, and steps of SQLite."""

import contextlib
import sqlite3
import sys
from collections.abc import Awaitable, Callable
from types import FrameType
from typing import Any

from lnsim.stages.world.loop import GATE, CallbackOwner


async def steps_during(
    call: Callable[[], Awaitable[object]], process: CallbackOwner, database: sqlite3.Connection
) -> int:
    """Only the node's own lines count. A builtin that goes through a container, such as `sorted`, counts as one."""
    steps = 0

    def step() -> int:
        nonlocal steps
        steps += 1
        return 0

    def on_line(*_: object) -> Any:
        step()
        return on_line

    def on_call(frame: FrameType, *_: object) -> Any:
        is_node = frame.f_globals.get("__name__", "").startswith("node.")
        return on_line if is_node and GATE.get() is process else None

    tracer = sys.gettrace()
    sys.settrace(on_call)
    database.set_progress_handler(step, 1)
    try:
        await call()
    finally:
        sys.settrace(tracer)
        with contextlib.suppress(sqlite3.ProgrammingError):  # a kill has closed it
            database.set_progress_handler(None, 1)
    return steps
