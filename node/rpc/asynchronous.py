"""The asynchronous client of the node's HTTP API, on aiohttp."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, asynccontextmanager
from typing import Any, Self

import aiohttp
from aiohttp.http import HttpProcessingError
from yarl import URL

from node.rpc.errors import ApiError
from node.rpc.failover import FAILOVER_S, ApiEndpoints, CallRetries
from node.rpc.protocol import (
    ANSWER_S,
    MAX_ANSWER_BYTES,
    MAX_ANSWER_S,
    MAX_LINE_BYTES,
    OK,
    SILENCE_S,
    ApiEndpoint,
    Arguments,
    check_not_streamed,
    request,
)

MAX_CONNECTIONS = 32  # the backend has room for 64, and other clients need some
# the node closes an idle connection after 5 s; reusing one at that moment would lose a call
KEEP_ALIVE_S = 2.0
FAILURES = (aiohttp.ClientError, HttpProcessingError, OSError, ValueError)
NOT_SENT = (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError)


class AsyncApiConnection:
    """Within `async with`, calls share a pool of connections. Otherwise each has its own, and nothing needs closing."""

    def __init__(self, endpoint: ApiEndpoint, max_connections: int = MAX_CONNECTIONS) -> None:
        self.endpoint = endpoint
        self._max_connections = max_connections
        self._pool: aiohttp.ClientSession | None = None
        self._entered = 0

    async def __aenter__(self) -> Self:
        self._pool = self._pool or self._session()
        self._entered += 1
        return self

    async def __aexit__(self, *_: object) -> None:
        self._entered -= 1
        if not self._entered and self._pool is not None:
            pool, self._pool = self._pool, None
            await pool.close()

    async def call(self, name: str, arguments: Arguments, answer_s: float = ANSWER_S) -> Any:
        """The answer. Raises ApiError, whose cause is the socket's error if there was one."""
        return self.endpoint.decoded(*await self.post(*request(name, arguments), answer_s))

    async def post(self, path: str, body: bytes, answer_s: float = ANSWER_S) -> tuple[int, bytes]:
        """Status and body, whatever they are. Raises ApiError without them."""
        limits = aiohttp.ClientTimeout(
            total=min(answer_s, MAX_ANSWER_S), sock_connect=self.endpoint.connect_s
        )
        try:
            async with self.sent(self._pool, path, body, limits) as response:
                check_not_streamed(path, response.headers.get("Content-Type", ""))
                return response.status, await self._body(response)
        except NOT_SENT as error:
            raise self.endpoint.unreachable(getattr(error, "os_error", error)) from error
        except FAILURES as error:
            raise self.endpoint.unanswered(path, error) from error

    async def lines(self, name: str, arguments: Arguments) -> AsyncGenerator[Any]:
        """A stream, until the node ends it. It takes no connection from the pool. Raises ApiError."""
        connect_s = self.endpoint.connect_s or ANSWER_S
        limits = aiohttp.ClientTimeout(total=None, sock_connect=connect_s, sock_read=SILENCE_S)
        try:
            async with self.sent(None, *request(name, arguments), limits) as response:
                if response.status != OK:
                    self.endpoint.decoded(response.status, await self._body(response))
                async for line in response.content:
                    yield self.endpoint.decoded(OK, line)
        except FAILURES as error:
            raise self.endpoint.unreachable(getattr(error, "os_error", error)) from error

    def _session(self) -> aiohttp.ClientSession:
        limits: dict[str, Any] = {"limit": self._max_connections, "keepalive_timeout": KEEP_ALIVE_S}
        path = self.endpoint.socket_path
        return aiohttp.ClientSession(
            connector=aiohttp.UnixConnector(path, **limits) if path else aiohttp.TCPConnector(**limits),
            cookie_jar=aiohttp.DummyCookieJar(),
            read_bufsize=MAX_LINE_BYTES,
        )

    @asynccontextmanager
    async def sent(
        self, pool: aiohttp.ClientSession | None, path: str, body: bytes, limits: aiohttp.ClientTimeout
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """The response, unread. Raises one of FAILURES."""
        endpoint, tls = self.endpoint, self.endpoint.tls
        host = f"[{endpoint.host}]" if ":" in endpoint.host else endpoint.host
        url = URL(f"{'https' if tls else 'http'}://{host}:{endpoint.port or 80}{path}", encoded=True)
        session = pool or self._session()
        try:
            async with session.post(
                url,
                data=body,
                headers=endpoint.headers,
                timeout=limits,
                ssl=tls or True,
                allow_redirects=False,
            ) as response:
                yield response
        finally:
            if pool is None:
                await session.close()

    async def _body(self, response: aiohttp.ClientResponse) -> bytes:
        body = bytearray()
        while chunk := await response.content.readany():
            body += chunk
            if len(body) > MAX_ANSWER_BYTES:
                raise self.endpoint.too_long(response.status, MAX_ANSWER_BYTES)
        return bytes(body)


class AsyncFailoverClient:
    """An `AsyncApiConnection` with failover between several addresses."""

    def __init__(self, endpoints: ApiEndpoints, max_connections: int = MAX_CONNECTIONS) -> None:
        self._endpoints = endpoints
        self._connections = [AsyncApiConnection(each, max_connections) for each in endpoints.all]

    async def __aenter__(self) -> Self:
        for each in self._connections:
            await each.__aenter__()
        return self

    async def __aexit__(self, *_: object) -> None:
        for each in self._connections:
            await each.__aexit__()

    async def call(self, name: str, arguments: Arguments, answer_s: float = ANSWER_S) -> Any:
        attempts = CallRetries(self._endpoints, name, arguments, asyncio.get_running_loop().time, answer_s)
        while True:
            try:
                return await self._connections[attempts.index].call(name, arguments, answer_s)
            except ApiError as error:
                await asyncio.sleep(attempts.pause_s(error))

    async def lines(self, name: str, arguments: Arguments) -> AsyncGenerator[Any]:
        """Read a stream. It does not fail over once it has begun, since its reader must know that it may have
        missed lines.
        """
        attempts = CallRetries(self._endpoints, name, arguments, asyncio.get_running_loop().time, FAILOVER_S)
        has_begun = False
        while True:
            try:
                async with aclosing(self._connections[attempts.index].lines(name, arguments)) as found:
                    async for line in found:
                        has_begun = True
                        yield line
            except ApiError as error:
                if has_begun:
                    raise
                await asyncio.sleep(attempts.pause_s(error))
            else:
                return
