"""The `events` stream as typed values, without its keepalives."""

import asyncio
from collections.abc import AsyncGenerator, Sequence
from typing import Any, Self

from node.client.calls import converted
from node.client.events import BY_KIND, Event, MissedEvents, OtherEvent
from node.rpc import blocking
from node.rpc.errors import ApiError, Unreachable
from node.rpc.protocol import SILENCE_S, Arguments
from node.runtime.deadline import Deadline

SHORTEST_WAIT_S = 0.001  # 0 would make the socket non-blocking


def arguments_of(kinds: Sequence[str]) -> Arguments:
    return {"kinds": list(kinds) or None}


def event_of(line: object) -> Event | None:
    """None for a keepalive. Raises ApiError, also for None: a stream that ends has lost what happens next."""
    if line is None:
        raise Unreachable("events: the stream has ended; subscribe again, and catch up with the list calls")
    fields = converted("events", line, dict[str, Any])
    kind = str(fields.get("kind"))
    event = converted("events", fields, BY_KIND[kind]) if kind in BY_KIND else OtherEvent(kind, fields)
    return None if event == MissedEvents(0) else event


def _timeout_error(timeout_s: float | None) -> TimeoutError:
    return TimeoutError(f"events: none came within timeout_s={timeout_s}")


class EventStream:
    """Subscribed from its creation until it is closed, times out or fails."""

    def __init__(
        self, endpoint: blocking.BlockingFailoverClient, kinds: Sequence[str], timeout_s: float | None
    ) -> None:
        self._timeout_s = timeout_s
        self._deadline = Deadline(None)
        self._is_closed = False
        self._lines = endpoint.lines("events", arguments_of(kinds), self._wait_s)
        event_of(next(self._lines, None))  # the first keepalive confirms the subscription

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event:
        if self._is_closed:
            raise StopIteration
        self._deadline = Deadline(self._timeout_s)
        try:
            while (event := event_of(next(self._lines, None))) is None:
                pass
        except ApiError as error:
            if isinstance(error.__cause__, TimeoutError) and self._deadline.left_s <= 0:
                raise _timeout_error(self._timeout_s) from None
            raise
        return event

    def close(self) -> None:
        """End the subscription."""
        self._is_closed = True
        self._lines.close()

    def _wait_s(self) -> float:
        return max(SHORTEST_WAIT_S, min(SILENCE_S, self._deadline.left_s))


class AsyncEventStream:
    """Subscribed from `async with`, or else from the first read, until it is closed, times out or fails."""

    def __init__(self, lines: AsyncGenerator[Any], timeout_s: float | None) -> None:
        self._lines = lines
        self._timeout_s = timeout_s
        self._is_closed = False

    async def __aenter__(self) -> Self:
        event_of(await anext(self._lines, None))  # the first keepalive confirms the subscription
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        if self._is_closed:
            raise StopAsyncIteration
        try:
            async with asyncio.timeout(self._timeout_s):
                while (event := event_of(await anext(self._lines, None))) is None:
                    pass
        except TimeoutError:
            raise _timeout_error(self._timeout_s) from None
        return event

    async def aclose(self) -> None:
        """End the subscription."""
        self._is_closed = True
        await self._lines.aclose()
