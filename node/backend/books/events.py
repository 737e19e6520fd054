"""Publishes node events to API subscribers once they are durable. A slow subscriber misses events."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Collection
from functools import partial
from typing import NamedTuple

from node.backend.books.sequence_numbers import SequenceNumbers
from node.backend.store.journal import Journal
from node.errors import ErrorCode, Invalid, Refused

KINDS = ("forward", "payment", "invoice", "channel", "peer", "block", "note")
# Several per payment or forward, or triggered by any peer, so sent only to subscribers that name them.
DETAILED_KINDS = ("attempt", "htlc", "lsp_order", "lsp_hold", "graph")
MAX_READERS = 32  # of them the operator's tools are a handful; each costs every event a copy
MAX_UNREAD = 10_000  # events of one reader: some seconds of a busy node, a few megabytes
KEEPALIVE_S = 15.0  # while there are no events, so that each end sees that the other is alive


class NodeEvent(NamedTuple):
    """An event. `what` is its subject, as it was at the time."""

    number: int
    kind: str
    what: object


class DroppedEvents(NamedTuple):
    """The number of events dropped for a slow subscriber. With 0, a keepalive."""

    events: int


class EventBusSubscription:
    """One subscriber, for as long as it iterates."""

    def __init__(self, events: "EventBus", kinds: Collection[str]) -> None:
        self._events = events
        self.kinds = kinds
        self._unread: deque[NodeEvent] = deque()
        self._missed = 0
        self._wake = asyncio.Event()

    def tell(self, event: NodeEvent) -> None:
        if event.kind not in self.kinds:
            return
        if len(self._unread) >= MAX_UNREAD:
            self._missed += 1
            return
        self._unread.append(event)
        self._wake.set()

    async def news(self) -> AsyncIterator[NodeEvent | DroppedEvents]:
        """Yield DroppedEvents(0) once subscribed, then events in order, with a DroppedEvents at each gap."""
        self._events.add(self)
        try:
            yield DroppedEvents(0)
            while True:
                if not self._unread and not self._missed:
                    self._wake.clear()
                    try:
                        await asyncio.wait_for(self._wake.wait(), KEEPALIVE_S)
                    except TimeoutError:
                        yield DroppedEvents(0)
                while self._unread:
                    yield self._unread.popleft()
                if self._missed:
                    missed, self._missed = self._missed, 0
                    yield DroppedEvents(missed)
        finally:
            self._events.remove(self)


class EventBus:
    def __init__(self, journal: Journal, numbers: SequenceNumbers) -> None:
        self._journal = journal
        self._numbers = numbers
        self._readers: dict[EventBusSubscription, None] = {}
        self._wanted: frozenset[str] = frozenset()
        # checked before such an event is built, so that forwards cost nothing extra
        self.has_htlc_readers = False

    def add(self, reader: EventBusSubscription) -> None:
        self._readers[reader] = None
        self._count()

    def remove(self, reader: EventBusSubscription) -> None:
        del self._readers[reader]
        self._count()

    def _count(self) -> None:
        self._wanted = frozenset(kind for reader in self._readers for kind in reader.kinds)
        self.has_htlc_readers = "htlc" in self._wanted

    def has_readers(self, kind: str) -> bool:
        return kind in self._wanted

    def emit(self, kind: str, what: object) -> None:
        """Publish an event after the current transaction commits."""
        if kind in self._wanted or (self._readers and kind in KINDS):
            self._journal.reply(partial(self._deliver, NodeEvent(self._numbers.draw(), kind, what)))

    def _deliver(self, event: NodeEvent) -> None:
        for reader in list(self._readers):
            reader.tell(event)

    def read(self, kinds: Collection[str]) -> EventBusSubscription:
        """Subscribe to these kinds, or to the default ones. Raises Refused."""
        known = (*KINDS, *DETAILED_KINDS)
        if unknown := set(kinds) - set(known):
            raise Invalid(f"kinds: no {', '.join(sorted(unknown))}; there are {', '.join(known)}")
        if len(self._readers) >= MAX_READERS:
            raise Refused(
                f"{MAX_READERS} event streams are open, which is the limit; close one",
                error_code=ErrorCode.LIMIT_REACHED,
            )
        return EventBusSubscription(self, frozenset(kinds or KINDS))
