"""Misbehaving peers for DoS tests. Each goes on until the node disconnects it or a limit is reached."""

import asyncio
from collections.abc import Sequence
from typing import Any

from lnsim.metrics.recorder import MetricsRecorder
from lnsim.peers.swarm.connection import LightConnection, SwarmTraffic
from lnsim.peers.swarm.dialler import DialTarget, SwarmDialler, attempt
from lnsim.peers.swarm.light_peers import SECRET_SIZE, SwarmTarget
from lnsim.peers.swarm.misbehaviours import WAYS, MisbehavingPeer
from lnsim.peers.swarm.pace import pace
from node.errors import Refused
from node.runtime.runtime import Runtime

MAX_GARBAGE_BYTES = 1_000
HALF_REQUEST = b"GET / HTTP/1.1\r\nHost: "
BEFORE_INIT = ("garbage", "half_handshake", "half_request")
ALL_WAYS = (*BEFORE_INIT, *WAYS)


class RawConnection(asyncio.Protocol):
    """Sends a few bytes and then nothing, and ignores what it receives."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._socket: Any = None
        self.ended = asyncio.Event()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._socket = transport
        self._socket.write(self._data)

    def connection_lost(self, exc: Exception | None) -> None:
        self.ended.set()

    def abort(self) -> None:
        if self._socket is not None:
            self._socket.abort()


class MisbehavingPeers:
    """The misbehaving connections of one swarm."""

    def __init__(
        self,
        runtime: Runtime,
        recorder: MetricsRecorder,
        place: SwarmTarget,
        dialler: SwarmDialler,
        traffic: SwarmTraffic,
        http: Sequence[str],
    ) -> None:
        """`http`: the node's HTTP addresses. Without any, half requests go to its peer port."""
        self._runtime = runtime
        self._recorder = recorder
        self._place = place
        self._dialler = dialler
        self._traffic = traffic
        self._http = http
        self._open: dict[asyncio.Task[None], None] = {}  # in order, as the dialler's
        self._begun = 0

    async def run(
        self, per_s: float, duration_s: float, ways: tuple[str, ...], max_open: int, bound_s: float
    ) -> None:
        """Raises Refused for an unknown misbehaviour."""
        for way in ways:
            if way not in ALL_WAYS:
                raise Refused(f"{way!r} is no way to be rude; there are {', '.join(ALL_WAYS)}")
        try:
            async for due in pace(per_s, duration_s):
                for _ in range(due):
                    self._begin(self._runtime.random.choice(ways), max_open, bound_s)
        finally:
            self.stop()

    def stop(self) -> None:
        for task in self._open:
            task.cancel()

    def _begin(self, way: str, max_open: int, bound_s: float) -> None:
        if len(self._open) >= max_open:
            self._recorder.count("rude.skipped")
            return
        self._begun += 1
        self._recorder.count(f"rude.{way}")
        task = self._runtime.spawn(self._misbehave(way, bound_s), f"rude {way}")
        self._open[task] = None
        task.add_done_callback(self._ended)

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._open.pop(task, None)

    async def _misbehave(self, way: str, bound_s: float) -> None:
        began_s = self._runtime.monotonic()
        try:
            async with asyncio.timeout(bound_s):
                let_in = await (self._say(way) if way in BEFORE_INIT else self._with_session(way))
        except TimeoutError:
            self._recorder.count("rude.endured")
        else:
            self._recorder.count("rude.closed" if let_in else "rude.refused")
            self._recorder.observe(f"rude.{way}", self._runtime.monotonic() - began_s)

    async def _say(self, way: str) -> bool:
        """Send garbage, or part of a handshake or request, and wait until the node disconnects."""
        chance = self._runtime.random
        where = self._way()
        if way == "half_request":
            data = HALF_REQUEST
            where = DialTarget(chance.choice(self._http)) if self._http else where
        elif way == "garbage":
            data = chance.randbytes(chance.randrange(1, MAX_GARBAGE_BYTES))
        else:
            secret = self._runtime.entropy(SECRET_SIZE)
            data = self._place.handshake(self._runtime, secret).act_one()
        connection = RawConnection(data)
        try:
            await where.connect(self._runtime, lambda: connection)
            await connection.ended.wait()
        except OSError:
            return False
        finally:
            connection.abort()
        return True

    async def _with_session(self, way: str) -> bool:
        """Misbehave after init until the node disconnects. Returns whether init was exchanged."""
        peer = MisbehavingPeer(self._recorder)
        settled = asyncio.get_running_loop().create_future()
        handshake = self._place.handshake(self._runtime, self._runtime.entropy(SECRET_SIZE))
        connection = LightConnection(peer, self._traffic, handshake, self._place.init, settled)
        try:
            await attempt(self._runtime, self._way(), connection, settled)
            if peer.was_ready:
                await WAYS[way](connection, peer, self._place, self._runtime)
        finally:
            connection.abort()
        return peer.was_ready

    def _way(self) -> DialTarget:
        """The address to dial. Through tor, each connection has its own circuit."""
        return self._dialler.way(f"rude{self._begun}")
