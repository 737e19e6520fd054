"""The simulated network: listeners, connections between processes, latency and link faults.

Latencies are drawn once per direction of a connection, from the seed and the names of both ends, so that one more
connection elsewhere changes nothing here.
"""

import asyncio
import random
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from contextvars import Context
from functools import partial
from itertools import count

from lnsim.conformance.listener import LinkTap
from lnsim.stages.world.loop import VirtualLoop
from lnsim.stages.world.trace import WorldTrace
from lnsim.stages.world.transport import (
    ConnectionSignal,
    NetworkPath,
    OneWayPipe,
    TransportOwner,
    WorldTransport,
)
from node.config.addresses import join_address, split_address
from node.errors import Refused
from node.runtime.runtime import ProtocolFactory

UNIX_LATENCY_S = (0.000_02, 0.000_3)
TCP_LATENCY_S = (0.000_5, 0.02)
SYN_RETRY_S = 1.0
FIRST_PORT = 20_000
FIRST_CLIENT_PORT = 40_000
MAX_PORT = 65_535
HOST = "127.0.0.1"
ANY_HOST = frozenset({"0.0.0.0", "::", ""})  # noqa: S104 - names in a network without sockets

Place = tuple[str, int]  # of a listener: a path and 0, or a host and its port


class WorldListener:
    """A bound address. It is closed by its owner, or when that process ends."""

    def __init__(
        self, network: "WorldNetwork", owner: TransportOwner, place: Place, factory: ProtocolFactory
    ) -> None:
        self._network = network
        self.owner = owner
        self.place = place
        self.factory = factory

    @property
    def address(self) -> str:
        name, port = self.place
        return join_address(name, port) if port else f"unix:{name}"

    def close(self) -> None:
        self._network.unbind(self)


