"""News for whoever listens, told once it is durable. Nobody is waited for: who reads too slowly hears how much it missed."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Collection
from functools import partial
from typing import NamedTuple

from node.backend.books.numbers import Numbers
from node.backend.store.journal import Journal
from node.errors import ErrorCode, Invalid, Refused

KINDS = ("forward", "payment", "invoice", "channel", "peer", "block", "note")
# Several for each payment or forward, or at a stranger's will, so only for those who ask for them by name
DETAILED_KINDS = ("attempt", "htlc", "lsp_order", "lsp_hold")
MAX_READERS = 32  # of them the operator's tools are a handful; each costs every event a copy
MAX_UNREAD = 10_000  # events of one reader: some seconds of a busy node, a few megabytes
BEAT_S = 15.0  # without news: a reader sees that we are there, and we that it is


class Event(NamedTuple):
    """`what` is whatever the event is about, as it was then."""

    number: int
    kind: str
    what: object


class Missed(NamedTuple):
    """So many events did not wait for this reader; nothing at all for a beat without news."""

    events: int


class Reader:
    """One listener, for as long as it iterates."""

    def __init__(self, events: "Events", kinds: Collection[str]) -> None:
        self._events = events
        self.kinds = kinds
        self._unread: deque[Event] = deque()
        self._missed = 0
        self._wake = asyncio.Event()

    def tell(self, event: Event) -> None:
        if event.kind not in self.kinds:
            return
        if len(self._unread) >= MAX_UNREAD:
            self._missed += 1
            return
        self._unread.append(event)
        self._wake.set()

    async def news(self) -> AsyncIterator[Event | Missed]:
        """In their order, from now on, which a first Missed says; what was missed is told where it is missing."""
        self._events.add(self)
        try:
            yield Missed(0)
            while True:
                if not self._unread and not self._missed:
                    self._wake.clear()
                    try:
                        await asyncio.wait_for(self._wake.wait(), BEAT_S)
                    except TimeoutError:
                        yield Missed(0)
                while self._unread:
                    yield self._unread.popleft()
                if self._missed:
                    missed, self._missed = self._missed, 0
                    yield Missed(missed)
        finally:
            self._events.remove(self)


class Events:
    def __init__(self, journal: Journal, numbers: Numbers) -> None:
        self._journal = journal
        self._numbers = numbers
        self._readers: dict[Reader, None] = {}
        self._wanted: frozenset[str] = frozenset()
        self.has_htlc_readers = (
            False  # asked before such an event is even built: forwards pay for nothing else
        )

    def add(self, reader: Reader) -> None:
        self._readers[reader] = None
        self._count()

    def remove(self, reader: Reader) -> None:
        del self._readers[reader]
        self._count()

    def _count(self) -> None:
        self._wanted = frozenset(kind for reader in self._readers for kind in reader.kinds)
        self.has_htlc_readers = "htlc" in self._wanted

    def tell(self, kind: str, what: object) -> None:
        """After the transaction that is being filled."""
        if kind in self._wanted or (self._readers and kind in KINDS):
            self._journal.reply(partial(self._deliver, Event(self._numbers.draw(), kind, what)))

    def _deliver(self, event: Event) -> None:
        for reader in list(self._readers):
            reader.tell(event)

    def read(self, kinds: Collection[str]) -> Reader:
        """Hear of these, or of all. Raises Refused."""
        known = (*KINDS, *DETAILED_KINDS)
        if unknown := set(kinds) - set(known):
            raise Invalid(f"kinds: no {', '.join(sorted(unknown))}; there are {', '.join(known)}")
        if len(self._readers) >= MAX_READERS:
            raise Refused(
                f"{MAX_READERS} event streams are open, which is the limit; close one",
                error_code=ErrorCode.LIMIT_REACHED,
            )
        return Reader(self, frozenset(kinds or KINDS))
