"""Protects our HTTP servers from slow and idle clients: limits on connections, time and unread responses.

A request must arrive complete and soon, or its connection loses its slot, as does one that was already
answered. Unread responses are bounded over all connections.
"""

import asyncio
from typing import Any

import h11
from uvicorn.protocols.http.h11_impl import H11Protocol

MAX_CALLERS = 64  # connections of one server; operators' tools have a handful
REQUEST_TIMEOUT_S = 10.0  # from the connection to the end of its first request
LAST_READ_S = 0.05  # before an idle connection is closed
MAX_UNREAD_BYTES = 64 << 20  # four times the longest answer, that of `graph`

_COMING = (h11.IDLE, h11.SEND_BODY)  # the request has not arrived completely


class LimitedHttpProtocol(H11Protocol):
    """uvicorn's HTTP connection, with the timeouts and the connection limit that it lacks."""

    def __init__(self, *arguments: Any, max_callers: int = MAX_CALLERS, **named: Any) -> None:
        super().__init__(*arguments, **named)
        self._max_callers = max_callers
        self.since_s = self.loop.time()
        self._has_asked = False  # a complete request has arrived

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]  # as uvicorn has it
        super().connection_made(transport)
        self.loop.call_later(REQUEST_TIMEOUT_S, self._expire)
        if len(self.connections) > self._max_callers:
            others = [each for each in self._callers if not each.is_served]
            min(others, key=lambda each: each.since_s, default=self).transport.abort()

    def data_received(self, data: bytes) -> None:
        super().data_received(data)
        callers = sorted(self._callers, key=lambda each: each.unread_bytes)
        unread = sum(each.unread_bytes for each in callers)
        while unread > MAX_UNREAD_BYTES:
            worst = callers.pop()
            unread -= worst.unread_bytes
            worst.transport.abort()

    def handle_websocket_upgrade(self, event: h11.Request) -> None:
        self._has_asked = True  # the protocol that takes over has deadlines of its own
        super().handle_websocket_upgrade(event)

    def on_response_complete(self) -> None:
        self._has_asked |= self.conn.their_state is h11.DONE
        super().on_response_complete()

    def timeout_keep_alive_handler(self) -> None:
        """Close a little later: after a stall, timers may run before a request that arrived in time is read."""
        self.timeout_keep_alive_task = self.loop.call_later(LAST_READ_S, super().timeout_keep_alive_handler)

    @property
    def is_served(self) -> bool:
        """Whether a request has arrived and awaits its response."""
        return (
            self.cycle is not None
            and not self.cycle.response_complete
            and self.conn.their_state not in _COMING
        )

    @property
    def unread_bytes(self) -> int:
        return self.transport.get_write_buffer_size()

    @property
    def _callers(self) -> list["LimitedHttpProtocol"]:
        return [each for each in self.connections if isinstance(each, LimitedHttpProtocol)]

    def _expire(self) -> None:
        if self._has_asked:
            return
        if (self.cycle is None or self.conn.their_state is h11.SEND_BODY) and not self.transport.is_closing():
            self.transport.abort()