class WorldNetwork:
    def __init__(self, loop: VirtualLoop, trace: WorldTrace, seed: str) -> None:
        self._loop = loop
        self._trace = trace
        self._seed = seed
        self._random = random.Random(f"{seed}/network")
        self._listeners: dict[Place, list[tuple[WorldListener, bool]]] = {}
        self._links: dict[tuple[str, str], NetworkPath] = {}
        self._connections: dict[tuple[str, str], int] = {}
        # conformance taps on the connections to these listeners
        self.taps: dict[Place, Callable[[], LinkTap]] = {}
        self.hosts: dict[Place, str] = {}  # whose an address is, also while nothing listens there
        self._ports = count(FIRST_PORT)
        self._client_ports = count()

    # listening

    def listen(
        self, owner: TransportOwner, address: str, factory: ProtocolFactory, *, share_port: bool = False
    ) -> WorldListener:
        """Raises Refused where the address is taken; a Unix socket is taken over, as its file would be."""
        kind, name, port = split_address(address)
        if kind == "unix":
            self._listeners.pop((name, 0), None)
        elif port == 0:
            port = next(self._ports)
        place = (name, port)
        there = self._listeners.setdefault(place, [])
        if there and not (share_port and all(shared for _, shared in there)):
            raise Refused(f"listen: {address}: is in use; choose another address")
        listener = WorldListener(self, owner, place, factory)
        there.append((listener, share_port))
        return listener

    def unbind(self, listener: WorldListener) -> None:
        left = [pair for pair in self._listeners.get(listener.place, []) if pair[0] is not listener]
        if left:
            self._listeners[listener.place] = left
        else:
            self._listeners.pop(listener.place, None)

    def unbind_all(self, owner: TransportOwner) -> None:
        bound = [pair[0] for there in self._listeners.values() for pair in there if pair[0].owner is owner]
        for listener in bound:
            self.unbind(listener)

    # connecting

    async def connect(
        self, owner: TransportOwner, address: str, factory: ProtocolFactory
    ) -> asyncio.Protocol:
        """Raises OSError if nothing listens there, and Refused for an invalid address."""
        kind, name, port = split_address(address)
        waiting: asyncio.Future[WorldTransport] = self._loop.create_future()
        low_s, high_s = UNIX_LATENCY_S if kind == "unix" else TCP_LATENCY_S
        place = ("127.0.0.1" if name == "localhost" else name, port)
        self._loop.call_later(
            self._random.uniform(low_s, high_s),
            partial(self._arrive, owner, place, factory, waiting, (low_s, high_s)),
            context=Context(),
        )
        try:
            return (await waiting).protocol
        except asyncio.CancelledError:
            if waiting.done() and not waiting.cancelled() and waiting.exception() is None:
                waiting.result().close()
            raise

    def _arrive(
        self,
        owner: TransportOwner,
        place: Place,
        factory: ProtocolFactory,
        waiting: asyncio.Future[WorldTransport],
        latency_s: tuple[float, float],
    ) -> None:
        """Handle a connection request that has reached its address: a listener accepts it, or it is refused."""
        if waiting.done():
            return
        there = self._listeners.get(place) or self._listeners_of_any_host(place)
        listener = there[self._random.randrange(len(there))][0] if there else None
        link = self.link(owner.name, self.hosts.get(place, "") if listener is None else listener.owner.name)
        if link.dropped_to:
            again = partial(self._arrive, owner, place, factory, waiting, latency_s)
            self._loop.call_later(SYN_RETRY_S, again, context=Context())
            return
        if listener is None or link.cut or link.rejections:
            self._loop.call_later(latency_s[0], _refuse, waiting, place, context=owner.context)
            return
        near, far = self._ends(owner, listener, link, latency_s)
        if (tap := self.taps.get(listener.place)) is not None:
            far.tap = tap()
        near.expect(factory, waiting)
        self._loop.call_soon(far.begin, listener.factory, context=listener.owner.context)
        far.consent()

    def _listeners_of_any_host(self, place: Place) -> list[tuple[WorldListener, bool]]:
        for (name, port), there in self._listeners.items():
            if port == place[1] != 0 and name in ANY_HOST:
                return there
        return []

    def _ends(
        self,
        owner: TransportOwner,
        listener: WorldListener,
        link: NetworkPath,
        latency_s: tuple[float, float],
    ) -> tuple[WorldTransport, WorldTransport]:
        names = (owner.name, listener.owner.name)
        number = self._connections[names] = self._connections.get(names, 0) + 1
        chance = random.Random(f"{self._seed}/{names[0]}/{names[1]}/{number}")
        there = OneWayPipe(self._loop, link, chance.uniform(*latency_s), chance)
        back = OneWayPipe(self._loop, link, chance.uniform(*latency_s), chance)
        client, server = self._names(listener.place)
        near = WorldTransport(self._loop, self._trace, owner, there, link, peername=server, sockname=client)
        far = WorldTransport(
            self._loop, self._trace, listener.owner, back, link, peername=client, sockname=server
        )
        near.other, far.other = far, near
        there.target, back.target = far, near
        return near, far

    def _names(self, place: Place) -> tuple[object, object]:
        if place[1] == 0:
            return "", place[0]
        port = FIRST_CLIENT_PORT + next(self._client_ports) % (MAX_PORT - FIRST_CLIENT_PORT)
        return (HOST, port), (HOST if place[0] in ANY_HOST else place[0], place[1])

    # links

    def link(self, one: str, other: str) -> NetworkPath:
        key = (min(one, other), max(one, other))
        return self._links.get(key) or self._links.setdefault(key, NetworkPath())

    def cut(self, one: str, other: str) -> None:
        """Close the connections between the two, and refuse new ones until `mend`."""
        link = self.link(one, other)
        link.cut = True
        for end in list(link.ends):
            end.cut()

    def clog(self, one: str, other: str) -> None:
        """Hold back all data until the link is repaired, and then deliver it in order."""
        self.link(one, other).clogged = True

    def delay(self, one: str, other: str, delay_s: float) -> None:
        """Add this delay to everything that is sent between the two."""
        self.link(one, other).delay_s = delay_s

    @contextmanager
    def impaired(self, sender: str, receiver: str, how: str, bytes_per_s: int = 0) -> Iterator[None]:
        """One direction of a partition: drop, reject, reset or throttle. Only the sender sees a reset."""
        link = self.link(sender, receiver)
        with ExitStack() as undo:
            undo.callback(link.let_go)
            if how == "throttle":
                link.limits.append((receiver, bytes_per_s))
                undo.callback(link.limits.remove, (receiver, bytes_per_s))
            elif how != "reset":
                names = link.dropped_to if how == "drop" else link.rejections
                names.append(receiver)
                undo.callback(names.remove, receiver)
            for end in list(link.ends) if how in ("reject", "reset") else ():
                if end.owner.name == sender:
                    end.is_mute = True
                    undo.callback(setattr, end, "is_mute", False)
                    end.cut()
            yield

    def mend(self, one: str, other: str) -> None:
        link = self.link(one, other)
        link.cut, link.clogged, link.delay_s = False, False, 0.0
        link.let_go()

    def lose(self, owner: TransportOwner) -> None:
        """Close all connections of a process that has ended, each at random with EOF or with a reset."""
        self.unbind_all(owner)
        for end in list(owner.ends):
            end.die(ConnectionSignal.RESET if self._random.random() < 0.5 else ConnectionSignal.EOF)


def _refuse(waiting: asyncio.Future[WorldTransport], place: Place) -> None:
    if not waiting.done():
        waiting.set_exception(ConnectionRefusedError(f"nobody listens at {place[0]}:{place[1]}"))
