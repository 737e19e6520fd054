"""Processes peers' messages round-robin, so that one peer's flood does not delay the others.

The window of a peer with channels is a quarter of a megabyte, or thousands of small messages. A queued
message is not acknowledged yet, so its frontend still has it if the link or the backend fails.
"""

import asyncio
from collections import deque
from collections.abc import Callable

from node.errors import MalformedMessage

AT_ONCE = 16  # messages of one session that are processed on arrival, per turn of the loop
# ... of a peer with channels, whose updates come in batches: were half a batch signed for, every HTLC of the other half would
# cost one signature more. Some ten milliseconds.
BATCH_AT_ONCE = 128
# ... of all sessions together beyond AT_ONCE, so that many channels buy no longer turns
BATCHED_PER_TURN = 256
# ... of all sessions together: the link's heartbeats must not be late
AT_ONCE_PER_TURN = 1_280
PER_TURN = 32  # ... of those that had to wait, all sessions together: some two milliseconds
MAX_WAITING = 1 << 16  # of one session: far more than its credit, however small they are

Work = Callable[[], None]


class MessageScheduler:
    """Mutable; one for a link."""

    def __init__(self, deal: Callable[[Work], None]) -> None:
        """`deal` runs a piece of work when it is its turn."""
        self._deal = deal
        self._said: dict[int, int] = {}  # by session: how much in this turn of the loop
        self._known: set[int] = set()  # sessions of peers with channels
        self._batched = 0  # in this turn of the loop
        self._at_once = 0  # likewise
        self._waiting: dict[int, deque[Work]] = {}  # whose turn it is comes first
        self._is_due = False

    def know(self, session: int) -> None:
        """Mark the session's peer as having channels."""
        self._known.add(session)

    def take(self, session: int, work: Work) -> None:
        """Run the work now, or queue it for this session. Raises MalformedMessage if the queue is full."""
        self._go_on_soon()
        said = self._said.get(session, 0)
        if (works := self._waiting.get(session)) is not None:
            if len(works) >= MAX_WAITING:
                raise MalformedMessage(f"session {session} says more than it has credit for")
            works.append(work)
        elif self._at_once < AT_ONCE_PER_TURN and (said < AT_ONCE or self._goes_on(session, said)):
            self._at_once += 1
            self._said[session] = said + 1
            work()
        else:
            self._waiting[session] = deque((work,))

    def _goes_on(self, session: int, said: int) -> bool:
        """Whether this is more of a batch."""
        if session not in self._known or said >= BATCH_AT_ONCE or self._batched >= BATCHED_PER_TURN:
            return False
        self._batched += 1
        return True

    def forget(self, session: int) -> None:
        """Drop the queue of an ended session."""
        self._waiting.pop(session, None)
        self._known.discard(session)

    def _go_on_soon(self) -> None:
        if not self._is_due:
            self._is_due = True
            asyncio.get_running_loop().call_soon(self._go_on)

    def _go_on(self) -> None:
        """Process queued messages round-robin."""
        self._is_due = False
        self._said.clear()
        self._batched = self._at_once = 0
        for _ in range(PER_TURN):
            if not self._waiting:
                return
            session = next(iter(self._waiting))
            works = self._waiting.pop(session)
            work = works.popleft()
            if works:
                self._waiting[session] = works
            self._deal(work)
        self._go_on_soon()
