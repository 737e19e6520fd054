"""`Runtime`, the interface to clocks, randomness, tasks and sockets, and its real implementation.

Frontend, backend and simulated peers do all I/O through a `Runtime`, so the same code runs on real sockets
and clocks (`SystemRuntime`) and in a simulation on virtual time. They may use asyncio's events, futures and
sleep directly, but no sockets, clocks, threads or randomness.
"""

import asyncio
import errno
import random
import secrets
import socket
import ssl
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Protocol, TypeVar

from node.config.addresses import join_address, split_address
from node.errors import Refused
from node.runtime import socks
from node.runtime.diagnosis.clock import SteadyClock
from node.runtime.periodic_thread import since_boot_s
from node.runtime.socket_files import binding
from node.runtime.tls.listener import HANDSHAKE_TIMEOUT_S, TlsListener, bind
from node.runtime.tls.mutual import CertificateCheckProtocol, MutualTls, explain
from node.runtime.worker_thread import WorkerThread

T = TypeVar("T")
ProtocolFactory = Callable[[], asyncio.Protocol]

LISTEN_BACKLOG = 1_024  # a reconnect storm fills a short queue at once


class BoundListener(Protocol):
    """A listening socket. `address` has the port that was chosen for port 0."""

    @property
    def address(self) -> str: ...

    def close(self) -> None: ...


