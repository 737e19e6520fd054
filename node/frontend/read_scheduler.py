"""Round-robin reads of busy sockets, so that one fast sender cannot monopolize the event loop.

Reading takes time, even for messages that are ignored. So after each chunk, other work gets more time than
the chunk took, and peers with channels are resumed before those without.
"""

import asyncio
from collections import deque
from typing import Protocol

MUCH_BYTES = 64 * 1024  # up to two thousand messages: some 5 ms
PAUSE = 2.0  # as a multiple of the time that the last chunk took


class BusyConnection(Protocol):
    """A connection whose reading is paused until its turn."""

    is_stranger: bool

    def read_on(self) -> None:
        """Resume reading."""
        ...


class ReadScheduler:
    """Resumes paused connections one at a time."""

    def __init__(self) -> None:
        self._waiting: tuple[deque[BusyConnection], deque[BusyConnection]] = (
            deque(),
            deque(),
        )  # known peers, strangers
        self._pause_s = 0.0
        self._is_running = False

    def wait(self, talker: BusyConnection, spent_s: float) -> None:
        """Pause a connection whose last read took this long, until its turn comes."""
        self._waiting[talker.is_stranger].append(talker)
        self._pause_s = PAUSE * spent_s
        if not self._is_running:
            self._is_running = True
            self._go_on()

    def _go_on(self) -> None:
        asyncio.get_running_loop().call_later(self._pause_s, self._next)

    def _next(self) -> None:
        known, strangers = self._waiting
        if known or strangers:
            (known or strangers).popleft().read_on()
            self._go_on()
        else:
            self._is_running = False
