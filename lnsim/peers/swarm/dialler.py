"""Dials the node for a swarm's peers: limited concurrency, timeouts and exponential backoff."""

import asyncio
import random
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from typing import Protocol

from msgspec import Struct

from lnsim.peers.swarm.connection import LightConnection
from node.config.addresses import split_address
from node.runtime.runtime import ProtocolFactory, Runtime
from node.runtime.socks import SocksProxy

# Handshakes in flight from one process: no more than a backend queues, so that a storm is not about being refused.
MAX_DIALLING = 200
DIAL_TIMEOUT_S = 10.0  # until init messages were exchanged
ONION_TIMEOUT_S = 30.0  # the same, where circuits are built first, for many at once
PASSWORD = "x"  # noqa: S105 - a tor takes any: user and password name the circuit
FIRST_BACK_OFF_S = 0.05
MAX_BACK_OFF_S = 2.0
MAX_DOUBLINGS = 8  # further ones would not lengthen the pause


class DialTarget(Struct, frozen=True):
    """The node's address, to dial directly or through a tor."""

    address: str
    proxy: SocksProxy | None = None
    others: tuple[str, ...] = ()  # tried in order while ports are closed, as a balancer would

    async def connect(self, runtime: Runtime, factory: ProtocolFactory) -> None:
        """Raises OSError or TimeoutError where nobody answers."""
        *first, last = self.address, *self.others
        for address in first:
            with suppress(ConnectionRefusedError):
                await runtime.connect(address, factory, proxy=self.proxy)
                return
        await runtime.connect(last, factory, proxy=self.proxy)


class DialRequester(Protocol):
    """A peer that wants a connection. The outcome goes to the connection's handler."""

    wanted: bool  # False: not any more
    failures: int  # attempts since it was last connected

    @property
    def circuit(self) -> str:
        """The name of its own Tor circuit, if it dials through tor."""
        ...

    def dial(self, settled: asyncio.Future[None]) -> LightConnection:
        """A connection for one attempt."""
        ...


class SwarmDialler:
    """The dial queue of one swarm."""

    def __init__(self, runtime: Runtime, addresses: Sequence[str], socks: str = "") -> None:
        """`socks`: the proxy to dial through, if any. Raises Refused for an invalid address."""
        for address in (*addresses, *([socks] if socks else [])):
            split_address(address)
        self._runtime = runtime
        self._addresses = list(addresses)
        self._socks = socks
        self._queue: deque[DialRequester] = deque()
        # a dict, since a set's order is not deterministic
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._stopped = False

    def dial(self, caller: DialRequester) -> None:
        """Dial as soon as a slot is free."""
        self._queue.append(caller)
        self._pump()

    def dial_again(self, caller: DialRequester) -> None:
        """Dial after a backoff that grows with the caller's failures."""
        pause_s = back_off_s(caller.failures, self._runtime.random)
        asyncio.get_running_loop().call_later(pause_s, self.dial, caller)

    def way(self, circuit: str) -> DialTarget:
        """One of the node's addresses, chosen at random."""
        address = self._runtime.random.choice(self._addresses)
        others = [each for each in self._addresses if each != address]
        self._runtime.random.shuffle(others)
        return DialTarget(
            address, SocksProxy(self._socks, circuit, PASSWORD) if self._socks else None, tuple(others)
        )

    def stop(self) -> None:
        """Stop dialling, and cancel the attempts in progress."""
        self._stopped = True
        self._queue.clear()
        for task in self._tasks:
            task.cancel()

    def _pump(self) -> None:
        while self._queue and len(self._tasks) < MAX_DIALLING and not self._stopped:
            task = self._runtime.spawn(self._dial(self._queue.popleft()), "dial")
            self._tasks[task] = None
            task.add_done_callback(self._dialled)

    def _dialled(self, task: asyncio.Task[None]) -> None:
        self._tasks.pop(task, None)
        self._pump()

    async def _dial(self, caller: DialRequester) -> None:
        if not caller.wanted:
            return
        settled = asyncio.get_running_loop().create_future()
        await attempt(self._runtime, self.way(caller.circuit), caller.dial(settled), settled)


async def attempt(
    runtime: Runtime, way: DialTarget, connection: LightConnection, settled: asyncio.Future[None]
) -> None:
    """Dial; returns once the connection is ready or lost, in bounded time."""
    try:
        async with asyncio.timeout(ONION_TIMEOUT_S if way.proxy else DIAL_TIMEOUT_S):
            await way.connect(runtime, lambda: connection)
            await settled
    except (OSError, TimeoutError):
        pass  # the abort tells the connection's owner
    finally:
        if not connection.ready:
            connection.abort()


def back_off_s(failures: int, chance: random.Random) -> float:
    """50 ms, doubled with each failure up to 2 s, with a jitter of 50%."""
    full_s = min(MAX_BACK_OFF_S, FIRST_BACK_OFF_S * (1 << min(failures, MAX_DOUBLINGS)))
    return full_s * (0.5 + chance.random())
