"""A minimal HTTPS server for untrusted clients: one bounded request per connection, certificate optional."""

import asyncio
import ssl
from collections.abc import Awaitable, Callable
from typing import NamedTuple, cast

import h11

from node.config.addresses import split_address
from node.errors import Refused
from node.runtime.tls.certificates import MemberIdentity
from node.runtime.tls.listener import Spawn, TlsListener, bind
from node.runtime.tls.mutual import FORWARDING, MutualTls, peer_of

MAX_REQUEST_BYTES = 16_384  # head and body; a join takes about 1,000
MAX_CONNECTIONS = 128  # beyond that, the oldest is evicted
CONNECTION_TIMEOUT_S = 10.0


class HttpsRequest(NamedTuple):
    method: str
    path: str
    body: bytes
    source: str  # IP address
    member: MemberIdentity | None  # by a certificate that OpenSSL has verified


class HttpsResponse(NamedTuple):
    status: int
    body: bytes
    content_type: str = "application/json"


Handler = Callable[[HttpsRequest], Awaitable[HttpsResponse]]
TOO_LARGE = HttpsResponse(413, b'{"error": "the request is too large", "code": "invalid_argument"}')
NOT_HTTP = HttpsResponse(400, b'{"error": "the request is not valid HTTP", "code": "invalid_argument"}')


class HttpsServer:
    def __init__(self, address: str, tls: MutualTls, handler: Handler, spawn: Spawn) -> None:
        """Listens at once. Raises Refused."""
        self._tls = tls
        self.handler = handler
        self.spawn = spawn
        # Takes over a connection that asks for FORWARDING, with the caller's certificate.
        self.forwarded: Callable[[asyncio.Transport, MemberIdentity], None] | None = None
        self.connections: dict[asyncio.Transport, None] = {}  # oldest first
        _, host, port = split_address(address)
        self._listener = TlsListener(bind(address, host, port), address, self, lambda: _HttpsConnection(self))
        self._listener.start(spawn)

    @property
    def server_context(self) -> ssl.SSLContext:
        return self._tls.public_context

    def admit(self, transport: asyncio.Transport) -> None:
        """Raises Refused for a certificate that names no member."""
        peer_of(transport)
        if transport.get_extra_info("peername") is None:
            raise Refused("it has gone already")
        if len(self.connections) >= MAX_CONNECTIONS:
            oldest = next(iter(self.connections))
            del self.connections[oldest]
            oldest.abort()
        self.connections[transport] = None

    def close(self) -> None:
        self._listener.close()
        for transport in list(self.connections):
            transport.abort()


class _HttpsConnection(asyncio.Protocol):
    def __init__(self, port: HttpsServer) -> None:
        self._port = port
        self._http = h11.Connection(h11.SERVER)
        self._received = 0
        self._head: h11.Request | None = None
        self._body = b""
        self._has_asked = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)  # uvloop's are not its subclasses
        self._source = str(transport.get_extra_info("peername")[0])
        self._member = peer_of(self._transport)
        self._timer = asyncio.get_running_loop().call_later(CONNECTION_TIMEOUT_S, self._transport.abort)
        if transport.get_extra_info("ssl_object").selected_alpn_protocol() != FORWARDING:
            return
        if self._port.forwarded is None or self._member is None:
            self._transport.abort()
            return
        # it has its own limits, and must not be evicted by untrusted clients
        self.connection_lost(None)
        self._port.forwarded(self._transport, self._member)

    def connection_lost(self, exc: Exception | None) -> None:
        self._timer.cancel()
        self._port.connections.pop(self._transport, None)

    def data_received(self, data: bytes) -> None:
        if self._has_asked:
            return
        self._received += len(data)
        if self._received > MAX_REQUEST_BYTES:
            self._reply(TOO_LARGE)
            return
        self._http.receive_data(data)
        try:
            while not self._has_asked and (event := self._http.next_event()) is not h11.NEED_DATA:
                self._take(event)
        except h11.RemoteProtocolError:
            self._reply(NOT_HTTP)

    def _take(self, event: object) -> None:
        if isinstance(event, h11.Request):
            self._head = event
        elif isinstance(event, h11.Data):
            self._body += event.data
        elif self._head is not None:
            self._has_asked = True
            method, path = self._head.method.decode("latin-1"), self._head.target.decode("latin-1")
            self._port.spawn(
                self._answer(HttpsRequest(method, path, self._body, self._source, self._member)), "join"
            )

    async def _answer(self, request: HttpsRequest) -> None:
        self._reply(await self._port.handler(request))

    def _reply(self, response: HttpsResponse) -> None:
        self._has_asked = True
        if self._transport.is_closing():
            return
        head = (
            f"HTTP/1.1 {response.status} \r\nContent-Type: {response.content_type}\r\n"
            f"Content-Length: {len(response.body)}\r\nConnection: close\r\n\r\n"
        )
        self._transport.write(head.encode() + response.body)
        self._transport.close()
