"""Subscribes once to the node's events, and fans them out to all listening clients."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager
from typing import Generic, Literal, TypeVar, cast, overload

from lndapi.backend import BackendClient
from lndapi.errors import GrpcCode, LndError
from node.schema.api import AsyncApi
from node.schema.events import AttemptLine, ChannelLine, EventLine, GraphLine, HtlcLine, InvoiceLine, PeerLine

Line_co = TypeVar("Line_co", bound=EventLine, covariant=True)

KINDS = ("invoice", "channel", "peer", "block")
# They cost the node time, so each is read only while somebody listens.
DETAILED_KINDS = ("attempt", "htlc", "graph")
MAX_LISTENERS = 256  # to all events of a kind
MAX_FOLLOWERS = 16_384  # of single payments, and as many of single invoices: more than the node has in flight
MAX_UNREAD = 1_000  # events of one listener: half a megabyte
STOPPING = LndError(GrpcCode.UNAVAILABLE, "the server is stopping; subscribe again soon")
GAP = LndError(GrpcCode.UNAVAILABLE, "events were missed; subscribe again, from the last index that you saw")


class ClientSubscription(Generic[Line_co]):
    """One client's events. Raises LndError after a gap, and the client then resubscribes from its index."""

    def __init__(self, kinds: Collection[str]) -> None:
        self.kinds = kinds
        self._events: asyncio.Queue[EventLine | LndError] = asyncio.Queue()

    def tell(self, event: EventLine) -> None:
        if event["kind"] in self.kinds:
            if self._events.qsize() >= MAX_UNREAD:
                self.fail(GAP)
            else:
                self._events.put_nowait(event)

    def fail(self, why: LndError) -> None:
        """End the subscription with this error, discarding unread events."""
        while not self._events.empty():
            self._events.get_nowait()
        self._events.put_nowait(why)
        self.kinds = ()

    def __aiter__(self) -> "ClientSubscription[Line_co]":
        return self

    async def __anext__(self) -> Line_co:
        event = await self._events.get()
        if isinstance(event, LndError):
            raise event
        return cast(Line_co, event)  # `tell` took only its kinds


Listening = AbstractAsyncContextManager[ClientSubscription[Line_co]]


class EventFanout:
    def __init__(self, node: BackendClient) -> None:
        self._usual = _UpstreamFeed(node, KINDS)
        self._detailed = {kind: _UpstreamFeed(node, (kind,)) for kind in DETAILED_KINDS}

    @overload
    def listen(
        self, kind: Literal["invoice"], /, *, payment_hash: str | None = None
    ) -> Listening[InvoiceLine]: ...
    @overload
    def listen(
        self, kind: Literal["attempt"], /, *, payment_hash: str | None = None
    ) -> Listening[AttemptLine]: ...
    @overload
    def listen(self, kind: Literal["channel"], /) -> Listening[ChannelLine]: ...
    @overload
    def listen(self, kind: Literal["peer"], /) -> Listening[PeerLine]: ...
    @overload
    def listen(self, kind: Literal["htlc"], /) -> Listening[HtlcLine]: ...
    @overload
    def listen(self, kind: Literal["graph"], /) -> Listening[GraphLine]: ...
    @overload
    def listen(self, *kinds: str) -> Listening[EventLine]: ...
    def listen(self, *kinds: str, payment_hash: str | None = None) -> Listening[EventLine]:
        """Subscribe to new events, or to those of one hash. A detailed kind comes alone. Raises LndError."""
        return self._detailed.get(kinds[0], self._usual).listen(kinds, payment_hash)

    def stop(self) -> None:
        """End all subscriptions with an error, and accept no new ones."""
        for feed in (self._usual, *self._detailed.values()):
            feed.is_stopping = True
            feed.fail(STOPPING)


class _UpstreamFeed:
    """One stream from the node, open while it has listeners."""

    def __init__(self, node: BackendClient, kinds: Sequence[str]) -> None:
        self._node = node
        self._kinds = kinds
        self._listeners: dict[
            str | None, dict[ClientSubscription[EventLine], None]
        ] = {}  # by the hash that they follow
        self._taken = Counter[int]()  # slots in use, by their limit
        self._reading: asyncio.Task[None] | None = None
        self._begun = asyncio.Event()
        self.is_stopping = False

    @asynccontextmanager
    async def listen(
        self, kinds: Collection[str], payment_hash: str | None
    ) -> AsyncIterator[ClientSubscription[EventLine]]:
        if self.is_stopping:
            raise STOPPING
        most = MAX_LISTENERS if payment_hash is None else MAX_FOLLOWERS
        if self._taken[most] >= most:
            raise LndError(GrpcCode.RESOURCE_EXHAUSTED, f"{most} streams are open already; close some")
        listener = ClientSubscription[EventLine](kinds)
        self._taken[most] += 1
        self._listeners.setdefault(payment_hash, {})[listener] = None
        if self._reading is None or self._reading.done():
            self._begun.clear()
            self._reading = asyncio.create_task(self._read(), name="events")
        try:
            await self._started(self._reading)
            if not listener.kinds:  # it has failed already: raise that before the caller begins anything
                await anext(listener)
            yield listener
        finally:
            self._taken[most] -= 1
            del self._listeners[payment_hash][listener]
            if not self._listeners[payment_hash]:
                del self._listeners[payment_hash]
            if not self._listeners and self._reading is not None:
                self._reading.cancel()
                self._reading = None

    def fail(self, why: LndError) -> None:
        for listeners in self._listeners.values():
            for listener in listeners:
                listener.fail(why)

    async def _started(self, reading: "asyncio.Task[None]") -> None:
        begun = asyncio.create_task(self._begun.wait())
        try:
            await asyncio.wait((begun, reading), return_when=asyncio.FIRST_COMPLETED)
        finally:
            begun.cancel()

    async def _read(self) -> None:
        why = GAP
        try:
            async with aclosing(AsyncApi(self._node, self._node.lines).events(kinds=self._kinds)) as events:
                async for event in events:
                    self._begun.set()
                    if event["kind"] != "missed":
                        self._tell(event)
                    elif event["events"]:
                        break
        except LndError as error:
            why = error
        self.fail(why)

    def _tell(self, event: EventLine) -> None:
        payment_hash = None
        if event["kind"] == "invoice" or event["kind"] == "attempt":
            payment_hash = event["payment_hash"]
        for followed in {None, payment_hash}:
            for listener in self._listeners.get(followed, ()):
                listener.tell(event)
