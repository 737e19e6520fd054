"""A TCP listener that admits only cluster members, authenticated by mutual TLS."""

import asyncio
import errno
import socket
import ssl
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from node.config.addresses import join_address
from node.errors import Refused
from node.runtime import logs
from node.runtime.tls.mutual import CertificateCheckProtocol, ProtocolFactory, TlsAuthenticator, explain

HANDSHAKE_TIMEOUT_S = 5.0  # a member's takes milliseconds
MAX_HANDSHAKES = 64  # unauthenticated connections at once; each holds a socket and a buffer
ACCEPT_PAUSE_S = 0.1  # where the system has no file descriptors left
MAX_LINES_PER_S = 5  # log lines about unauthenticated clients, so that a scan cannot fill the disk
LISTEN_BACKLOG = 128

Spawn = Callable[[Coroutine[Any, Any, None], str], asyncio.Task[None]]
log = logs.get("tls")


class TlsListener:
    def __init__(
        self, place: socket.socket, address: str, tls: TlsAuthenticator, factory: ProtocolFactory
    ) -> None:
        self.address = address
        self._socket = place
        self._tls = tls
        self._factory = factory
        self._handshakes: dict[asyncio.Task[None], None] = {}  # oldest first
        self._unopened: set[socket.socket] = set()
        self._accepting: asyncio.Task[None] | None = None
        self._said_s = 0.0
        self._said = 0

    def start(self, spawn: Spawn) -> None:
        self._accepting = spawn(self._accept(), "link port")
        self._accepting.add_done_callback(lambda _: self._socket.close())  # if it is cancelled before it runs

    def close(self) -> None:
        """Cancel the tasks. The accept task closes the socket, since the loop may still be watching it."""
        if self._accepting is not None:
            self._accepting.cancel()
        for task in list(self._handshakes):
            task.cancel()

    async def _accept(self) -> None:
        loop = asyncio.get_running_loop()
        try:
            while True:
                try:
                    connection, peer = await loop.sock_accept(self._socket)
                except OSError as error:
                    log.error("accept_failed", error=error.strerror)
                    await asyncio.sleep(ACCEPT_PAUSE_S)
                    continue
                if len(self._handshakes) >= MAX_HANDSHAKES:  # members finish quickly, so evict the oldest
                    oldest = next(iter(self._handshakes))
                    del self._handshakes[oldest]
                    oldest.cancel()
                self._unopened.add(connection)
                task = loop.create_task(self._shake(connection, join_address(peer[0], peer[1])))
                self._handshakes[task] = None
                task.add_done_callback(partial(self._on_handshake_done, connection))
        finally:
            self._socket.close()

    def _on_handshake_done(self, connection: socket.socket, task: asyncio.Task[None]) -> None:
        self._handshakes.pop(task, None)
        if connection in self._unopened:  # cancelled before it began
            self._unopened.remove(connection)
            connection.close()

    async def _shake(self, connection: socket.socket, address: str) -> None:
        self._unopened.remove(connection)
        loop = asyncio.get_running_loop()
        gate = CertificateCheckProtocol(self._tls, self._factory)
        try:
            await loop.connect_accepted_socket(
                lambda: gate,
                connection,
                ssl=self._tls.server_context,
                ssl_handshake_timeout=HANDSHAKE_TIMEOUT_S,
            )
        except (OSError, ssl.SSLError) as error:
            self._say(address, explain(error))
        else:
            if gate.refused:
                self._say(address, gate.refused)

    def _say(self, address: str, cause: str) -> None:
        now_s = asyncio.get_running_loop().time()
        if now_s - self._said_s >= 1:
            self._said_s, self._said = now_s, 0
        self._said += 1
        if self._said <= MAX_LINES_PER_S:
            log.warning("link_refused", address=address, cause=cause)


def bind(address: str, host: str, port: int) -> socket.socket:
    """A listening socket. Raises Refused."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        place = socket.create_server((host, port), family=family, backlog=LISTEN_BACKLOG)
    except OSError as error:
        why = "is in use" if error.errno == errno.EADDRINUSE else error.strerror
        raise Refused(
            f"can't listen at {address}: {why}; end what has it (ss -ltnp), or choose another address"
        ) from error
    place.setblocking(False)
    return place
