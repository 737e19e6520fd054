"""Accepts a connection from a load balancer: reads its PROXY header to learn the peer's address."""

import asyncio
from typing import Any, cast

from node.config.addresses import join_address
from node.errors import MalformedMessage
from node.frontend.admission import IpNetworks
from node.frontend.connection import PeerConnection
from node.frontend.frontend_parts import ConnectionContext
from node.peer.proxy import ProxyHeaderParser
from node.runtime import logs

HEADER_TIMEOUT_S = 5.0  # a balancer sends it with the connection

log = logs.get("door")


class ProxyHeaderProtocol(asyncio.Protocol):
    """Reads the PROXY header, then hands the socket to a `PeerConnection`."""

    def __init__(
        self, frontend: ConnectionContext[PeerConnection], trusted: IpNetworks, *, only_trusted: bool
    ) -> None:
        """`only_trusted`: reject connections that are not from a load balancer, instead of treating them as peers."""
        self._frontend = frontend
        self._trusted = trusted
        self._only_trusted = only_trusted
        self._header = ProxyHeaderParser()
        self._source = ""
        self._socket: asyncio.Transport | None = None
        self._timer: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports are not asyncio's subclasses
        self._socket = socket = cast(asyncio.Transport, transport)
        host, port, *_ = socket.get_extra_info("peername") or ("", 0)
        self._source = source = join_address(str(host), int(port))
        if source in self._trusted:
            self._timer = asyncio.get_running_loop().call_later(HEADER_TIMEOUT_S, socket.abort)
        elif self._only_trusted:
            log.warning("not_a_proxy", address=source)
            socket.abort()
        else:
            self._give_way("", b"")

    def data_received(self, data: bytes) -> None:
        if self._socket is None or self._socket.is_closing():
            return
        try:
            proxied = self._header.receive(data)
        except MalformedMessage as error:
            log.warning("proxy_malformed", address=self._source, error=str(error))
            self._socket.abort()
            return
        if proxied is not None:
            self._give_way(proxied.address, proxied.rest)

    def connection_lost(self, exc: Exception | None) -> None:
        self._stop_timer()
        self._socket = None

    def _give_way(self, address: str, rest: bytes) -> None:
        self._stop_timer()
        socket: Any = self._socket
        connection = PeerConnection(self._frontend, address=address)
        socket.set_protocol(connection)
        connection.connection_made(socket)
        if rest:
            connection.data_received(rest)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
