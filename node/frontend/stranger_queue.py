"""Queues the messages of strangers (peers without channels), and passes them to the backend round-robin.

So a payment waits behind only a few messages of strangers, however many are queued. The next ones are sent
once the backend has acknowledged these, and has had as much time again for other work. Otherwise a peer that
keeps offering and cancelling channels could keep the backend busy.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Protocol

# per frontend: an open_channel takes the backend milliseconds, and payments wait that long
MAX_UNDER_WAY = 2
REST = 1.0  # pause, as a multiple of the time that the backend took for the last message


class StrangerConnection(Protocol):
    """The connection of a peer without channels, as the queue uses it."""

    def hand_over(self, raw: bytes) -> None:
        """Send a message to the backend now."""
        ...


class StrangerQueue:
    """The queued messages of all strangers. The backend's acknowledgements set the pace."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._said: dict[StrangerConnection, deque[bytes]] = {}
        self._turns: dict[StrangerConnection, None] = {}  # round-robin order
        self._under_way: dict[StrangerConnection, float] = {}  # since when
        self._resting = 0  # slots that are kept free for a moment

    def put(self, stranger: StrangerConnection, raw: bytes) -> None:
        if stranger not in self._said:
            self._said[stranger] = deque()
            self._turns[stranger] = None
        self._said[stranger].append(raw)
        self._go_on()

    def on_acknowledged(self, stranger: StrangerConnection) -> None:
        """The backend has acknowledged all messages of this stranger."""
        since_s = self._under_way.pop(stranger, None)
        if since_s is None:
            return
        if self._said[stranger]:
            self._turns[stranger] = None  # behind the others
        else:
            del self._said[stranger]
        if (took_s := self._clock() - since_s) > 0:
            self._resting += 1
            asyncio.get_running_loop().call_later(REST * took_s, self._end_rest)
        self._go_on()

    def _end_rest(self) -> None:
        self._resting -= 1
        self._go_on()

    def leave(self, stranger: StrangerConnection) -> deque[bytes]:
        """The peer has left or now has channels. Returns its messages that were still queued."""
        self._under_way.pop(stranger, None)
        self._turns.pop(stranger, None)
        left = self._said.pop(stranger, deque())
        self._go_on()
        return left

    def _go_on(self) -> None:
        while self._turns and len(self._under_way) + self._resting < MAX_UNDER_WAY:
            stranger = next(iter(self._turns))
            del self._turns[stranger]
            self._under_way[stranger] = self._clock()
            stranger.hand_over(self._said[stranger].popleft())
