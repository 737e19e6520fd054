"""In-memory connections for a simulation, with latency, ordered delivery and backpressure.

To a protocol, each end behaves like one of asyncio's socket transports. Half-closed connections are not
supported.
"""

import asyncio
import random
from collections import deque
from contextvars import Context
from enum import Enum
from typing import Any, Protocol

from lnsim.conformance.listener import LinkTap
from lnsim.stages.world.loop import VirtualLoop
from lnsim.stages.world.trace import WorldTrace
from node.runtime.runtime import ProtocolFactory

WAY_BYTES = 256 * 1024  # in transit or unread: the kernel buffers of both ends, for one direction
HIGH_BYTES = 64 * 1024  # asyncio's own limit of what waits in the transport
JITTER = 0.5  # of a way's latency, at most, on top of it
SPLIT_SHARE = 0.05  # of deliveries that come in two pieces
# So much in one write is a backup or a graph. Timed like HTLCs, a backup would take as long as forty of them.
BULK_BYTES = 32 * 1024
BULK_SPEEDUP = 50
SLICE_S = 0.05  # a limited path delivers this much of its rate at a time


class ConnectionSignal(Enum):
    """The connection events that travel besides data."""

    OPEN = "open"
    EOF = "eof"
    RESET = "reset"


Item = bytes | ConnectionSignal


class TransportOwner(Protocol):
    """The simulated process that a transport belongs to."""

    name: str
    context: Context
    ends: "dict[WorldTransport, None]"
    fuse: int | None

    @property
    def is_over(self) -> bool: ...

    def busy_for(self) -> float:
        """The seconds until it can process newly arrived data."""
        ...

    def occupy(self, size: int) -> None:
        """Account for the CPU time of processing `size` received bytes."""
        ...

    def dies_at_write(self) -> bool:
        """Count one write, and return whether the process dies instead of making it."""
        ...


class NetworkPath:
    """The state of the network between two processes, which all their connections share."""

    __slots__ = ("_held", "clogged", "cut", "delay_s", "dropped_to", "ends", "limits", "rejections")

    def __init__(self) -> None:
        self.cut = False
        self.clogged = False
        self.delay_s = 0.0
        # Partitions, which may overlap, each by the name of its receiving end.
        self.dropped_to: list[str] = []
        self.rejections: list[str] = []
        self.limits: list[tuple[str, int]] = []  # in bytes a second
        self.ends: dict[WorldTransport, None] = {}
        self._held: dict[OneWayPipe, None] = {}

    @property
    def is_down(self) -> bool:
        return bool(self.dropped_to or self.rejections)

    def hold(self, way: "OneWayPipe") -> None:
        """Register a pipe that has data to deliver once the path is no longer stalled."""
        self._held[way] = None

    def let_go(self) -> None:
        held, self._held = self._held, {}
        for way in held:
            way.arm()


