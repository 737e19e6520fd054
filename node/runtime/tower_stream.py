"""One wtwire connection, of a tower or its client: BOLT 8, timeouts, and bounded buffers."""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from typing import TypeVar, cast

from node.errors import MalformedMessage
from node.peer.connection import NoiseConnection
from node.peer.handshake import HandshakeInitiator, HandshakeResponder
from node.wire import wtwire
from node.wire.codec import WireStruct

M = TypeVar("M", bound=WireStruct)

MAX_UNREAD = 256  # messages; then the socket is not read


class TowerStream(asyncio.Protocol):
    """For one task. Its waits raise OSError, which includes TimeoutError, and MalformedMessage."""

    def __init__(
        self,
        handshake: HandshakeInitiator | HandshakeResponder,
        timeout_s: float,
        on_connected: Callable[["TowerStream"], None] | None = None,
    ) -> None:
        self._noise = NoiseConnection(handshake)
        self._timeout_s = timeout_s
        self._on_connected = on_connected
        self._transport: asyncio.Transport | None = None
        self._unread: deque[WireStruct] = deque()
        self._changed = asyncio.Event()
        self._end: OSError | MalformedMessage | None = None
        self._is_reading = self._is_writable = True
        self.host = ""  # of the other end

    @property
    def remote_key(self) -> bytes:
        assert self._noise.result is not None, "a message has arrived"
        return self._noise.result.remote_static

    @property
    def is_open(self) -> bool:
        return self._end is None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        name = transport.get_extra_info("peername")
        self.host = str(name[0]) if isinstance(name, tuple) else ""
        self._write()
        if self._on_connected is not None:
            self._on_connected(self)

    def data_received(self, data: bytes) -> None:
        if self._end is not None or self._transport is None:
            return
        try:
            self._unread.extend(map(wtwire.decode, self._noise.receive(data)))
        except MalformedMessage as error:
            self._end = error
            self._transport.abort()
        else:
            self._write()
            if self._is_reading and len(self._unread) >= MAX_UNREAD:
                self._is_reading = False
                self._transport.pause_reading()
        self._changed.set()

    def connection_lost(self, exc: Exception | None) -> None:
        early = "" if self._noise.established else " in the handshake, as it does for a wrong key"
        self._end = self._end or ConnectionResetError(f"the other end closed the connection{early}")
        self._changed.set()

    def pause_writing(self) -> None:
        self._is_writable = False

    def resume_writing(self) -> None:
        self._is_writable = True
        self._changed.set()

    async def send(self, messages: Iterable[WireStruct]) -> None:
        await self._until(lambda: self._end is None and self._noise.established and self._is_writable)
        self._noise.send(map(wtwire.encode, messages))
        self._write()

    async def receive(self, kind: type[M]) -> M:
        """The next message, which must be of this kind."""
        await self._until(lambda: bool(self._unread))
        if isinstance(message := self._take(), kind):
            return message
        if isinstance(message, wtwire.TowerError):
            raise MalformedMessage(f"the other end reports {wtwire.code_name(message.code)}")
        raise MalformedMessage(f"{type(message).__name__} where {kind.__name__} was expected")

    def arrived(self, kind: type[M]) -> list[M]:
        """Take the next messages of this kind that are here already."""
        found = []
        while self._unread and isinstance(self._unread[0], kind):
            found.append(cast("M", self._take()))
        return found

    async def ended(self) -> None:
        """Wait for the other end to close the connection."""
        await self._until(lambda: self._end is not None)

    def close(self) -> None:
        """What was written is still sent, unless the other end has stopped reading."""
        self._end = self._end or ConnectionAbortedError("the connection is closed")
        self._changed.set()
        if self._transport is not None:
            (self._transport.close if self._is_writable else self._transport.abort)()

    def _take(self) -> WireStruct:
        message = self._unread.popleft()
        if not (self._is_reading or self._unread) and self._transport is not None and self._end is None:
            self._is_reading = True
            self._transport.resume_reading()
        return message

    def _write(self) -> None:
        if self._transport is not None and (data := self._noise.data_to_send()):
            self._transport.write(data)

    async def _until(self, condition: Callable[[], bool]) -> None:
        if condition():
            return
        try:
            async with asyncio.timeout(self._timeout_s):
                while not condition():
                    if self._end is not None:
                        raise self._end
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            raise TimeoutError(f"no answer within {self._timeout_s:g} s") from None
