"""Queues the gossip that frontends offer, and validates it in slices, so that payments never wait for a backlog.

Offers share the link with peers' channel messages, and each costs a signature check. A frontend may have ten
thousand of them under way, which is a second of work.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Generic, TypeVar

from msgspec import Struct, field

SLICE = 32  # offers of all frontends together: some 3 ms
PAUSE = 0.5  # after a slice, as a multiple of its duration
MAX_LINK_BYTES = 16 << 20  # several times what a frontend has under way
ENTRY_BYTES = 128  # the memory of an offer beside its message

Link = TypeVar("Link")


class _LinkQueue(Struct):
    offers: deque[tuple[int, bytes]] = field(default_factory=deque)
    size: int = 0


class OfferQueue(Generic[Link]):
    """One bounded queue for each link, served round-robin."""

    def __init__(self, clock: Callable[[], float], validate: Callable[[Link, int, bytes], None]) -> None:
        self._clock = clock
        self._validate = validate
        self._turns: dict[Link, _LinkQueue] = {}
        self._is_due = False

    def put(self, link: Link, number: int, raw: bytes) -> bool:
        """False if this link's queue is full."""
        queue = self._turns.setdefault(link, _LinkQueue())
        if queue.size >= MAX_LINK_BYTES:
            return False
        queue.offers.append((number, raw))
        queue.size += len(raw) + ENTRY_BYTES
        if not self._is_due:
            self._is_due = True
            asyncio.get_running_loop().call_soon(self._slice)
        return True

    def forget(self, link: Link) -> None:
        """The link is gone. Its frontend offers again whatever has no verdict."""
        self._turns.pop(link, None)

    def _slice(self) -> None:
        self._is_due = False
        began_s = self._clock()
        for _ in range(SLICE):
            if not self._turns:
                return
            link = next(iter(self._turns))
            queue = self._turns.pop(link)
            number, raw = queue.offers.popleft()
            queue.size -= len(raw) + ENTRY_BYTES
            if queue.offers:
                self._turns[link] = queue
            self._validate(link, number, raw)
        self._is_due = True
        asyncio.get_running_loop().call_later(PAUSE * (self._clock() - began_s), self._slice)
