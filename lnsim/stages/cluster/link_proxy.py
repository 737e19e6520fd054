"""A proxy process between frontends and backend, which can cut, stall and delay each frontend's link.

Frontends connect to an address each, the proxy to the backend. Commanded as a `lnsim.process.json_lines.RemoteProcess`: target a
frontend, name `set`, `{state, delay_s}`. Bytes stay in order whatever happens, and nobody can send more than the other end takes.
"""

import asyncio
from collections import deque
from collections.abc import Mapping
from itertools import cycle
from typing import Annotated, Any, cast

import msgspec
from msgspec import Meta, Struct
from multiprocess.connection import Connection

from lnsim.process.api_client import CallFailed
from lnsim.process.json_lines import crash, serve
from lnsim.process.loop import run
from lnsim.scenario.stage import LinkState
from node.errors import Refused
from node.runtime.runtime import BoundListener, Runtime, SystemRuntime

MAX_HELD_BYTES = 4 << 20  # of one direction on their way; then reading waits


class LinkCondition(Struct, frozen=True, forbid_unknown_fields=True):
    """A link's state and delay. It applies to the bytes that arrive from now on."""

    state: LinkState = LinkState.OPEN
    delay_s: Annotated[float, Meta(ge=0)] = 0.0


class ProxySocket(asyncio.Protocol):
    """One of a connection's two sockets. What it receives is written to the other, perhaps later."""

    transport: asyncio.Transport

    def __init__(self, link: "ProxiedLink", other: "ProxySocket | None" = None) -> None:
        """Without `other`, this is a frontend's socket, and the backend has yet to be dialled."""
        self._link = link
        self.other = other
        self._loop = asyncio.get_running_loop()
        self._held: deque[tuple[float, bytes]] = deque()  # (when it is due, bytes)
        self._held_bytes = 0
        self._timer: asyncio.TimerHandle | None = None
        self.is_full = False  # its socket takes no more
        self._is_lost = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)  # uvloop's are not asyncio's subclasses
        self._link.ends.add(self)
        if self.other is None:
            self._link.dial(self)
        else:
            self.other.other = self
            self.other.move()
        self.move()

    def data_received(self, data: bytes) -> None:
        self._held.append((self._loop.time() + self._link.setting.delay_s, data))
        self._held_bytes += len(data)
        self.move()

    def pause_writing(self) -> None:
        self.is_full = True

    def resume_writing(self) -> None:
        self.is_full = False
        if self.other is not None:
            self.other.move()

    def connection_lost(self, exc: Exception | None) -> None:
        """Buffered data is still delivered."""
        self._is_lost = True
        self.move()
        self.resume_writing()  # data that waited for this socket is dropped

    def follow(self, setting: LinkCondition) -> None:
        """Apply the new delay to buffered data too: without a delay, it is sent at once."""
        latest_s = self._loop.time() + setting.delay_s
        self._held = deque((min(due_s, latest_s), data) for due_s, data in self._held)
        self.move()

    def move(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        sink = self.other if self._link.setting.state is not LinkState.CLOGGED else None
        while sink is not None and self._held and not sink.is_full:
            due_s, data = self._held[0]
            if due_s > self._loop.time():
                self._timer = self._loop.call_at(due_s, self.move)
                break
            self._held.popleft()
            self._held_bytes -= len(data)
            if not sink.transport.is_closing():
                sink.transport.write(data)
        if self._is_lost and not self._held:
            self._link.ends.discard(self)
            if self.other is not None:
                self.other.transport.close()
        if self.transport.is_closing():
            return
        if sink is None or sink.is_full or self._held_bytes > MAX_HELD_BYTES:
            self.transport.pause_reading()
        else:
            self.transport.resume_reading()


class ProxiedLink:
    """All connections of one frontend."""

    def __init__(self, runtime: Runtime, address: str, backend: str) -> None:
        self.setting = LinkCondition()
        self.ends: set[ProxySocket] = set()
        self._runtime = runtime
        self._address = address
        self._backends = cycle(backend.split(","))  # in turn, as a frontend tries them
        self._listener: BoundListener | None = None

    async def set(self, setting: LinkCondition) -> None:
        self.setting = setting
        if setting.state is LinkState.CUT:
            self.close()
        elif self._listener is None:
            self._listener = await self._runtime.listen(self._address, lambda: ProxySocket(self))
        for end in list(self.ends):
            end.follow(setting)

    def close(self) -> None:
        if self._listener is not None:
            self._listener.close()
            self._listener = None
        while self.ends:
            self.ends.pop().transport.abort()

    def dial(self, near: ProxySocket) -> None:
        self._runtime.spawn(self._dial(near), "link")

    async def _dial(self, near: ProxySocket) -> None:
        try:
            await self._runtime.connect(next(self._backends), lambda: ProxySocket(self, near))
        except (OSError, TimeoutError):  # no backend: closing the connection tells the frontend
            self.ends.discard(near)
            near.transport.abort()


class LinkProxy:
    """The links of all frontends, by name."""

    def __init__(self, runtime: Runtime, backend: str, addresses: Mapping[str, str]) -> None:
        """`backend`: its address, followed by a comma and the standby's address if there is one."""
        self._links = {name: ProxiedLink(runtime, address, backend) for name, address in addresses.items()}

    async def start(self) -> None:
        for link in self._links.values():
            await link.set(LinkCondition())

    def close(self) -> None:
        for link in self._links.values():
            link.close()

    async def call(self, target: str, name: str, arguments: Mapping[str, Any]) -> None:
        """Raises CallFailed."""
        if target not in self._links or name != "set":
            raise CallFailed(f'"{target}": {name}: no such link or command')
        try:
            await self._links[target].set(msgspec.convert(arguments, LinkCondition))
        except (msgspec.ValidationError, Refused, OSError) as error:
            raise CallFailed(f"{target}: {error}") from error


def main(connection: Connection, backend: str, addresses: Mapping[str, str]) -> None:
    run(_serve(connection, backend, addresses))


async def _serve(connection: Connection, backend: str, addresses: Mapping[str, str]) -> None:
    proxy = LinkProxy(SystemRuntime(crash), backend, addresses)
    await proxy.start()
    await serve(connection, proxy.call)
    proxy.close()
