"""Custom messages (BOLT 1, types from 32768) that peers send, for programs that listen.

They have a stream of their own: a peer that floods it must not make anybody miss an invoice or a payment.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from typing import NamedTuple

from node.errors import ErrorCode, Refused
from node.peer.routing import FIRST_CUSTOM_TYPE
from node.wire.codec import Unknown, message_type
from node.wire.ids import NodeId

MAX_READERS = 8
MAX_UNREAD = 256  # messages of one reader: 16 MB at most
KEEPALIVE_S = 15.0


class ReceivedCustomMessage(NamedTuple):
    node_id: NodeId
    message: Unknown


class _Subscriber:
    def __init__(self, *, even_types: bool) -> None:
        self.even_types = even_types
        self.unread = deque[ReceivedCustomMessage]()
        self.missed = 0
        self.wake = asyncio.Event()


class CustomMessages:
    def __init__(self) -> None:
        self._readers: list[_Subscriber] = []
        self.sending = asyncio.Lock()
        self.handlers: dict[int, Callable[[NodeId, bytes], None]] = {}  # the node's own, by message type

    def even_message(self, raw: bytes) -> Unknown | None:
        """The message, if its type is custom and even, and a reader takes those. Otherwise BOLT 1 forbids such a type."""
        if not any(reader.even_types for reader in self._readers):
            return None
        number = message_type(raw)
        return Unknown(number, raw[2:]) if number >= FIRST_CUSTOM_TYPE and number % 2 == 0 else None

    def receive(self, node_id: NodeId, message: Unknown) -> None:
        if message.number < FIRST_CUSTOM_TYPE:
            return
        if (handler := self.handlers.get(message.number)) is not None:
            handler(node_id, message.payload)
        for reader in self._readers:
            if message.number % 2 == 0 and not reader.even_types:
                continue
            if len(reader.unread) < MAX_UNREAD:
                reader.unread.append(ReceivedCustomMessage(node_id, message))
            else:
                reader.missed += 1
            reader.wake.set()

    def read(self, *, even_types: bool = False) -> AsyncIterator[ReceivedCustomMessage | int]:
        """Messages from now on, and counts of those dropped; 0 at the start and as a keepalive. Raises Refused."""
        if len(self._readers) >= MAX_READERS:
            raise Refused(
                f"{MAX_READERS} message streams are open, which is the limit; close one",
                error_code=ErrorCode.LIMIT_REACHED,
            )
        return self._news(_Subscriber(even_types=even_types))

    async def _news(self, reader: _Subscriber) -> AsyncIterator[ReceivedCustomMessage | int]:
        self._readers.append(reader)
        try:
            yield 0
            while True:
                with suppress(TimeoutError):
                    await asyncio.wait_for(reader.wake.wait(), KEEPALIVE_S)
                is_idle = not reader.wake.is_set()
                reader.wake.clear()
                while reader.unread:
                    yield reader.unread.popleft()
                if reader.missed or is_idle:
                    missed, reader.missed = reader.missed, 0
                    yield missed
        finally:
            self._readers.remove(reader)
