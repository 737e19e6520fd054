"""Adds network latency to a simulated peer's TCP connections, in both directions and in order."""

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, cast

from node.config.addresses import split_address
from node.runtime.runtime import BoundListener, ProtocolFactory, Runtime


def with_latency(runtime: Runtime, latency_s: float) -> Runtime:
    """`latency_s` is added in each direction."""
    return cast(Runtime, _LatencyRuntime(runtime, latency_s)) if latency_s else runtime


class _LatencyRuntime:
    """Wraps a runtime, and delays its TCP connections."""

    def __init__(self, runtime: Runtime, latency_s: float) -> None:
        self._runtime = runtime
        self._latency_s = latency_s

    def __getattr__(self, name: str) -> Any:
        return getattr(self._runtime, name)

    async def listen(self, address: str, factory: ProtocolFactory, **options: Any) -> BoundListener:
        return await self._runtime.listen(address, self._slowed(address, factory), **options)

    async def connect(self, address: str, factory: ProtocolFactory, **options: Any) -> asyncio.Protocol:
        made = await self._runtime.connect(address, self._slowed(address, factory), **options)
        return made.inner if isinstance(made, _DelayedProtocol) else made

    def _slowed(self, address: str, factory: ProtocolFactory) -> ProtocolFactory:
        if split_address(address)[0] == "unix":  # the link between its own frontend and backend
            return factory
        return lambda: _DelayedProtocol(factory(), self._latency_s)


class _DelayLine:
    """Runs each action `latency_s` after it was put in. Flow control at both ends bounds what it holds."""

    def __init__(self, latency_s: float) -> None:
        self._latency_s = latency_s
        self._loop = asyncio.get_running_loop()
        self._actions: deque[tuple[float, Callable[[], None]]] = deque()
        self._timer: asyncio.TimerHandle | None = None
        self._is_paused = False

    def put(self, action: Callable[[], None]) -> None:
        self._actions.append((self._loop.time() + self._latency_s, action))
        self._arm()

    def pause(self, *, is_paused: bool) -> None:
        self._is_paused = is_paused
        self._arm()

    def clear(self) -> None:
        self._actions.clear()

    def _arm(self) -> None:
        if self._timer is None and self._actions and not self._is_paused:
            due_s = self._actions[0][0]
            self._timer = self._loop.call_at(due_s, self._run, due_s)

    def _run(self, due_s: float) -> None:
        until_s = max(due_s, self._loop.time())  # a timer may fire a hair early
        while self._actions and self._actions[0][0] <= until_s and not self._is_paused:
            self._actions.popleft()[1]()
        self._timer = None
        self._arm()


class _DelayedProtocol(asyncio.Protocol):
    """Between a socket and the peer's own protocol."""

    def __init__(self, inner: asyncio.Protocol, latency_s: float) -> None:
        self.inner = inner
        self._incoming = _DelayLine(latency_s)
        self._outgoing = _DelayLine(latency_s)
        self._transport: _DelayedTransport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = _DelayedTransport(
            cast(asyncio.Transport, transport), self._incoming, self._outgoing
        )
        self.inner.connection_made(self._transport)

    def data_received(self, data: bytes) -> None:
        self._incoming.put(partial(self._deliver, data))

    def _deliver(self, data: bytes) -> None:
        if not self._transport.is_closing():
            self.inner.data_received(data)

    def pause_writing(self) -> None:
        self.inner.pause_writing()

    def resume_writing(self) -> None:
        self.inner.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        self._outgoing.clear()
        if self._transport.is_closing():  # we closed it ourselves, so there is no latency
            self._incoming.clear()
            self.inner.connection_lost(exc)
        else:
            self._incoming.put(partial(self.inner.connection_lost, exc))
            self._incoming.pause(is_paused=False)


class _DelayedTransport(asyncio.Transport):
    def __init__(self, socket: asyncio.Transport, incoming: _DelayLine, outgoing: _DelayLine) -> None:
        super().__init__()
        self._socket = socket
        self._incoming = incoming
        self._outgoing = outgoing
        self._is_closing = False

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if not self._is_closing:
            self._outgoing.put(partial(self._send, bytes(data)))

    def _send(self, data: bytes) -> None:
        if not self._socket.is_closing():
            self._socket.write(data)

    def close(self) -> None:
        self._is_closing = True
        self._incoming.pause(is_paused=False)
        self._outgoing.put(self._socket.close)

    def abort(self) -> None:
        self._is_closing = True
        self._incoming.pause(is_paused=False)
        self._socket.abort()

    def is_closing(self) -> bool:
        return self._is_closing

    def pause_reading(self) -> None:
        if not (self._is_closing or self._socket.is_closing()):
            self._incoming.pause(is_paused=True)
            self._socket.pause_reading()

    def resume_reading(self) -> None:
        self._incoming.pause(is_paused=False)
        if not self._socket.is_closing():
            self._socket.resume_reading()

    def get_write_buffer_size(self) -> int:
        return self._socket.get_write_buffer_size()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._socket.set_write_buffer_limits(high, low)

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._socket.get_extra_info(name, default)
