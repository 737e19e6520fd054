"""Where a task waits, for the message about a run that does not end."""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from types import FrameType
from typing import Any

MAX_STEPS = 6  # of a chain of calls: the innermost say most


def where(task: asyncio.Task[Any]) -> str:
    """Its name, who awaits whom in it, and the line."""
    frames = list(_frames(task.get_coro()))
    return f"{task.get_name()} ({told(frames)})" if frames else task.get_name()


def told(frames: list[FrameType]) -> str:
    """The outermost first, the innermost with its line."""
    chain = " > ".join(frame.f_code.co_name for frame in frames[-MAX_STEPS:])
    last = frames[-1]
    return f"{chain}, {Path(last.f_code.co_filename).name}:{last.f_lineno}"


def stack(frame: FrameType | None) -> list[FrameType]:
    """What runs, the outermost first."""
    found = []
    while frame is not None:
        found.append(frame)
        frame = frame.f_back
    return found[::-1]


def _frames(waiting: Any) -> Iterator[FrameType]:
    """Of coroutines that wait for each other; at the end is a future, which has none."""
    while waiting is not None:
        frame = getattr(waiting, "cr_frame", None) or getattr(waiting, "gi_frame", None)
        if frame is None:
            return
        yield frame
        waiting = getattr(waiting, "cr_await", None) or getattr(waiting, "gi_yieldfrom", None)