class Runtime(Protocol):
    """A process's access to the outside. Addresses are "HOST:PORT", "[V6]:PORT" or "unix:PATH"."""

    random: random.Random

    def now(self) -> float:
        """Unix time in seconds."""
        ...

    def monotonic(self) -> float:
        """Seconds from an arbitrary point; never goes back."""
        ...

    def entropy(self, size: int) -> bytes:
        """Unpredictable bytes for keys."""
        ...

    def spawn(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        """Run a background task. An exception in it is reported and ends the process."""
        ...

    async def run_blocking(self, lane: str, work: Callable[[], T]) -> T:
        """Run blocking work (disk, C code) in a worker thread. Each lane runs its jobs one at a time."""
        ...

    async def listen(
        self,
        address: str,
        factory: ProtocolFactory,
        *,
        share_port: bool = False,
        tls: MutualTls | None = None,
    ) -> BoundListener:
        """With `tls`, a TCP port is for members alone; a Unix socket needs none."""
        ...

    async def connect(
        self,
        address: str,
        factory: ProtocolFactory,
        *,
        tls: MutualTls | None = None,
        proxy: socks.SocksProxy | None = None,
    ) -> asyncio.Protocol:
        """Raises OSError or TimeoutError if the connection fails, and Refused for an invalid address.

        With `proxy`, only the proxy is contacted, and it also resolves names. It cannot be combined with
        `tls`.
        """
        ...


class SystemRuntime:
    """The `Runtime` of real clocks and sockets, on the running asyncio loop."""

    def __init__(self, on_failure: Callable[[str, BaseException], None], *, is_steady: bool = False) -> None:
        """`is_steady`: `now` ignores jumps of the system clock, as `SteadyClock` does."""
        self.clock = SteadyClock(time.time, since_boot_s) if is_steady else None
        self.random = random.Random(secrets.randbits(128))  # noqa: S311 - jitter and choices, never keys
        self._on_failure = on_failure
        self.is_alive: Callable[[], bool] = lambda: True  # for the watchdog, beyond a loop that turns
        self._tasks: set[asyncio.Task[None]] = set()
        self._lanes: dict[str, WorkerThread] = {}

    def now(self) -> float:
        return time.time() if self.clock is None else self.clock.now()

    def monotonic(self) -> float:
        return time.monotonic()

    def entropy(self, size: int) -> bytes:
        return secrets.token_bytes(size)

    def spawn(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        task = asyncio.get_running_loop().create_task(work, name=name)
        self._tasks.add(task)
        task.add_done_callback(self._on_task_done)
        return task

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            self._on_failure(task.get_name(), error)

    async def run_blocking(self, lane: str, work: Callable[[], T]) -> T:
        if lane not in self._lanes:  # a flood in one worker thread never delays another
            self._lanes[lane] = WorkerThread(lane)
        return await self._lanes[lane].run(work)

    async def listen(
        self,
        address: str,
        factory: ProtocolFactory,
        *,
        share_port: bool = False,
        tls: MutualTls | None = None,
    ) -> BoundListener:
        loop = asyncio.get_running_loop()
        kind, host, port = split_address(address)
        if kind == "unix":
            return await _listen_unix(host, factory)
        if tls is not None:
            place = bind(address, host, port)
            members = TlsListener(place, join_address(*place.getsockname()[:2]), tls, factory)
            members.start(self.spawn)
            return members
        try:
            server = await loop.create_server(
                factory, host, port, backlog=LISTEN_BACKLOG, reuse_port=share_port or None, reuse_address=True
            )
        except OSError as error:
            why = "is in use" if error.errno == errno.EADDRINUSE else error.strerror
            raise Refused(
                f"can't listen at {address}: {why}; end what has it (ss -ltnp), or choose another address"
            ) from error
        bound = server.sockets[0].getsockname()
        return _SocketListener(server, join_address(bound[0], bound[1]))

    async def connect(
        self,
        address: str,
        factory: ProtocolFactory,
        *,
        tls: MutualTls | None = None,
        proxy: socks.SocksProxy | None = None,
    ) -> asyncio.Protocol:
        loop = asyncio.get_running_loop()
        kind, host, port = split_address(address)
        if kind == "unix":
            _, protocol = await loop.create_unix_connection(factory, host)
            return protocol
        if proxy is not None:
            return await _connect_through(proxy, host, port, factory)
        if tls is not None:
            return await _connect_tls(host, port, factory, tls)
        try:
            _, protocol = await loop.create_connection(factory, host, port)
        except ValueError as error:  # an empty label, one too long, a zero byte: strangers announce any name
            raise Refused(f"no host name: {error}") from error
        return protocol


async def _connect_through(
    proxy: socks.SocksProxy, host: str, port: int, factory: ProtocolFactory
) -> asyncio.Protocol:
    connected = await socks.connect(proxy, host, port)
    try:
        _, protocol = await asyncio.get_running_loop().create_connection(factory, sock=connected)
    except BaseException:
        connected.close()
        raise
    return protocol


async def _connect_tls(host: str, port: int, factory: ProtocolFactory, tls: MutualTls) -> asyncio.Protocol:
    gate = CertificateCheckProtocol(tls, factory)
    try:
        await asyncio.get_running_loop().create_connection(
            lambda: gate,
            host,
            port,
            ssl=tls.client_context,
            server_hostname="",
            ssl_handshake_timeout=HANDSHAKE_TIMEOUT_S,
        )
    except ssl.SSLError as error:
        raise ConnectionRefusedError(f"TLS: {explain(error)}") from error
    except ValueError as error:
        raise Refused(f"no host name: {error}") from error
    if gate.inner is None:
        raise ConnectionRefusedError(f"TLS: {gate.refused}")
    return gate.inner


async def _listen_unix(path: str, factory: ProtocolFactory) -> BoundListener:
    with binding(path):
        server = await asyncio.get_running_loop().create_unix_server(factory, path, backlog=LISTEN_BACKLOG)
    return _SocketListener(server, f"unix:{path}")


class _SocketListener:
    def __init__(self, server: asyncio.Server, address: str) -> None:
        self._server = server
        self.address = address

    def close(self) -> None:
        self._server.close()


def limit_unsent(transport: asyncio.BaseTransport, most_bytes: int) -> None:
    """Limit what the kernel queues unsent, by default megabytes. Unlike SO_SNDBUF, this leaves TCP's window alone."""
    connected, option = transport.get_extra_info("socket"), getattr(socket, "TCP_NOTSENT_LOWAT", None)
    if connected is None or option is None:
        return
    with suppress(OSError):  # not TCP, or closed already
        connected.setsockopt(socket.IPPROTO_TCP, option, most_bytes)
