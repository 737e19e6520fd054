"""A light peer's connection: BOLT 8 as initiator, init and pings. Other messages go to its handler.

Thousands of these live in one process: whatever only the handshake needs is dropped after it, and no connection has
a timer or a task of its own.
"""

import asyncio
from collections import deque
from collections.abc import Sequence
from typing import cast

from node.errors import MalformedMessage
from node.peer.connection import ActBuffer
from node.peer.handshake import ACT_TWO_SIZE, HandshakeInitiator
from node.peer.session import NO_PONG
from node.peer.transport import NoiseTransport
from node.wire import bolt1
from node.wire.codec import decode_as, encode

WRITE_HIGH_BYTES = 256 * 1024  # the node reads slowly: nothing more is begun on this connection
MUCH_BYTES = 64 * 1024  # at once: there is probably more
READERS_AT_ONCE = 4  # busy connections per loop iteration: some 20 ms

_INIT = bolt1.Init.number.to_bytes(2, "big")
_PING = bolt1.Ping.number.to_bytes(2, "big")
_PONG = bolt1.Pong.number.to_bytes(2, "big")


class SwarmTraffic:
    """The traffic counters of a swarm, and the queue of connections that wait to read more.

    An event loop reads from a socket for as long as it has data. With many peers downloading a graph, that
    would delay pongs for seconds. So connections that receive much take turns.
    """

    __slots__ = ("_waiting", "bytes_in", "bytes_out", "messages_in", "messages_out")

    def __init__(self) -> None:
        self.messages_in = self.messages_out = self.bytes_in = self.bytes_out = 0
        self._waiting: deque[LightConnection] = deque()

    def wait(self, connection: "LightConnection") -> None:
        """Queue a connection to resume reading after those that waited before it."""
        if not self._waiting:
            asyncio.get_running_loop().call_soon(self._next)
        self._waiting.append(connection)

    def _next(self) -> None:
        for _ in range(min(READERS_AT_ONCE, len(self._waiting))):
            self._waiting.popleft().read_on()
        if self._waiting:
            asyncio.get_running_loop().call_soon(self._next)


class ConnectionHandler:
    """A connection's callbacks, which do nothing by default. `lost` is called once, and last."""

    __slots__ = ()

    def ready(self) -> None:
        """Init messages were exchanged: anything may be sent now."""

    def received(self, raw: bytes) -> None: ...

    def ponged(self, as_asked: bool) -> None:
        """The pong for the last ping has arrived, with or without the requested size."""

    def lost(self) -> None: ...


class LightConnection(asyncio.Protocol):
    __slots__ = (
        "_acts",
        "_handshake",
        "_init",
        "_owner",
        "_socket",
        "_traffic",
        "_transport",
        "ended",
        "ping_sent_s",
        "pong_size",
        "ready",
        "settled",
        "writable",
    )

    def __init__(
        self,
        owner: ConnectionHandler,
        traffic: SwarmTraffic,
        handshake: HandshakeInitiator,
        init: bytes,
        settled: asyncio.Future[None],
    ) -> None:
        """`settled` is done once the connection is ready or lost."""
        self._owner = owner
        self._traffic = traffic
        self._handshake: HandshakeInitiator | None = handshake
        self._acts: ActBuffer | None = ActBuffer()
        self._init = init
        self._transport: NoiseTransport | None = None
        self._socket: asyncio.Transport | None = None
        self.settled: asyncio.Future[None] | None = settled
        self.ready = False
        self.writable = True
        self.ended = False
        self.ping_sent_s: float | None = None  # of the ping whose pong has not come
        self.pong_size = 0

    # asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports are not asyncio's subclasses
        transport = cast(asyncio.Transport, transport)
        self._socket = transport
        if self.ended:  # given up before it came about
            transport.abort()
            return
        transport.set_write_buffer_limits(high=WRITE_HIGH_BYTES)
        assert self._handshake is not None
        transport.write(self._handshake.act_one())

    def data_received(self, data: bytes) -> None:
        if self.ended:
            return
        self._traffic.bytes_in += len(data)
        if len(data) >= MUCH_BYTES and self._socket is not None:
            self._socket.pause_reading()
            self._traffic.wait(self)
        try:
            if self._transport is None:
                self._shake_hands(data)
            else:
                self._messages(self._transport.receive(data))
                self._transport.check()
        except MalformedMessage:  # a wrong handshake is one too
            self.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        self._socket = None
        self.abort()

    def pause_writing(self) -> None:
        self.writable = False

    def resume_writing(self) -> None:
        self.writable = True

    # the handshake

    def _shake_hands(self, data: bytes) -> None:
        acts, handshake = self._acts, self._handshake
        assert acts is not None
        assert handshake is not None
        assert self._socket is not None
        acts.receive(data)
        act = acts.take(ACT_TWO_SIZE)
        if act is None:
            return
        act_three = handshake.act_two(act)
        assert handshake.result is not None
        self._transport = NoiseTransport(handshake.result)
        # BOLT 1, init: ours does not wait for theirs
        self._socket.write(act_three + self._transport.encrypt((self._init,)))
        rest = acts.rest()
        self._acts = self._handshake = None
        if rest:
            self._messages(self._transport.receive(rest))

    # messages

    def _messages(self, raws: list[bytes]) -> None:
        self._traffic.messages_in += len(raws)
        for raw in raws:
            kind = raw[:2]
            if not self.ready:
                self._first(kind)
            elif kind == _PING:
                self._pong(decode_as(bolt1.Ping, raw))
            elif kind == _PONG:
                self._ponged(decode_as(bolt1.Pong, raw))
            else:
                self._owner.received(raw)
            if self.ended:
                return

    def _first(self, kind: bytes) -> None:
        # BOLT 1, init: it is the first message; what the features of a node under test are is not ours to judge
        if kind != _INIT:
            self.abort()
            return
        self.ready = True
        self._settle()
        self._owner.ready()

    def _pong(self, ping: bolt1.Ping) -> None:
        # BOLT 1, ping: from NO_PONG on no answer is wanted
        if ping.num_pong_bytes < NO_PONG:
            self.send((encode(bolt1.Pong(bytes(ping.num_pong_bytes))),))

    def _ponged(self, pong: bolt1.Pong) -> None:
        if self.ping_sent_s is not None:
            self._owner.ponged(len(pong.ignored) == self.pong_size)
            self.ping_sent_s = None

    def ping(self, now_s: float, pong_size: int) -> None:
        self.ping_sent_s, self.pong_size = now_s, pong_size
        self.send((encode(bolt1.Ping(pong_size, b"")),))

    def send(self, raws: Sequence[bytes]) -> None:
        """Write messages; only once ready. Nothing happens where the connection has ended."""
        if self._socket is None or self._transport is None or self.ended:
            return
        data = self._transport.encrypt(raws)
        self._traffic.messages_out += len(raws)
        self._traffic.bytes_out += len(data)
        self._socket.write(data)

    def read_on(self) -> None:
        if self._socket is not None and not self.ended:
            self._socket.resume_reading()

    def stop_reading(self) -> None:
        """Stop reading from the socket."""
        if self._socket is not None:
            self._socket.pause_reading()

    # the end

    def abort(self) -> None:
        """End it at once. Safe to call again."""
        if self.ended:
            return
        self.ended = True
        self.ready = False
        self.ping_sent_s = None
        if self._socket is not None:
            self._socket.abort()
        self._transport = self._acts = self._handshake = None
        self._settle()
        self._owner.lost()

    def _settle(self) -> None:
        settled, self.settled = self.settled, None
        if settled is not None and not settled.done():
            settled.set_result(None)