class OneWayPipe:
    """One direction of a connection. Arrivals run as callbacks of the receiving process."""

    __slots__ = (
        "_armed",
        "_flights",
        "_free_s",
        "_last_s",
        "_latency_s",
        "_link",
        "_loop",
        "_put_s",
        "_random",
        "size",
        "target",
    )

    def __init__(self, loop: VirtualLoop, link: NetworkPath, latency_s: float, chance: random.Random) -> None:
        self._loop = loop
        self._link = link
        self._latency_s = latency_s
        self._random = chance
        self._flights: deque[tuple[float, Item]] = deque()
        self._armed = False
        self._last_s = self._put_s = self._free_s = -1.0
        self.size = 0  # bytes that the target has not taken yet
        self.target: WorldTransport

    def carry(self, item: Item) -> None:
        """Send an item. Items that are sent at the same time arrive together, and never out of order."""
        now_s = self._loop.time()
        if now_s != self._put_s:
            took_s = self._latency_s * (1.0 + JITTER * self._random.random()) + self._link.delay_s
            self._last_s = max(self._last_s, now_s + took_s)
            self._put_s = now_s
        self._flights.append((self._last_s, item))
        if isinstance(item, bytes):
            self.size += len(item)
        self.arm()

    def arm(self) -> None:
        """Schedule the next arrival."""
        if not self._flights or self._armed:
            return
        if self._is_stalled():
            self._link.hold(self)
        else:
            self._armed = True
            self._loop.call_at(
                max(self._flights[0][0], self._free_s), self._arrive, context=self.target.owner.context
            )

    def _is_stalled(self) -> bool:
        """TCP retransmits what is dropped, so it arrives late and in order."""
        return self._link.clogged or self.target.owner.name in self._link.dropped_to

    def _arrive(self) -> None:
        if self._is_stalled():
            self._armed = False
            self._link.hold(self)
            return
        wait_s = self.target.owner.busy_for()
        if wait_s > 0:
            self._loop.call_later(wait_s, self._hand_over, context=self.target.owner.context)
        else:
            self._hand_over()

    def _hand_over(self) -> None:
        self._armed = False
        due: list[bytes] = []
        now_s, flights = self._loop.time(), self._flights
        while flights and flights[0][0] <= now_s:
            item = flights[0][1]
            if isinstance(item, ConnectionSignal):
                if due:
                    break
                flights.popleft()
                self.arm()
                self.target.signalled(item)
                return
            due.append(item)
            flights.popleft()
        data = due[0] if len(due) == 1 else b"".join(due)
        if self._link.limits:
            data = self._limited(data, now_s)
        if len(data) > 1 and self._random.random() < SPLIT_SHARE:
            cut = self._random.randrange(1, len(data))
            flights.appendleft((now_s + self._latency_s * self._random.random(), data[cut:]))
            data = data[:cut]
        self.arm()
        timed = sum(size if size < BULK_BYTES else size // BULK_SPEEDUP for size in map(len, due))
        self.target.owner.occupy(min(timed, len(data)))
        self.target.arrived(data)

    def _limited(self, data: bytes, now_s: float) -> bytes:
        """What the bandwidth lets through now."""
        rates = [rate for name, rate in self._link.limits if name == self.target.owner.name]
        if not rates:
            return data
        size = min(len(data), int(min(rates) * SLICE_S))
        if size < len(data):
            self._flights.appendleft((now_s, data[size:]))
        self._free_s = now_s + size / min(rates)
        return data[:size]


class WorldTransport(asyncio.Transport):
    """One end of a connection."""

    def __init__(
        self,
        loop: VirtualLoop,
        trace: WorldTrace,
        owner: TransportOwner,
        way: OneWayPipe,
        link: NetworkPath,
        **extra: Any,
    ) -> None:
        super().__init__(extra)
        self.owner = owner
        self.other: WorldTransport
        self._loop = loop
        self._trace = trace
        self._way = way  # out
        self._link = link
        self._protocol: asyncio.Protocol | None = None
        self._waiting: asyncio.Future[WorldTransport] | None = None
        self._factory: ProtocolFactory | None = None
        self._unsent: deque[bytes] = deque()
        self._unsent_size = 0
        self._high, self._low = HIGH_BYTES, HIGH_BYTES // 4
        self._writing_paused = False
        self._reading_paused = False
        self._inbox: deque[Item] = deque()  # what came while nobody read
        self._is_reset = False
        self.is_mute = False  # once lost, it answers nothing with a reset
        self._closing = False
        self._lost = False
        self.tap: LinkTap | None = None  # the conformance tap, if any
        owner.ends[self] = None
        link.ends[self] = None

    # connection setup

    def begin(self, factory: ProtocolFactory) -> None:
        """Create this end's protocol, and call its `connection_made`."""
        protocol = self._protocol = factory()
        self._trace.note(self.other.owner.name, self.owner.name, "open")
        protocol.connection_made(self)

    def expect(self, factory: ProtocolFactory, waiting: "asyncio.Future[WorldTransport]") -> None:
        """For the dialling side: start the protocol once the other side has accepted."""
        self._factory, self._waiting = factory, waiting

    def consent(self) -> None:
        self._way.carry(ConnectionSignal.OPEN)

    def _opened(self) -> None:
        assert self._waiting is not None
        assert self._factory is not None
        if self._waiting.done():  # the caller has given up
            self.abort()
            return
        self.begin(self._factory)
        self._waiting.set_result(self)

    @property
    def protocol(self) -> asyncio.Protocol:
        assert self._protocol is not None
        return self._protocol

    # reading, as asyncio.Transport

    def pause_reading(self) -> None:
        if not self._closing:
            self._reading_paused = True

    def resume_reading(self) -> None:
        if self._reading_paused and not self._closing:
            self._reading_paused = False
            self._loop.call_soon(self._read_on, context=self.owner.context)

    def _read_on(self) -> None:
        while self._inbox and not self._reading_paused and not self._closing:
            item = self._inbox.popleft()
            if isinstance(item, bytes):
                self._deliver(item)
            else:
                self.signalled(item)
        if self._is_reset and not self._reading_paused:
            self._lose(ConnectionResetError("connection reset"))

    def arrived(self, data: bytes) -> None:
        if self._closing:  # nobody reads any more
            self.other.taken(len(data))
            if self._lost and not self.is_mute:
                self._way.carry(ConnectionSignal.RESET)
        elif self._reading_paused or self._inbox:
            self._inbox.append(data)
        else:
            self._deliver(data)

    def _deliver(self, data: bytes) -> None:
        self._trace.note(self.other.owner.name, self.owner.name, "data", data)
        self.other.taken(len(data))
        assert self._protocol is not None
        if self.tap is not None:
            self.tap.heard(data)
        try:
            self._protocol.data_received(data)
        except Exception as error:  # noqa: BLE001 - as asyncio: the connection ends, the loop's handler is told
            self._fail(error)

    def _fail(self, error: Exception) -> None:
        if self.owner.is_over:  # it was killed amid this
            return
        message = f"{self.owner.name}: data_received of {type(self._protocol).__name__} failed"
        self._loop.call_exception_handler({"message": message, "exception": error, "transport": self})
        self._lose(error)

    def signalled(self, signal: ConnectionSignal) -> None:
        if signal is ConnectionSignal.OPEN:
            self._opened()
        elif self._closing:
            return
        elif signal is ConnectionSignal.RESET:
            if self._reading_paused:  # is noticed with the next write, or when it is read again
                self._is_reset = True
            else:
                self._lose(ConnectionResetError("connection reset"))
        elif self._reading_paused or self._inbox:
            self._inbox.append(signal)
        else:
            self._trace.note(self.other.owner.name, self.owner.name, "eof")
            if self._protocol is None or not self._protocol.eof_received():
                self.close()

    # writing, as asyncio.Transport

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if self._closing or not data:
            return
        if self.owner.fuse is not None and self.owner.dies_at_write():
            return
        if self._is_reset:
            self._lose(BrokenPipeError("broken pipe"))
            return
        raw = bytes(data)
        if self.tap is not None:
            self.tap.said(raw)
        if not self._unsent and self._way.size + len(raw) <= WAY_BYTES:
            self._way.carry(raw)
            return
        self._unsent.append(raw)
        self._unsent_size += len(raw)
        self._push()
        if self._unsent_size > self._high and not self._writing_paused and self._protocol is not None:
            self._writing_paused = True
            self._protocol.pause_writing()

    def get_write_buffer_size(self) -> int:
        return self._unsent_size

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        if high is None:
            high = HIGH_BYTES if low is None else 4 * low
        self._high, self._low = high, high // 4 if low is None else low

    def taken(self, size: int) -> None:
        """The other side has read this much, which frees room in the pipe."""
        self._way.size -= size
        if self._unsent:
            self._loop.call_soon(self._push_on, context=self.owner.context)

    def _push_on(self) -> None:
        self._push()
        if self._closing and not self._unsent:
            self._finish(None)

    def _push(self) -> None:
        while self._unsent and (room := WAY_BYTES - self._way.size) > 0:
            raw = self._unsent.popleft()
            if len(raw) > room:
                self._unsent.appendleft(raw[room:])
                raw = raw[:room]
            self._unsent_size -= len(raw)
            self._way.carry(raw)
        if self._writing_paused and self._unsent_size <= self._low and self._protocol is not None:
            self._writing_paused = False
            self._protocol.resume_writing()

    # the end, as asyncio.Transport

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        assert isinstance(protocol, asyncio.Protocol)
        self._protocol = protocol

    def is_closing(self) -> bool:
        return self._closing

    def close(self) -> None:
        if not self._closing:
            self._closing = True
            self._drop_inbox()
            if not self._unsent:
                self._finish(None)

    def abort(self) -> None:
        self._lose(None)

    def _lose(self, error: Exception | None) -> None:
        """Close at once, and drop unsent data."""
        self._closing = True
        self._drop_inbox()
        self._unsent.clear()
        self._unsent_size = 0
        self._finish(error)

    def _drop_inbox(self) -> None:
        for item in self._inbox:
            if isinstance(item, bytes):
                self.other.taken(len(item))
        self._inbox.clear()

    def _finish(self, error: Exception | None) -> None:
        if self._lost:
            return
        self._lost = True
        self._forget()
        if not isinstance(error, ConnectionError):
            self._way.carry(ConnectionSignal.EOF)
        self._loop.call_soon(self._tell_lost, error, context=self.owner.context)

    def _tell_lost(self, error: Exception | None) -> None:
        self._trace.note(self.owner.name, self.owner.name, "lost")
        if self._protocol is not None:
            self._protocol.connection_lost(error)

    def _forget(self) -> None:
        self.owner.ends.pop(self, None)
        self._link.ends.pop(self, None)

    # faults

    def cut(self) -> None:
        """The network lost the connection: this side notices it now."""
        if self._waiting is not None and not self._waiting.done():
            self._waiting.set_exception(ConnectionResetError("connection reset"))
        self._lose(ConnectionResetError("connection reset"))

    def die(self, last: ConnectionSignal) -> None:
        """The process is gone. What it sent still arrives, and then `last`. Its protocol is not notified."""
        if self._lost:
            return
        self._closing = self._lost = True
        self._unsent.clear()
        self._unsent_size = 0
        self._forget()
        self._drop_inbox()
        self._way.carry(last)
